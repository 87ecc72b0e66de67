//! The parent process of one copy of the program. It makes sure that the program's children end with it.
//!
//! A process group isn't enough, because a daemon leaves its group, and because a frozen copy would stay forever if the
//! laboratory were killed. The keeper adopts orphans, so every process of the copy remains its descendant.
//!
//! | event | what the keeper does |
//! |---|---|
//! | SIGTERM, or the program exits | sends SIGTERM, and SIGKILL after [`GRACE`] |
//! | SIGHUP, or the laboratory is gone | sends SIGKILL |

use anyhow::{Context as _, Result};
use nix::libc::c_int;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpid, getppid};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(10);
/// How often the keeper checks that the laboratory is still there.
const POLL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub struct Keeper {
    /// The laboratory's process ID.
    parent: i32,
    /// The file that gets the program's wait status, unless the keeper had to kill the program.
    status: PathBuf,
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

impl Keeper {
    /// Runs the program, and returns when it and all its descendants are gone.
    pub async fn run(self) -> Result<()> {
        let mut terminated = signal(SignalKind::terminate())?;
        let mut hung_up = signal(SignalKind::hangup())?;
        let mut child_ended = signal(SignalKind::child())?;
        nix::sys::prctl::set_child_subreaper(true).context("cannot adopt orphaned processes")?;
        let (name, arguments) = self.command.split_first().context("no program")?;
        let started = Command::new(name).args(arguments).process_group(0).spawn();
        let id = started.with_context(|| format!("cannot run {name}"))?.id();
        let program = Pid::from_raw(id.cast_signed());
        let (mut kill_at, mut is_killing) = (None, false);
        loop {
            tokio::select! {
                _ = terminated.recv() => {
                    killpg(program, Signal::SIGTERM).unwrap_or_default();
                    kill_at.get_or_insert(Instant::now() + GRACE);
                }
                _ = hung_up.recv() => is_killing = true,
                _ = child_ended.recv() => {}
                () = sleep(POLL) => {}
            }
            let (status, has_children) = reap(program);
            if let Some(status) = status.filter(|_| !is_killing) {
                // The file is gone only if the laboratory is.
                std::fs::write(&self.status, status.to_string()).unwrap_or_default();
                kill_at.get_or_insert(Instant::now() + GRACE);
                signal_descendants(getpid(), Signal::SIGTERM);
            }
            if !has_children {
                return Ok(());
            }
            is_killing |=
                getppid().as_raw() != self.parent || kill_at.is_some_and(|it| it <= Instant::now());
            if is_killing {
                signal_descendants(getpid(), Signal::SIGKILL);
            }
        }
    }
}

/// Reaps the children that have exited. Returns the wait status of `program` if it is among them, and whether any child
/// is left.
fn reap(program: Pid) -> (Option<c_int>, bool) {
    let mut status = None;
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(id, code)) if id == program => status = Some(code << 8),
            Ok(WaitStatus::Signaled(id, signal, _)) if id == program => {
                status = Some(signal as c_int);
            }
            Ok(WaitStatus::StillAlive) => return (status, true),
            Err(nix::Error::ECHILD) => return (status, false),
            Ok(_) | Err(_) => {}
        }
    }
}

/// Signals every descendant of `root` once.
///
/// After SIGSTOP it looks again until it finds no new one, because a process can fork just before the signal arrives.
pub(super) fn signal_descendants(root: Pid, signal: Signal) {
    let mut signaled = BTreeSet::new();
    loop {
        let before = signaled.len();
        for id in descendants(root.as_raw()) {
            if signaled.insert(id) {
                // The process may have exited since it was listed.
                kill(Pid::from_raw(id), signal).unwrap_or_default();
            }
        }
        if signal != Signal::SIGSTOP || signaled.len() == before {
            return;
        }
    }
}

/// Parents come before their children.
fn descendants(root: i32) -> Vec<i32> {
    let mut children = BTreeMap::<i32, Vec<i32>>::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Ok(id) = entry.file_name().to_string_lossy().parse() else {
            continue;
        };
        let stat = std::fs::read(entry.path().join("stat")).unwrap_or_default();
        if let Some(parent) = parent_in(&String::from_utf8_lossy(&stat)) {
            children.entry(parent).or_default().push(id);
        }
    }
    let (mut found, mut next) = (children.remove(&root).unwrap_or_default(), 0);
    while let Some(&id) = found.get(next) {
        found.extend(children.remove(&id).unwrap_or_default());
        next += 1;
    }
    found
}

/// Reads `PID (NAME) STATE PARENT …`. The name can contain spaces and parentheses.
fn parent_in(stat: &str) -> Option<i32> {
    stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}
