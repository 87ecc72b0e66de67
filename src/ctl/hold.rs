//! The logic that `lock` and `elect` share: queue for a lock or leadership, then hold it until a signal arrives or the
//! child command exits.

use super::exec;
use super::outcome::{Done, Failure};
use super::print::Answer;
use super::session::Session;
use super::signal::Signals;
use bytes::Bytes;
use quorate_client::{self as client, Place};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// The default lease TTL of a session in etcd's client.
pub(super) const SESSION_TTL_SECONDS: i64 = 60;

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
    /// The error if the key is gone before it is printed. etcdctl's `elect` has none.
    pub(super) lost: Option<&'static str>,
}

impl Claim<'_> {
    pub(super) async fn run(self, session: &Session) -> Result<Done, Failure> {
        if self.command.is_empty() {
            session.must_print(&Answer::Range(RangeResponse::default(), false))?;
        }
        let mut signals = Signals::listen()?;
        let mut lease = client::Session::begin(session.client().await?, self.ttl_seconds).await?;
        let held = self.hold(session, &mut lease, &mut signals).await;
        // Ignore errors, because the lease will expire if it can't be revoked.
        lease.end().await.unwrap_or_default();
        held.map(|()| Done::default())
    }

    async fn hold(
        self,
        session: &Session,
        lease: &mut client::Session<'_>,
        signals: &mut Signals,
    ) -> Result<(), Failure> {
        let mut place = Place::join(lease, self.name.as_bytes(), self.value).await?;
        tokio::select! {
            turn = place.wait_turn() => turn?,
            () = signals.next() => return Err(Failure::error("context canceled")),
            () = lease.expired() => return Err(Failure::error(self.expired)),
        }
        if !self.command.is_empty() {
            let ended = run_command(lease, self.command, &(self.variables)(&place)).await;
            let left = place.leave().await;
            ended?;
            return Ok(left?);
        }
        let own_key = RangeRequest {
            key: place.key.clone(),
            ..RangeRequest::default()
        };
        let response = session.client().await?.range(own_key).await?;
        if let Some(lost) = self.lost.filter(|_| response.kvs.is_empty()) {
            return Err(Failure::error(lost));
        }
        session.show(&Answer::Range(response, false))?;
        tokio::select! {
            () = signals.next() => Ok(place.leave().await?),
            () = lease.expired() => Err(Failure::error(self.expired)),
        }
    }
}

/// Renews the lease while the command runs. The command is not stopped if the lease expires, because its fencing token
/// makes late writes fail.
async fn run_command(
    lease: &mut client::Session<'_>,
    command: &[OsString],
    variables: &[(&str, OsString)],
) -> Result<(), Failure> {
    let mut running = std::pin::pin!(exec::run(command, variables));
    let mut is_expired = false;
    let ended = loop {
        tokio::select! {
            ended = &mut running => break ended,
            () = lease.expired(), if !is_expired => is_expired = true,
        }
    };
    match ended {
        Err(ended) => Err(Failure::new(ended.text, ended.code)),
        Ok(()) if is_expired => Err(Failure::error(
            "session expired while the command was running",
        )),
        Ok(()) => Ok(()),
    }
}
