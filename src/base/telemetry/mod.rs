//! Logs and metrics.
//!
//! Log lines are JSON objects in etcd's format (`level`, `ts`, `caller`, `msg`, then the fields), because users and
//! tools search them for etcd's messages. [`json`] formats an event as a line. [`writer`] passes it through a bounded
//! queue to a thread that writes to the configured outputs. If the output is blocked, lines are dropped and counted,
//! because a full pipe must never stall a request. [`repetition`] limits how much a persistent fault can log.
//!
//! [`audit`] is a separate, optional log of which user did what.
//!
//! [`metrics`] has counters, gauges and histograms. Each crate keeps its own, and the Prometheus page is built on
//! request.

pub mod audit;
mod json;
pub mod metrics;
mod repetition;
mod writer;

pub use json::time_text;
pub use repetition::UNLIMITED;
pub use writer::Guard;

use crate::config::{Config, LogOutput, LogRotation};
use crate::env::Env;
use crate::env::log_file::{LogFile, RotatedFile};
use anyhow::Context;
use std::io::{self, Write};
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;

/// Starts logging for the whole process. Keep the guard until the end: dropping it writes what is
/// still queued, for a bounded time. Fails if tracing is already set up.
pub fn start(config: &Config, env: &Env) -> anyhow::Result<Guard> {
    let outputs = config.log_outputs.iter();
    let outputs = outputs.map(|output| open(output, config.log_rotation, env));
    let outputs = Outputs(outputs.collect::<anyhow::Result<_>>()?);
    let (queue, guard) = writer::start(outputs, env.threads.as_ref())
        .context("cannot start the log writer thread")?;
    let subscriber = tracing_subscriber::registry()
        .with(json::JsonLines::new(
            config.log_format,
            env.clock.clone(),
            queue,
            config.log_level == "debug",
        ))
        .with(filter(&config.log_level));
    tracing::subscriber::set_global_default(subscriber)?;
    Ok(guard)
}

type Output = Box<dyn Write + Send>;

fn open(output: &LogOutput, rotation: Option<LogRotation>, env: &Env) -> anyhow::Result<Output> {
    let path = match output {
        LogOutput::Stderr => return Ok(Box::new(io::stderr())),
        LogOutput::Stdout => return Ok(Box::new(io::stdout())),
        LogOutput::File(path) => path,
    };
    let opened = match rotation {
        None => LogFile::open(path).map(|file| Box::new(file) as Output),
        Some(rotation) => {
            let file = RotatedFile::open(path, rotation, env.clock.clone(), env.threads.as_ref());
            file.map(|file| Box::new(file) as Output)
        }
    };
    opened.with_context(|| format!("cannot open log file {}", path.display()))
}

/// Writes every line to each output, even if another output fails.
struct Outputs(Vec<Output>);

impl Write for Outputs {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for output in &mut self.0 {
            // The only place to report this error would be the log itself.
            output.write_all(line).unwrap_or_default();
            output.flush().unwrap_or_default();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Our own code logs at the requested level. Libraries log only errors, unless the level is `debug`: openraft warns at
/// every attempt to reach a member, which our own code reports once. zap's `panic` and `fatal` levels are treated as
/// `error`.
fn filter(level: &str) -> Targets {
    let own = match level {
        "debug" => Level::DEBUG,
        "warn" => Level::WARN,
        "error" | "dpanic" | "panic" | "fatal" => Level::ERROR,
        _ => Level::INFO,
    };
    let libraries = if own == Level::DEBUG {
        Level::INFO
    } else {
        Level::ERROR
    };
    Targets::new()
        .with_default(LevelFilter::from_level(libraries))
        .with_target("quorate", LevelFilter::from_level(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_output_gets_every_line() {
        let dir = tempfile::tempdir().unwrap();
        let env = Env::real();
        let path = |name: &str| dir.path().join(name);
        let file = |name: &str| open(&LogOutput::File(path(name)), None, &env).unwrap();
        let mut both = Outputs(vec![file("a"), file("b")]);
        both.write_all(b"one\n").unwrap();
        let mut again = Outputs(vec![file("a")]);
        again.write_all(b"two\n").unwrap();
        let text = |name: &str| {
            let bytes = env.disk.open_to_read(&path(name)).unwrap();
            let length = usize::try_from(bytes.len().unwrap()).unwrap();
            bytes.read_vec_at(length, 0).unwrap()
        };
        assert_eq!(
            (text("a"), text("b")),
            (b"one\ntwo\n".into(), b"one\n".into())
        );
        let nowhere = LogOutput::File(path("missing/a"));
        let error = open(&nowhere, None, &env).err().unwrap().to_string();
        assert!(error.starts_with("cannot open log file"), "{error}");
    }

    #[test]
    fn dependencies_log_at_a_less_verbose_level_than_quorate() {
        let info = filter("info");
        assert!(info.would_enable("quorate_raft::log", &Level::INFO));
        assert!(!info.would_enable("quorate_raft::log", &Level::DEBUG));
        assert!(info.would_enable("openraft::core", &Level::ERROR));
        assert!(!info.would_enable("openraft::core", &Level::WARN));
        let debug = filter("debug");
        assert!(debug.would_enable("quorate_raft::log", &Level::DEBUG));
        assert!(debug.would_enable("openraft::core", &Level::INFO));
        assert!(!debug.would_enable("h2::codec", &Level::DEBUG));
        let error = filter("fatal");
        assert!(!error.would_enable("quorate", &Level::WARN));
        assert!(!error.would_enable("openraft", &Level::WARN));
    }
}
