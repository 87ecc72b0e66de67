//! `quorate-lab`: the part of the test harness that is shipped to users. It contains none of Quorate's server code.
#![allow(clippy::print_stdout, reason = "it talks to a terminal")]

use anyhow::{anyhow, ensure};
use clap::Parser;
use cluster_tests::quiet_on_a_closed_pipe;
use cluster_tests::trial::command::{self, Exit, Failure};
use lab_judges::feature::Feature;
use lab_judges::record::recording::Recording;
use lab_judges::record::registers;
use lab_runs::{list, partition};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

/// Tells whether a store that speaks etcd v3 keeps its promises.
///
/// Start with: quorate-lab judge -- ./my-store --data {data} --listen {client}
///
/// Or test a client: quorate-lab run --fault 'isolate-leader at 5s for 10s' -- ./my-service
#[derive(Parser)]
#[command(name = "quorate-lab", version)]
enum Command {
    /// Start a store, test it for a few minutes, and write a report
    ///
    /// It asks what the store can do, checks the traps of etcd's API, kills the store at each of its writes, syncs and renames,
    /// and runs clients during kills, power cuts and partitions. Every test starts new members on loopback addresses, with empty
    /// data directories. It needs no root, and uploads nothing.
    Judge(Box<command::Arguments>),
    #[command(flatten)]
    Partition(partition::Command),
    /// Recheck the recording of an earlier run with faults
    Check {
        /// A faults-SEED directory of a report, or the report directory of `run`
        dir: PathBuf,
        /// Judge as `run` does, where remarks count too
        #[arg(long)]
        strict: bool,
        /// The directory of a run to compare with
        #[arg(long, requires = "strict", value_name = "DIR")]
        control: Option<PathBuf>,
    },
    /// Print a recording's operations on single keys as JSON Lines, for other linearizability checkers
    Export {
        /// A faults-SEED directory of a report, or the report directory of `run`
        dir: PathBuf,
    },
    /// List the features, faults, workloads, judges and stories
    List,
}

fn main() -> ExitCode {
    quiet_on_a_closed_pipe();
    let outcome = match Command::parse() {
        Command::Judge(arguments) => judge(&arguments),
        Command::Partition(command) => strictly(|runtime| command.run(runtime)),
        Command::Check {
            dir, strict: false, ..
        } => command::check(&dir),
        Command::Check { dir, control, .. } => strictly(|_| {
            let passed = lab_runs::run::command::check(&dir, control.as_deref())?;
            ensure!(passed, "the run did not pass");
            Ok(())
        }),
        Command::Export { dir } => export(&dir).map_err(|error| (Exit::Usage, error)),
        Command::List => {
            print!("{}", list::text(false).unwrap_or_default());
            Ok(Exit::Kept)
        }
    };
    let exit = outcome.unwrap_or_else(|(exit, error)| {
        eprintln!("quorate-lab: {error:#}");
        exit
    });
    ExitCode::from(exit as u8)
}

/// Gives a command the exit status that it has in `scripts/partition`.
fn strictly(command: impl FnOnce(&Runtime) -> anyhow::Result<()>) -> Result<Exit, Failure> {
    let runtime = Runtime::new().map_err(anyhow::Error::from);
    let outcome = runtime.and_then(|runtime| command(&runtime));
    outcome
        .map(|()| Exit::Kept)
        .map_err(|error| (Exit::of(&error), error))
}

fn export(dir: &Path) -> anyhow::Result<Exit> {
    let recording = Recording::load(dir)?;
    ensure!(
        !recording.about.lacks.contains(&Feature::PreviousValues),
        "the export needs the previous value of each write, which this store doesn't return"
    );
    for operation in registers::export(&recording.operations) {
        println!("{}", serde_json::to_string(&operation)?);
    }
    Ok(Exit::Kept)
}

fn judge(arguments: &command::Arguments) -> Result<Exit, Failure> {
    let failed = |error: std::io::Error| (Exit::Inconclusive, error.into());
    // Adopt the processes that a store's script orphans, so that we can reap them at once.
    nix::sys::prctl::set_child_subreaper(true).unwrap_or_default();
    let runtime = Runtime::new().map_err(failed)?;
    runtime.block_on(async {
        let mut terminated = signal(SignalKind::terminate()).map_err(failed)?;
        let mut hung_up = signal(SignalKind::hangup()).map_err(failed)?;
        // Dropping the trial kills its members and their child processes.
        tokio::select! {
            outcome = Box::pin(command::run(arguments)) => return outcome,
            _ = tokio::signal::ctrl_c() => {}
            _ = terminated.recv() => {}
            _ = hung_up.recv() => {}
        }
        Err((Exit::Inconclusive, anyhow!("interrupted")))
    })
}
