//! The guard: a process that starts the command, and stops it if `lock` dies or freezes.
//!
//! `lock` can't do that itself after SIGKILL, and the kernel's parent-death signal reaches only the command, and not
//! its children.
//!
//! | from | messages, in order |
//! |---|---|
//! | `lock` | the TTL and the command; `null` as a heartbeat; `true` when the guard can leave |
//! | the guard | `null` when it is ready; the command's process ID, or an error text; the command's wait status |

use super::arrivals::Arrivals;
use super::family::{Family, STOP_GRACE};
use super::helper::{self, Link};
use super::launch;
use super::relay::pass_on_for_systemd;
use crate::exec::Ended;
use crate::outcome::complain;
use quorate_base::env::process::{adopt_orphans, children};
use rustix::process::{WaitOptions, setsid, wait};
use serde_json::{Value, json};
use std::cell::Cell;
use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

pub(super) const NAME: &str = "lock-guard";
/// A cluster with the default timeouts raises a shorter TTL to this.
const TTL_MIN: Duration = Duration::from_secs(2);
const HEARTBEATS_PER_TTL: u32 = 10;

/// `lock`'s end. Dropping it stops the command.
pub(super) struct Guard {
    process: Child,
    link: Link,
    ttl: Duration,
}

impl Guard {
    /// The command inherits `variables` from the guard.
    pub(super) async fn start(
        variables: &[(&str, OsString)],
        ttl: Duration,
    ) -> Result<Self, Ended> {
        let (process, link) = helper::start(NAME, variables).await?;
        let ttl = ttl.max(TTL_MIN);
        Ok(Self { process, link, ttl })
    }

    pub(super) async fn run(&mut self, command: &[OsString]) -> Result<Family, Ended> {
        let guard = self.process.id().unwrap_or_default();
        let mut strangers = children().unwrap_or_default();
        strangers.retain(|it| *it != guard);
        adopt_orphans().unwrap_or_default();
        // The command isn't among the guard's arguments, so that `pkill -9 -f COMMAND` doesn't kill the guard.
        self.link.outgoing.send(json!([self.ttl, command])).await;
        let command: u32 = match self.link.incoming.next().await {
            Some(Value::String(error)) => return Err(Ended::error(error)),
            // If the guard is gone, `follow` reports that. It may have started the command by then.
            id => id
                .and_then(|it| serde_json::from_value(it).ok())
                .unwrap_or_default(),
        };
        Ok(Family {
            guard,
            command,
            strangers,
            spares_daemons: false,
        })
    }

    /// Returns two futures. The first has the command's status, or `None` if the guard is gone. The second must be polled
    /// for as long as any of the command's processes may run.
    pub(super) fn follow(
        &mut self,
    ) -> (
        impl Future<Output = Option<ExitStatus>>,
        impl Future<Output = Infallible>,
    ) {
        let (Link { incoming, outgoing }, pause) = (&mut self.link, self.ttl / HEARTBEATS_PER_TTL);
        let process = &mut self.process;
        let status = async move {
            let Some(status) = incoming.next().await else {
                // The link closes before the guard's children become ours.
                process.wait().await.ok();
                return None;
            };
            serde_json::from_value(status)
                .ok()
                .map(ExitStatus::from_raw)
        };
        let heartbeat = async move {
            loop {
                outgoing.send(Value::Null).await;
                sleep(pause).await;
            }
        };
        (status, heartbeat)
    }

    /// Ends the guard, and leaves any remaining processes running.
    pub(super) async fn dismiss(mut self) {
        self.link.outgoing.send(true).await;
        self.process.wait().await.ok();
    }
}

/// The guard's end.
pub(super) async fn serve(link: Link) -> io::Result<()> {
    let Link {
        mut incoming,
        mut outgoing,
    } = link;
    let arrivals = Arrivals::start()?;
    let mut exits = signal(SignalKind::child())?;
    adopt_orphans().unwrap_or_default();
    outgoing.send(Value::Null).await;
    let Some(order) = incoming.next().await else {
        return Ok(());
    };
    let (ttl, words): (Duration, Vec<OsString>) = serde_json::from_value(order)?;
    // Tokio would reap a child that is dropped, and its status would be lost.
    let child = match launch::start(&words).await {
        Ok(child) => child,
        Err(error) => {
            outgoing.send(error.text).await;
            return Ok(());
        }
    };
    let command = child.id().unwrap_or_default();
    // Leave the process group, to survive a SIGKILL to it. Leave the session too: a parent in another group of the same
    // session would make the kernel obey Ctrl-Z even if there is no shell to resume the command.
    setsid().ok();
    outgoing.send(command).await;
    let is_running = Cell::new(true);
    let reap = async {
        loop {
            while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG) {
                if id.as_raw_nonzero().get().cast_unsigned() == command {
                    is_running.set(false);
                    outgoing.send(status.as_raw()).await;
                }
            }
            exits.recv().await;
        }
    };
    let last_message = async {
        loop {
            match timeout(ttl, incoming.next()).await {
                Ok(Some(Value::Null)) => {}
                other => return other.ok().flatten(),
            }
        }
    };
    let is_dismissed = tokio::select! {
        message = last_message => message.is_some(),
        never = reap => never,
        never = pass_on_for_systemd(arrivals, command, &is_running) => match never {},
    };
    let family = Family {
        guard: std::process::id(),
        command,
        strangers: Vec::new(),
        spares_daemons: false,
    };
    if !is_dismissed && !family.ends_within(Duration::ZERO).await {
        // The lease is renewed after a third of its TTL, so it has two thirds left when `lock` dies.
        family.stop(STOP_GRACE.min(ttl / 3)).await;
        complain(
            "Stopped the command, because the process that renewed its lock has ended or is suspended.",
        );
    }
    Ok(())
}
