//! Runs the command of `lock` or `elect` so that it can't outlive the lock.
//!
//! ```text
//! quorate lock ── lock-guard ── COMMAND ── …       only the guard leaves the caller's process group
//! ```
//!
//! The command stays in the caller's process group, so the terminal treats it as if it ran on its own.
//!
//! | file | what |
//! |---|---|
//! | [`guard`] | the command's parent, which stops it if this process dies or freezes |
//! | [`launch`] | starts the command so that it dies with the guard |
//! | [`arrivals`] [`relay`] | catch signals, and pass them on unless the command has already received them |
//! | [`family`] | finds and stops the command's processes |
//! | [`helper`] | starts these processes, and talks to them |

mod arrivals;
mod family;
mod guard;
mod helper;
mod launch;
mod relay;

pub(super) use relay::Relay;

use crate::exec::{self, Ended};
use crate::invocation::runtime;
use crate::outcome::{Done, Failure, complain};
use family::{Family, STOP_GRACE};
use guard::Guard;
use helper::Link;
use std::ffi::OsString;
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;

/// How long the command's background processes get to exit by themselves, or to detach, after the command has ended.
const LINGER: Duration = Duration::from_secs(1);

/// The first arguments that make this program a helper of `lock`.
pub const LOCK_HELPERS: [&str; 2] = [guard::NAME, launch::NAME];

/// Runs one of the [`LOCK_HELPERS`].
pub fn run_lock_helper(name: &str) -> ExitCode {
    let work = async {
        let link = Link::to_parent()?;
        match name {
            guard::NAME => guard::serve(link).await,
            _ => launch::become_command(link).await,
        }
    };
    match runtime().and_then(|runtime| runtime.block_on(work)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let text = format!("{name}, which is internal to `quorate lock`, failed: {error}");
            Done::failed(Failure::error(text)).finish()
        }
    }
}

/// Runs a command and passes signals on to it, but never stops it.
pub(super) async fn with_signals(
    relay: &mut Relay,
    command: &[OsString],
    variables: &[(&str, OsString)],
) -> Result<(), Ended> {
    relay.check_not_canceled()?;
    let mut child = exec::start(command, variables, Stdio::null())?;
    let id = child.id().unwrap_or_default();
    tokio::select! {
        biased;
        ended = exec::wait(&mut child) => ended,
        never = relay.pass_on(id, None) => match never {},
    }
}

/// Like [`with_signals`], but stops the command when `lost` completes or this process dies. Returns only when the
/// processes that the command has started have ended too.
pub(super) async fn guarded(
    relay: &mut Relay,
    command: &[OsString],
    variables: &[(&str, OsString)],
    ttl: Duration,
    lost: impl Future<Output = ()>,
) -> Result<(), Ended> {
    let mut guard = Guard::start(variables, ttl).await?;
    relay.check_not_canceled()?;
    let family = guard.run(command).await?;
    let (status, heartbeat) = guard.follow();
    let supervise = async {
        let status = tokio::select! {
            biased;
            status = status => status,
            () = lost => None,
            never = relay.pass_on(family.command, Some(family.guard)) => match never {},
        };
        let Some(status) = status else {
            family.stop(STOP_GRACE).await;
            return Err(Ended::error(
                "the command was stopped, because this process was suspended for too long, or its lock-guard was killed",
            ));
        };
        stop_leftovers(family, status, relay.was_told_to_stop()).await;
        exec::outcome(status)
    };
    let ended = tokio::select! {
        ended = supervise => ended,
        never = heartbeat => match never {},
    };
    guard.dismiss().await;
    ended
}

/// Stops the processes that the command has left behind. If it exited by itself, the daemons that it has started keep
/// running, because restarting a service is a common job for a lock.
async fn stop_leftovers(mut family: Family, status: ExitStatus, was_told_to_stop: bool) {
    family.spares_daemons = status.code().is_some() && !was_told_to_stop;
    if !family.ends_within(LINGER).await {
        complain(
            "The command has left processes running, so they are stopped before the lock is released. To keep one, start it \
             with setsid.",
        );
        family.stop(STOP_GRACE).await;
    }
}
