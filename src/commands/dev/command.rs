//! `quorate dev -- COMMAND`: runs the user's command, typically tests, with the cluster's addresses in its environment.
//!
//! The command runs in the foreground as it would on its own: it has the terminal, and receives Ctrl-C directly.
//! Processes that it leaves behind are stopped with the cluster.

use super::plan::foreign_variables;
use super::signals::{Asked, Signals};
use super::terminal::say;
use anyhow::{Context, Result};
use quorate_base::env::process::{adopt_orphans, children, send_signal};
use rustix::process::{Signal, getpgrp};
use rustix::termios::tcgetpgrp;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How long the command has to exit after a forwarded signal, before it is killed.
const GRACE: Duration = Duration::from_secs(10);
/// The grace period for processes that the command left behind.
const ORPHANS_GRACE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

/// Runs the command with the addresses of the members and the page, and returns its exit code as a shell would. Child
/// processes that were already running are left alone.
pub(super) async fn run(
    words: &[OsString],
    (endpoints, page): (&str, &str),
    signals: &mut Signals,
) -> Result<u8> {
    adopt_orphans().context("cannot adopt the command's orphaned processes")?;
    let before = children().context("cannot list child processes")?;
    let (program, arguments) = words.split_first().context("no command given")?;
    let mut command = Command::new(program);
    command.args(arguments);
    for name in foreign_variables() {
        command.env_remove(name);
    }
    for name in ["ETCDCTL_ENDPOINTS", "ETCD_ENDPOINTS"] {
        command.env(name, endpoints);
    }
    command.env("ETCDCTL_API", "3").env("QUORATE_PAGE", page);
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            say(&format!(
                "cannot run {}: {error}",
                program.to_string_lossy()
            ));
            return Ok(if error.kind() == ErrorKind::NotFound {
                127
            } else {
                126
            });
        }
    };
    let mut limit: Option<Instant> = None;
    let status = loop {
        let grace_over = async {
            match limit {
                Some(limit) => sleep_until(limit).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            status = child.wait() => break status.context("cannot wait for the command")?,
            asked = signals.next() => {
                if asked != Asked::Interrupt || !has_terminal() {
                    if let Some(id) = child.id() { send_signal(id, asked.signal()); }
                    limit.get_or_insert(Instant::now() + GRACE);
                }
            }
            () = grace_over => {
                child.start_kill().unwrap_or_default();
                limit = None;
            }
        }
    };
    end_orphans(&before).await;
    Ok(exit_code(status))
}

/// Whether our process group is in the foreground of a terminal. If so, the command received the same Ctrl-C.
fn has_terminal() -> bool {
    let foreground = tcgetpgrp(std::io::stdin()).or_else(|_| tcgetpgrp(std::io::stderr()));
    foreground.is_ok_and(|group| group == getpgrp())
}

/// Stops the processes that the command left behind, and any that those leave behind in turn.
async fn end_orphans(before: &[u32]) {
    let orphans = || {
        let children = children().unwrap_or_default();
        children
            .into_iter()
            .filter(|child| !before.contains(child))
            .collect::<Vec<_>>()
    };
    for signal in [Signal::TERM, Signal::KILL] {
        let ended = timeout(ORPHANS_GRACE, async {
            let mut asked = Vec::new();
            loop {
                let left = orphans();
                if left.is_empty() {
                    return;
                }
                for orphan in left {
                    if !asked.contains(&orphan) {
                        send_signal(orphan, signal);
                        asked.push(orphan);
                    }
                }
                sleep(POLL).await;
            }
        });
        if ended.await.is_ok() {
            return;
        }
    }
}

fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}
