//! The audit log (`--audit-log`): one line per call, recording which user did what.
//!
//! ```text
//! {"ts":"2026-12-21T17:00:00.000Z","user":"app","by":"token","address":"10.0.0.7:41920",
//!  "call":"/etcdserverpb.KV/Put","asked":"key:\"a\" value_size:3","allowed":true}
//! ```
//!
//! It never contains a value, a password or a token. Requests never wait for it: if the output is blocked or the disk
//! is full, lines are dropped, and the loss is logged and counted.

use super::metrics::Counter;
use super::writer::{self, Guard, Queue};
use super::{open, time_text};
use crate::config::LogOutput;
use crate::env::{Clock, Env};
use crate::escape;
use parking_lot::Mutex;
use serde::Serialize;
use std::io::{self, Write};
use std::sync::Arc;

/// How long a loss counts as recent.
const RECENT_MS: u64 = 15 * 60_000;

/// The audit log. It stays open as long as the member is serving.
pub struct AuditLog {
    queue: Queue,
    clock: Arc<dyn Clock>,
    lost: Arc<Counter>,
    /// The last value of `lost` that was read, and when it was first read.
    last_loss: Mutex<(u64, u64)>,
    _guard: Guard,
}

/// One call, or one message of a stream.
#[derive(Debug, Serialize)]
pub struct AuditEvent<'a> {
    /// `None` if the caller is unauthenticated.
    pub user: Option<&'a str>,
    /// How the user authenticated: `token`, `certificate`, or `socket` for the admin socket.
    pub by: Option<&'static str>,
    pub address: &'a str,
    pub call: &'a str,
    /// A summary of the request with its keys and names, in the format of etcd's log.
    pub asked: &'a str,
    /// Whether the call was authorized, or `None` if it ended before that was known.
    pub allowed: Option<bool>,
    /// Why the call failed, or why its outcome is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<&'a str>,
    /// Whether this member passed the call to the leader, which logs it too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub relayed: bool,
}

#[derive(Serialize)]
struct AuditLine<'a> {
    ts: String,
    #[serde(flatten)]
    act: &'a AuditEvent<'a>,
}

impl AuditLog {
    pub fn open(output: &LogOutput, env: &Env) -> anyhow::Result<Self> {
        let lost = Arc::<Counter>::default();
        let output = Watched {
            output: open(output, None, env)?,
            lost: lost.clone(),
            fails: false,
        };
        let (queue, guard) = writer::start(output, env.threads.as_ref())?;
        Ok(Self {
            queue,
            clock: env.clock.clone(),
            lost,
            last_loss: Mutex::default(),
            _guard: guard,
        })
    }

    pub fn note(&self, act: &AuditEvent<'_>) {
        let line = AuditLine {
            ts: time_text(self.clock.unix_ms()),
            act,
        };
        // Serializing strings cannot fail.
        let line = serde_json::to_vec(&line).unwrap_or_default();
        // JSON allows characters that a terminal would act on.
        let mut line = escape::lines(&line);
        line.push('\n');
        if !self.queue.push(line) {
            self.lost.increment();
        }
    }

    /// The number of lines that were dropped or couldn't be written.
    pub fn lost(&self) -> &Counter {
        &self.lost
    }

    /// Like [`Self::lost`], but 0 if the number hasn't grown in the last 15 minutes. Call this regularly, because a
    /// loss is dated by the call that first sees it.
    pub fn lost_if_recent(&self) -> u64 {
        let mut last = self.last_loss.lock();
        let (lost, now) = (self.lost.value(), self.clock.unix_ms());
        if lost != last.0 {
            *last = (lost, now);
        }
        match now.abs_diff(last.1) < RECENT_MS {
            true => lost,
            false => 0,
        }
    }
}

/// Counts failed writes, and logs only the first in a series.
struct Watched<W> {
    output: W,
    lost: Arc<Counter>,
    fails: bool,
}

impl<W: Write> Write for Watched<W> {
    /// Each call must pass a whole line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self.output.write_all(line) {
            Ok(()) => {
                if std::mem::take(&mut self.fails) {
                    tracing::info!("audit log is writable again");
                }
            }
            Err(error) => {
                self.lost.increment();
                if !std::mem::replace(&mut self.fails, true) {
                    tracing::error!(%error, "cannot write audit log; lines are being lost");
                }
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn act(call: &str) -> AuditEvent<'_> {
        AuditEvent {
            user: Some("é\n\"\u{9b}\u{202e}"),
            by: Some("token"),
            address: "127.0.0.1:9",
            call,
            asked: "key:\"a\"",
            allowed: Some(false),
            why: Some("permission denied"),
            relayed: false,
        }
    }

    #[test]
    fn each_call_is_a_line_of_json() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let log = AuditLog::open(&LogOutput::File(path.clone()), &Env::real()).unwrap();
        log.note(&act("a"));
        log.note(&act("b"));
        assert_eq!(log.lost().value(), 0);
        drop(log);
        let text = std::fs::read_to_string(path).unwrap();
        assert!(text.contains(r#""é\n\"\u009b\u202e""#), "{text}");
        let calls = text.lines().map(|line| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            assert_eq!(line["user"], "é\n\"\u{9b}\u{202e}");
            line["call"].as_str().unwrap().to_owned()
        });
        assert_eq!(calls.collect::<Vec<_>>(), ["a", "b"]);
    }

    #[test]
    fn audit_line_lost_to_a_full_disk_is_counted() {
        let full = LogOutput::File("/dev/full".into());
        let log = AuditLog::open(&full, &Env::real()).unwrap();
        log.note(&act("a"));
        let lost = log.lost.clone();
        drop(log);
        assert_eq!(lost.value(), 1);
    }
}
