//! Holds a call that this member cannot serve, if a rejection would be final for its client.

use super::call::Call;
use super::refusal::FIXED_DELAY;
use super::route::{Options, Route, Situation, route};
use crate::api::grpc::deadline::Deadline;
use crate::api::messages::status::{self, Library};
use http::HeaderMap;
use http::header::USER_AGENT;
use prost::Message;
use quorate_base::canary::{Canary, planted};
use quorate_base::mark::reached;
use quorate_base::memory::{Pool, SMALL_BYTES};
use quorate_base::types::HAS_ALTERNATIVES;
use quorate_raft::RELAYED_FOR;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

/// A hold ends this long before the client's deadline, so that the client gets a rejection instead of a timeout. Only a
/// rejection tells it that the call was not executed.
const DEADLINE_MARGIN: Duration = Duration::from_millis(150);
/// etcd's default request timeout. Quorate's default is shorter, because it is derived from the election timeout.
pub(in crate::api) const ETCD_REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// An estimate of the memory for a call's task, headers and stream.
const CALL_BYTES: usize = 8 << 10;

/// Whether a client's library passes a rejection on to the application, instead of trying again.
pub(in crate::api) fn gives_up(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).and_then(|it| it.to_str().ok());
    Library::of(headers) == Library::Other
        && !agent.is_some_and(|it| it.contains(quorate_client::USER_AGENT))
        && !headers.contains_key(HAS_ALTERNATIVES)
        // Only the member that the client is connected to decides whether to hold a relayed call.
        && !headers.contains_key(RELAYED_FOR)
}

impl Call {
    /// Waits until a call that ended with `failure` is worth another attempt. Returns false if it must fail.
    pub(super) async fn hold(&self, failure: &Status, headers: &HeaderMap, since: Instant) -> bool {
        self.hold_if(gives_up(headers), failure, since).await
    }

    /// Like [`Self::hold`], but `gives_up` says whether the client would give up after a rejection.
    pub(super) async fn hold_if(&self, gives_up: bool, failure: &Status, since: Instant) -> bool {
        let node = self.node();
        let options = Options {
            gives_up,
            ..Options::default()
        };
        if route(Situation::Failed(status::reason(failure)), options) != Route::Hold {
            return false;
        }
        // Release the response's memory, because the next attempt makes its own reservation.
        self.info.memory.release();
        // Reserve memory for the held call. A message larger than `SMALL_BYTES` has had its own reservation since it
        // arrived, so count at most that much for the message.
        let bytes = CALL_BYTES + self.message_bytes().min(SMALL_BYTES);
        let mut memory = node.replica.memory.reserve_if_limited(Pool::Requests);
        if memory.as_mut().is_some_and(|it| !it.try_resize(bytes)) {
            return false;
        }
        let mut until = since + self.limits().request_timeout.max(ETCD_REQUEST_TIMEOUT);
        if let Some(deadline) = self.info.client_deadline {
            until = until.min(deadline.checked_sub(DEADLINE_MARGIN).unwrap_or(since));
        }
        tokio::select! {
            waited = timeout_at(until, self.may_be_served()) => waited.is_ok(),
            () = node.streams_end() => false,
        }
    }

    async fn may_be_served(&self) {
        reached("call-held");
        sleep(FIXED_DELAY).await;
        self.node().availability.finds_a_way().await;
        if planted(Canary::HeldCallNeverReleased) {
            std::future::pending::<()>().await;
        }
    }

    /// Whether this is a stream that its client wouldn't open again.
    pub(in crate::api) fn must_stay_open(&self) -> bool {
        self.headers_for_holding.is_some()
    }

    /// Like [`Self::hold`], for a stream or one of its messages.
    pub(in crate::api) async fn hold_stream(&self, failure: &Status, since: Instant) -> bool {
        match &self.headers_for_holding {
            Some(headers) => Box::pin(self.hold(failure, headers, since)).await,
            None => false,
        }
    }

    /// Runs one step of a blocking call, and holds it if necessary.
    pub(in crate::api) async fn holding<T, F>(&self, step: impl Fn() -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let since = Instant::now();
        loop {
            let failure = match step().await {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };
            if !self.hold_stream(&failure, since).await {
                return Err(failure);
            }
        }
    }

    /// Relays one message of a stream that must stay open to the leader, after it has failed here with `failure`.
    /// Returns `failure` if the message can't be relayed. The message must be safe to repeat.
    pub(in crate::api) async fn relay_message<Answer: Message + Default>(
        &self,
        failure: Status,
        message: &impl Message,
        deadline: Deadline,
    ) -> Result<Answer, Status> {
        let (path, headers) = (self.rpc.path, self.headers_for_holding.as_deref());
        let Some(headers) = headers.filter(|it| self.service.should_relay(&failure, path, it))
        else {
            return Err(failure);
        };
        let message = message.encode_to_vec().into();
        let relayed = timeout_at(
            deadline.at,
            self.service.relay_unary(path, headers, &message),
        );
        match relayed.await.map_err(|_| status::connection_lost())? {
            Ok(answer) => Answer::decode(answer.0).map_err(|_| status::connection_lost()),
            // Return the original failure, so that the message can be held and losing the leader needn't end the
            // stream.
            Err(status) if status.code() == tonic::Code::Unavailable => Err(failure),
            Err(status) => Err(status),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_that_would_give_up_are_held() {
        for (name, value, is_held) in [
            ("user-agent", "grpc-python/1.76.0 grpc-c/51.0.0", true),
            ("user-agent", "tonic/0.14.2", true),
            (
                "token",
                "a call through the gateway has no user agent",
                true,
            ),
            ("user-agent", "grpc-go/1.75.0", false),
            ("user-agent", "grpc-java-netty/1.70.0", false),
            ("user-agent", "quorate-client tonic/0.14.2", false),
            (HAS_ALTERNATIVES, "true", false),
            (RELAYED_FOR, "", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            assert_eq!(gives_up(&headers), is_held, "{name}: {value}");
        }
    }
}
