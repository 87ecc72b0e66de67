//! The logic that `lock` and `elect` share: queue for a lock or leadership, then hold it until a signal arrives, the
//! child command exits, or it is lost.

use super::exec::{self, Ended};
use super::go;
use super::options::Holding;
use super::outcome::{Done, Failure, complain};
use super::print::Answer;
use super::session::Session;
use super::signal::{Caught, Signals, end_by};
use super::supervise::{self, Relay};
use super::terminal::own_name;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use quorate_client::{self as client, Place, Reason};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use rustix::process::Signal;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The exit code when `--wait` has passed. It is `EX_TEMPFAIL` of `sysexits.h`, which means "try again later".
const STILL_HELD_CODE: u8 = 75;
/// The default lease TTL of a session in etcd's client.
pub(super) const SESSION_TTL_SECONDS: i64 = 60;
/// The signals that end a waiter once it has left the queue. They stay caught while the command runs, so closing the
/// terminal doesn't end the renewals.
const FATAL: [Signal; 4] = [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Environment variables for the command.
pub(super) type Variables = Vec<(&'static str, OsString)>;

/// A lock or a leadership to wait for.
pub(super) struct Claim<'a> {
    pub(super) name: &'a OsStr,
    pub(super) value: Bytes,
    pub(super) ttl_seconds: i64,
    /// The command to run. If it is empty, the key is printed and held until a signal arrives.
    pub(super) command: &'a [OsString],
    pub(super) variables: fn(&Place<'_>) -> Variables,
    /// The error if the lease expires.
    pub(super) expired: &'static str,
    /// The error if the key is gone before it is printed.
    pub(super) lost: &'static str,
    pub(super) options: &'a Holding,
}

impl Claim<'_> {
    pub(super) async fn run(self, session: &Session) -> Result<Done, Failure> {
        if self.command.is_empty() {
            session.must_print(&Answer::Range(RangeResponse::default(), false))?;
        }
        let mut signals = Signals::listen()?;
        let mut lease = client::Session::begin(session.client().await?, self.ttl_seconds).await?;
        let failed = |error: io::Error| Failure::error(error.to_string());
        let mut fatal = Caught::of(&FATAL).map_err(failed)?;
        let mut relay = Relay::start().map_err(failed)?;
        let (held, signal) = tokio::select! {
            biased;
            signal = fatal.next() => (Ok(None), Some(signal)),
            held = self.hold(session, &mut lease, &mut signals) => (held, None),
        };
        let ended = match held {
            Ok(Some(place)) => self.run_command(&mut lease, &place, &mut relay).await,
            held => held.map(drop),
        };
        // The lease will expire if it can't be revoked. Other causes than this one have been reported by now.
        if lease
            .end()
            .await
            .is_err_and(|it| it.reason() == Reason::PermissionDenied)
        {
            complain(&format!(
                "This user may no longer delete its key, so the key stays until its lease expires. The TTL is {}s.",
                self.ttl_seconds
            ));
        }
        if let Some(signal) = signal {
            end_by(signal);
        }
        ended.map(|()| Done::default())
    }

    /// Waits for the lock. Returns its place if there is a command to run, and otherwise holds it until a signal arrives.
    async fn hold(
        &self,
        session: &Session,
        lease: &mut client::Session<'_>,
        signals: &mut Signals,
    ) -> Result<Option<Place<'static>>, Failure> {
        let joining = Place::join(lease, self.name.as_bytes(), self.value.clone());
        let mut place = joining.await?;
        super::obstacles::report(&place);
        let limit = self.options.wait.filter(|_| place.must_wait());
        tokio::select! {
            turn = place.wait_turn() => turn.map_err(|error| match error.reason() {
                Reason::SessionExpired => Failure::error(self.expired),
                _ => error.into(),
            })?,
            () = signals.next() => return Err(Failure::error("context canceled")),
            () = lease.expired() => return Err(Failure::error(self.expired)),
            Some(()) = OptionFuture::from(limit.map(sleep)) => return Err(self.still_held()),
        }
        if !self.command.is_empty() {
            if signals.next().now_or_never().is_some() {
                return Err(Failure::error("context canceled"));
            }
            return Ok(Some(place));
        }
        let own_key = RangeRequest {
            key: place.key.clone(),
            ..RangeRequest::default()
        };
        let response = session.client().await?.range(own_key).await?;
        if response.kvs.is_empty() {
            return Err(Failure::error(self.lost));
        }
        session.show(&Answer::Range(response, false))?;
        tokio::select! {
            () = signals.next() => Ok(place.leave().await.map(|()| None)?),
            () = lease.expired() => Err(Failure::error(self.expired)),
            () = place.lost() => Err(Failure::error(self.expired)),
        }
    }

    fn still_held(&self) -> Failure {
        let name = go::quote(self.name.as_bytes());
        let waited = go::duration(self.options.wait.unwrap_or_default());
        let text = format!("{name} is held by another client, and --wait is {waited}");
        Failure::new(text, STILL_HELD_CODE)
    }

    /// Renews the lease while the command runs, and then releases the lock.
    async fn run_command(
        &self,
        lease: &mut client::Session<'_>,
        place: &Place<'_>,
        relay: &mut Relay,
    ) -> Result<(), Failure> {
        let failed = |ended: Ended| Failure::new(ended.text, ended.code);
        let is_etcdctl = own_name() == "etcdctl";
        let stops = !self.options.keep_running && !is_etcdctl;
        let (variables, lost) = ((self.variables)(place), Notify::new());
        let ttl = Duration::from_secs(self.ttl_seconds.unsigned_abs());
        let mut running = Box::pin(async {
            match stops {
                true => {
                    supervise::guarded(relay, self.command, &variables, ttl, lost.notified()).await
                }
                false if is_etcdctl => run_as_etcdctl(self.command, &variables).await,
                false => supervise::with_signals(relay, self.command, &variables).await,
            }
        });
        let cause = tokio::select! {
            ended = &mut running => {
                // Keep the command's exit code even if the release fails. Otherwise a script would repeat a finished
                // job.
                if let Err(error) = place.leave().await {
                    complain(&format!("Could not release the lock, so it may be held until its lease expires: {error}"));
                }
                return ended.map_err(failed);
            }
            () = lease.expired() => "its lease could not be renewed",
            () = place.lost(), if stops => "its key was deleted, or its lease has ended",
        };
        if !stops {
            running.await.map_err(failed)?;
            return Err(Failure::error(
                "session expired while the command was running",
            ));
        }
        let name = go::quote(self.name.as_bytes());
        complain(&format!(
            "Lost {name}, because {cause}. Stopping the command."
        ));
        lost.notify_one();
        running.await.unwrap_or_default();
        Err(Failure::error(
            "the lock was lost while the command was running, so the command was stopped",
        ))
    }
}

/// Passes no signals on. Those that are fatal end only this process, which leaves the lock to expire, because the command
/// is still running.
async fn run_as_etcdctl(command: &[OsString], variables: &Variables) -> Result<(), Ended> {
    let fatal = Caught::of(&[Signal::QUIT, Signal::USR1, Signal::USR2]);
    let mut fatal = fatal.map_err(|error| Ended::error(error.to_string()))?;
    tokio::select! {
        ended = exec::run(command, variables, Stdio::null()) => ended,
        signal = fatal.next() => end_by(signal),
    }
}
