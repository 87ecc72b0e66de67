//! `--check`: the user's own audit of what the program has left in the cluster.

use super::child::{Child, Variables};
use anyhow::Result;
use std::fmt;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Passed,
    Failed(ExitStatus),
    TimedOut(Duration),
}

impl Check {
    /// Runs a shell command.
    pub(super) async fn run(line: &str, limit: Duration, variables: &Variables) -> Result<Self> {
        let words = ["sh", "-c", line].map(str::to_owned);
        let mut child = Child::start(&words, variables)?;
        tokio::select! {
            _ = child.wait() => {}
            () = sleep(limit) => child.kill(),
        }
        Ok(match child.wait().await? {
            Some(status) if status.success() => Self::Passed,
            Some(status) => Self::Failed(status),
            None => Self::TimedOut(limit),
        })
    }
}

impl fmt::Display for Check {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed => write!(formatter, "The check passed"),
            Self::Failed(status) => write!(formatter, "The check failed ({status})"),
            Self::TimedOut(limit) => write!(
                formatter,
                "The check did not finish within {limit:?} (--check-timeout)"
            ),
        }
    }
}
