//! The commands of `scripts/partition` that need none of Quorate's code.
//!
//! Both `cluster-tests` and `quorate-lab` have these commands. So if the script is given an existing `quorate` binary,
//! it builds only `quorate-lab`, which contains no server.

use crate::application;
use crate::cluster::access::Access;
use crate::cluster::program::{self, Program};
use crate::cluster::warden;
use crate::run::plan::Kind;
use crate::run::{command, matrix, moving};
use crate::story;
use anyhow::{Result, ensure};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The error of a run that found nothing wrong, but didn't pass either. Its exit status is 3.
#[derive(Debug)]
pub struct Inconclusive;

impl fmt::Display for Inconclusive {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the run is not conclusive")
    }
}

impl std::error::Error for Inconclusive {}

#[derive(clap::Subcommand)]
pub enum Command {
    /// Run clients while members are cut off and killed, then judge the history and write a report
    ///
    /// It starts a Quorate cluster on loopback addresses, or tests a running cluster (--cluster endpoints:...). The exit
    /// status is 0 only if every judge passed, including those of availability, and the run was a meaningful test.
    ///
    /// To test your own program: quorate-lab run --fault 'isolate-leader at 5s for 10s' -- ./my-service. The exit status
    /// is then 1 if that program failed or safety was violated, and 3 if the run proves too little. To find bugs in
    /// the program itself, add --copies 3.
    Run(Box<Run>),
    /// Replay stories: scripted partitions, whose output must match the recorded one
    Script {
        #[command(flatten)]
        arguments: story::command::Arguments,
        #[command(flatten)]
        server: Server,
    },
    /// Migrate clients from etcd to Quorate and back with `quorate adopt`, while killing members
    Move {
        #[command(flatten)]
        arguments: moving::Arguments,
        #[command(flatten)]
        server: Server,
    },
    /// Run the user's fault commands for another process of this program
    #[command(hide = true)]
    Warden,
    /// Run one copy of the user's program for another process of this program
    #[command(hide = true)]
    Keeper(application::Keeper),
}

#[derive(clap::Args)]
pub struct Run {
    #[command(flatten)]
    arguments: command::Arguments,
    /// Run once for each applicable fault, and write a matrix of the results.
    #[arg(long, conflicts_with_all = ["schedule", "time", "nemesis", "fault"])]
    all: bool,
    /// The time budget for --all.
    #[arg(long, default_value = "40m", value_parser = command::duration)]
    budget: Duration,
    #[command(flatten)]
    server: Server,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    application: application::Arguments,
}

#[derive(clap::Args)]
pub struct Server {
    /// The quorate program to test (default: $QUORATE_BIN, or the one next to this program).
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

impl Server {
    fn choose(self) -> Result<()> {
        if let Some(path) = self.program {
            program::choose_quorate(&path)?;
        }
        Program::Quorate.binary().map(drop)
    }
}

impl Command {
    /// Fails unless the run passed.
    pub fn run(self, runtime: &Runtime) -> Result<()> {
        let passed = match self {
            Self::Run(run) => runtime.block_on(Box::pin(run.perform()))?,
            Self::Script { arguments, server } => {
                server.choose()?;
                story::command::run(&arguments, runtime.handle())?
            }
            Self::Move { arguments, server } => {
                server.choose()?;
                runtime.block_on(Box::pin(moving::run(&arguments)))?
            }
            Self::Keeper(keeper) => return runtime.block_on(keeper.run()),
            Self::Warden => return warden::serve(runtime),
        };
        ensure!(passed, "the run did not pass");
        Ok(())
    }
}

impl Run {
    async fn perform(self) -> Result<bool> {
        let mut arguments = self.arguments;
        match &mut arguments.cluster {
            Kind::Endpoints(endpoints) => endpoints.set_access(self.access)?,
            _ => ensure!(
                self.access == Access::default(),
                "the flags for a running cluster need --cluster endpoints:HOST:PORT,..."
            ),
        }
        if arguments.cluster == Kind::Quorate && arguments.canary.is_none() {
            self.server.choose()?;
        } else {
            ensure!(
                self.server.program.is_none(),
                "--program needs --cluster quorate, and no --canary"
            );
        }
        if self.all {
            Box::pin(matrix::run(&arguments, self.budget)).await
        } else {
            Box::pin(command::run(&arguments, &self.application)).await
        }
    }
}
