//! Makes a call to peers, and classifies each outcome. Only this file interprets their errors.
//!
//! Members give the reason for a rejection only as text. So the texts in [`identity`](super::identity) are part of the
//! protocol.

use super::identity::attempt::{LATECOMER, OTHER_ATTEMPT};
use super::identity::{BOOTSTRAPPED, DUPLICATE, LAPSED, OTHER_CLUSTER, OTHER_HISTORY, REMOVED};
use crate::wire::position_from_proto;
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use quorate_proto::peer::{InspectRequest, InspectResponse};
use quorate_store::history::{Account, History};
use quorate_store::mvcc::Restoration;
use std::error::Error;
use std::time::Duration;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

/// A header on an `Inspect` call that asks for the member's history too.
pub(super) const WITH_HISTORY: &str = "quorate-with-history";

/// Why a running peer has rejected a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The caller was removed from the cluster.
    Removed,
    /// Another process is running as the caller.
    Duplicate,
    /// The caller's ID belongs to another data directory.
    Bootstrapped,
    /// The caller missed a restore, and must claim its ID first.
    Latecomer,
    /// The peer belongs to another cluster, or to another attempt at the same restore.
    OtherCluster,
    OtherHistory,
    /// The peer doesn't accept the caller's identity for some other reason.
    Other,
}

#[derive(Debug)]
pub enum Seen<T> {
    Answered(T),
    /// The kind of rejection, and the peer's error message.
    Rejected(Rejection, String),
    /// The call failed, for this reason.
    Failed(String),
    /// There was no response within this time.
    Late(Duration),
}

impl Rejection {
    pub fn of(status: &Status) -> Option<Self> {
        let text = status.message();
        Some(match status.code() {
            // A proxy can deny permission too, and a member that believes it was removed never starts again.
            Code::PermissionDenied if [REMOVED, LAPSED].contains(&text) => Self::Removed,
            Code::FailedPrecondition if text.starts_with(DUPLICATE) => Self::Duplicate,
            Code::FailedPrecondition if text.starts_with(LATECOMER) => Self::Latecomer,
            Code::FailedPrecondition if text.starts_with(OTHER_CLUSTER) => Self::OtherCluster,
            Code::FailedPrecondition if text.starts_with(OTHER_ATTEMPT) => Self::OtherCluster,
            Code::FailedPrecondition if text.starts_with(OTHER_HISTORY) => Self::OtherHistory,
            Code::FailedPrecondition if text.contains(BOOTSTRAPPED) => Self::Bootstrapped,
            Code::FailedPrecondition => Self::Other,
            _ => return None,
        })
    }
}

impl<T> Seen<T> {
    pub fn answer(self) -> Option<T> {
        self.into_result().ok()
    }

    /// Converts this into a `Result`, with an error message for an operator.
    pub fn into_result(self) -> Result<T, String> {
        match self {
            Self::Answered(answer) => Ok(answer),
            Self::Rejected(_, why) | Self::Failed(why) => Err(why),
            Self::Late(limit) => Err(format!("no response for {limit:?}")),
        }
    }
}

/// Makes one call.
pub async fn ask<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Seen<T> {
    match timeout(limit, call).await {
        Ok(Ok(answer)) => Seen::Answered(answer.into_inner()),
        Ok(Err(status)) => match Rejection::of(&status) {
            Some(rejection) => Seen::Rejected(rejection, status.message().to_owned()),
            None => Seen::Failed(root_cause(&status)),
        },
        Err(_) => Seen::Late(limit),
    }
}

/// Makes all `calls` at once. Yields each outcome as soon as it is known, so that a caller needn't wait for silent
/// peers.
pub fn survey<Peer, T>(
    limit: Duration,
    calls: impl IntoIterator<Item = (Peer, impl Future<Output = Result<Response<T>, Status>>)>,
) -> impl Stream<Item = (Peer, Seen<T>)> + Unpin {
    let asked = calls.into_iter();
    FuturesUnordered::from_iter(
        asked.map(|(peer, call)| async move { (peer, ask(limit, call).await) }),
    )
}

/// The message of the innermost error, because the outer errors only say that a call failed.
pub(super) fn root_cause(status: &Status) -> String {
    let causes = std::iter::successors(status.source(), |it| (*it).source());
    let innermost = causes.last().map(ToString::to_string);
    innermost.unwrap_or_else(|| status.message().to_owned())
}

/// An `Inspect` request whose response suits [`account_in`].
pub fn inspect_history() -> Request<InspectRequest> {
    let mut request = Request::new(InspectRequest::default());
    let metadata = request.metadata_mut();
    metadata.insert(WITH_HISTORY, MetadataValue::from(1_u64));
    request
}

/// Extracts the peer's history from a response. If it can't be decoded, builds one from the reported log positions.
pub fn account_in(seen: &InspectResponse) -> Account {
    let ending_at = |end: Option<_>, revision| History {
        restoration: Restoration::decode(&seen.restoration),
        end: end.map(position_from_proto),
        revision,
        ..History::default()
    };
    let account = Account::decode(&seen.history).unwrap_or_else(|| Account {
        committed: ending_at(seen.applied, seen.revision),
        logged: ending_at(seen.last_log.or(seen.applied), 0),
        term: seen.term,
    });
    let attempt = seen.restore_attempt.as_ref().map_or(0, |it| it.id);
    account.in_cluster(seen.cluster_id, attempt)
}
