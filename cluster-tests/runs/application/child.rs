//! The program's process. It gets its own process group, so that its child processes are stopped with it.

use anyhow::{Context as _, Result};
use lab_judges::record::recorder::Recorder;
use lab_judges::report::text::in_seconds;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::fmt;
use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout_at};

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);
/// Environment variables with these prefixes are removed. They configure the user's own cluster (its certificates, for
/// example), and don't apply to the test cluster.
const FOREIGN_PREFIXES: [&str; 2] = ["ETCDCTL_", "ETCD_"];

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
}

impl fmt::Display for Ending {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = in_seconds(self.at);
        match (self.stop, self.status) {
            (Some(Stop::Interrupted), _) => write!(formatter, "The run was interrupted at {at}"),
            (_, None) => write!(
                formatter,
                "The program ignored SIGTERM at {at}, and was killed"
            ),
            _ if self.has_obeyed() => {
                write!(formatter, "The program ran until it was stopped at {at}")
            }
            (None, Some(status)) if status.success() => {
                write!(formatter, "The program succeeded at {at}")
            }
            (None, Some(status)) => write!(formatter, "The program failed at {at} ({status})"),
            (_, Some(status)) => write!(
                formatter,
                "The program failed when it was stopped at {at} ({status})"
            ),
        }
    }
}

/// Runs the program until it exits, or until `stop` resolves.
pub(super) async fn run(
    words: &[String],
    endpoints: &str,
    stop: impl Future<Output = Stop>,
    recorder: &Recorder,
) -> Result<Ending> {
    let (program, arguments) = words.split_first().context("no program")?;
    let mut command = Command::new(program);
    command.args(arguments).process_group(0).kill_on_drop(true);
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
    command.envs([
        ("ETCDCTL_ENDPOINTS", endpoints),
        ("ETCD_ENDPOINTS", endpoints),
    ]);
    let mut child = command
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let group = Pid::from_raw(child.id().context("it has no ID")?.cast_signed());
    let stop = tokio::select! {
        _ = child.wait() => None,
        stop = stop => Some(stop),
    };
    let (at, limit) = (recorder.now(), Instant::now() + GRACE);
    // Ignore errors from `killpg`, which fails if no process is left in the group.
    killpg(group, Signal::SIGTERM).unwrap_or_default();
    let status = timeout_at(limit, child.wait()).await.ok().transpose()?;
    while Instant::now() < limit && killpg(group, None).is_ok() {
        sleep(POLL).await;
    }
    killpg(group, Signal::SIGKILL).unwrap_or_default();
    Ok(Ending { at, stop, status })
}
