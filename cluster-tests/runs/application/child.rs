//! Starts one of the user's commands under a [keeper](super::keeper), and tells how it ended.

use anyhow::{Context as _, Result};
use lab_judges::report::text::in_seconds;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fmt;
use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use tempfile::NamedTempFile;
use tokio::process::Command;

/// Environment variables with these prefixes are removed. They configure the user's own cluster (its certificates, for
/// example), and don't apply to the test cluster.
const FOREIGN_PREFIXES: [&str; 2] = ["ETCDCTL_", "ETCD_"];

/// The environment variables that a command gets.
pub(super) type Variables = Vec<(&'static str, String)>;

/// Why the program was told to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    TimeIsUp,
    Interrupted,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Ending {
    /// When the program exited, or was told to stop.
    pub(super) at: u64,
    pub(super) stop: Option<Stop>,
    /// `None` if it had to be killed.
    pub(super) status: Option<ExitStatus>,
    /// The copy that it is about, or `None` for the program as a whole.
    pub(super) copy: Option<usize>,
}

impl Ending {
    /// Whether the program ended because we stopped it, and not with an error of its own. A shell reports death by a
    /// signal as 128 plus the signal's number.
    fn has_obeyed(self) -> bool {
        let term = Signal::SIGTERM as i32;
        self.stop.is_some()
            && self.status.is_none_or(|it| {
                it.success() || it.signal() == Some(term) || it.code() == Some(128 + term)
            })
    }

    pub(super) fn is_success(self) -> bool {
        match self.stop {
            None => self.status.is_some_and(|it| it.success()),
            Some(Stop::TimeIsUp) => self.has_obeyed(),
            Some(Stop::Interrupted) => false,
        }
    }

    /// Sums up several copies: the first that failed, or else one that had to be killed, or else the last to end.
    pub(super) fn of_all(endings: &[Self]) -> Option<Self> {
        let failed = endings.iter().filter(|it| !it.is_success());
        let killed = endings.iter().find(|it| it.status.is_none());
        let last = endings.iter().max_by_key(|it| it.at);
        let worst = failed.min_by_key(|it| it.at).or(killed).copied();
        worst.or(last.map(|it| Self { copy: None, ..*it }))
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = in_seconds(self.at);
        let who = self
            .copy
            .map_or("The program".to_owned(), |it| format!("Copy {it}"));
        match (self.stop, self.status) {
            (Some(Stop::Interrupted), _) => write!(formatter, "The run was interrupted at {at}"),
            (_, None) => write!(formatter, "{who} ignored SIGTERM at {at}, and was killed"),
            _ if self.has_obeyed() => {
                write!(formatter, "{who} ran until it was stopped at {at}")
            }
            (None, Some(status)) if status.success() => {
                write!(formatter, "{who} succeeded at {at}")
            }
            (None, Some(status)) => write!(formatter, "{who} failed at {at} ({status})"),
            (_, Some(status)) => write!(
                formatter,
                "{who} failed when it was stopped at {at} ({status})"
            ),
        }
    }
}

/// A running command. Dropping it kills the command and its descendants.
pub(super) struct Child {
    keeper: tokio::process::Child,
    status: NamedTempFile,
}

impl Child {
    pub(super) fn start(words: &[String], variables: &Variables) -> Result<Self> {
        let status = NamedTempFile::new().context("cannot create a temporary file")?;
        // Unlike this program's path, this one still works after a rebuild has replaced the file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("quorate-lab").arg("keeper");
        command.arg(std::process::id().to_string());
        command.arg(status.path()).arg("--").args(words);
        command.process_group(0);
        // The program is outside the terminal's foreground process group, so reading from the terminal would suspend it.
        if std::io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
        for (name, _) in std::env::vars_os() {
            let is_foreign = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
            if FOREIGN_PREFIXES.iter().any(is_foreign) {
                command.env_remove(name);
            }
        }
        let keeper = command.envs(variables.iter().cloned()).spawn();
        let keeper = keeper.context("cannot start a process")?;
        Ok(Self { keeper, status })
    }

    /// The process whose descendants are the command's processes, while it runs.
    pub(super) fn keeper(&self) -> Option<Pid> {
        Some(Pid::from_raw(self.keeper.id()?.cast_signed()))
    }

    pub(super) fn terminate(&self) {
        self.signal(Signal::SIGTERM);
    }

    pub(super) fn kill(&self) {
        self.signal(Signal::SIGHUP);
    }

    fn signal(&self, signal: Signal) {
        if let Some(keeper) = self.keeper() {
            kill(keeper, signal).unwrap_or_default();
        }
    }

    /// Waits until the command and its descendants are gone. Returns `None` if the command had to be killed.
    pub(super) async fn wait(&mut self) -> Result<Option<ExitStatus>> {
        let own = self.keeper.wait().await?;
        let written = std::fs::read_to_string(self.status.path()).unwrap_or_default();
        let status = written.parse().ok().map(ExitStatus::from_raw);
        // A keeper fails only if the command couldn't be started, and has then printed why.
        Ok(status.or((!own.success()).then_some(own)))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.kill();
    }
}
