//! Calls that outlast an election, and know whether a write that failed may have been applied.

use super::calls::kv;
use super::channel::was_never_sent;
use super::error::{ClientError, WriteError, is_from_member};
use super::kv::Kv;
use super::prefix::{Enter, Leave};
use super::reason::{Reason, is_too_large_to_receive};
use super::retry::{Client, LAST_TRY, Repeat};
use super::watch::require_leader;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use std::future::pending;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Request, Response, Status};

/// What has become of a call's latest attempt.
enum Attempt {
    None,
    InDoubt,
    Rejected(Box<Status>),
}

impl Client {
    /// Repeats a call while the cluster rejects it for a temporary reason. The request tells a member without a leader
    /// to reject the call, because etcd would otherwise hold it until the deadline.
    pub(super) async fn persist<Q, A, Answering>(
        &self,
        repeat: Repeat,
        question: Q,
        send: impl Fn(Kv, Request<Q>) -> Answering,
    ) -> Result<A, WriteError>
    where
        Q: Clone + Message + Enter,
        A: Leave,
        Answering: Future<Output = Result<Response<A>, Status>>,
    {
        let question = self.prefix.enter(question);
        self.check_size(&question).map_err(WriteError::NotApplied)?;
        let latest = &Mutex::new(Attempt::None);
        let (deadline, send) = (self.deadline(), &send);
        let last_try = deadline - LAST_TRY.min(self.timeout / 5);
        let send = |channel, request| async move {
            // Don't retry a rejected call close to the deadline. If that attempt timed out, the outcome would become
            // unknown.
            let was_rejected = matches!(*latest.lock(), Attempt::Rejected(_));
            if was_rejected && Instant::now() > last_try {
                pending::<()>().await;
            }
            *latest.lock() = Attempt::InDoubt;
            let kv = kv(channel).max_decoding_message_size(self.response_bytes_max);
            let outcome = send(kv, require_leader(request)).await;
            if let Err(status) = &outcome
                && had_no_effect(status)
            {
                *latest.lock() = Attempt::Rejected(Box::new(status.clone()));
            }
            outcome
        };
        let tries = async {
            loop {
                let outcome = self.tries_as_caller(repeat, &question, &send, deadline);
                let outcome = outcome.await;
                let is_harmless = || {
                    repeat == Repeat::WhileUnavailable
                        || !matches!(*latest.lock(), Attempt::InDoubt)
                };
                match outcome {
                    Err(error) if will_pass(&error) && is_harmless() => self.pause().await,
                    outcome => return outcome,
                }
            }
        };
        let outcome = timeout_at(deadline, tries).await;
        let outcome = outcome.unwrap_or(Err(ClientError::TimedOut));
        let outcome = outcome.map(|response| self.prefix.leave(response));
        outcome.map_err(|error| match (&*latest.lock(), error) {
            (Attempt::InDoubt, error) => WriteError::Unknown(error),
            (Attempt::Rejected(why), ClientError::TimedOut) if is_from_member(why) => {
                WriteError::NotApplied(ClientError::Status(why.clone()))
            }
            (_, ClientError::TimedOut) => WriteError::NotApplied(self.unreachable()),
            (_, error) => WriteError::NotApplied(error),
        })
    }

    pub(super) async fn read(&self, request: RangeRequest) -> Result<RangeResponse, ClientError> {
        let send = async |mut kv: Kv, request| kv.range(request).await;
        let outcome = self.persist(Repeat::WhileUnavailable, request, send).await;
        outcome.map_err(WriteError::into_cause)
    }

    /// The header of a linearizable read. `key` starts a range that the caller can read, and can be empty as in a watch.
    pub(super) async fn current_header(&self, key: &Bytes) -> Result<ResponseHeader, ClientError> {
        let request = RangeRequest {
            key: key.clone().max(Bytes::from_static(&[0])),
            count_only: true,
            ..RangeRequest::default()
        };
        Ok(self.read(request).await?.header.unwrap_or_default())
    }

    /// Says why the endpoints can't be reached.
    pub(super) fn unreachable(&self) -> ClientError {
        let connections = self.connections();
        let failures = connections.iter().filter_map(|connection| {
            Some(format!("{}: {}", connection.address, connection.failure()?))
        });
        match Vec::from_iter(failures).join("; ") {
            failures if failures.is_empty() => ClientError::TimedOut,
            failures => {
                Status::unavailable(format!("cannot reach the cluster ({failures})")).into()
            }
        }
    }
}

fn will_pass(error: &ClientError) -> bool {
    let is_refused = matches!(error.reason(), Reason::NoLeader | Reason::TooManyRequests);
    matches!(error, ClientError::Status(_)) && (is_refused || error.is_passing())
}

/// Whether a write that ends with this status was certainly not applied. Only the listed errors count, because some
/// others only sound like rejections: etcd applies the write that exceeds its quota, and an applied write's response
/// can be too large to send or to read.
fn had_no_effect(status: &Status) -> bool {
    if !is_from_member(status) {
        return was_never_sent(status);
    }
    let reason = Reason::parse(status.message());
    reason.is_unserved()
        || reason.is_about_one_member()
        || matches!(
            reason,
            Reason::Compacted | Reason::FutureRevision | Reason::OverQuota
        )
        || is_too_large_to_receive(status.message())
        || matches!(
            status.code(),
            Code::InvalidArgument
                | Code::NotFound
                | Code::PermissionDenied
                | Code::Unauthenticated
                | Code::Unimplemented
        )
}
