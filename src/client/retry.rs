//! The client and its rules of repetition.

use super::connection::Connection;
use super::credentials::{Credentials, Identity};
use super::error::{ClientError, is_from_member};
use crate::env::Network;
use crate::types::{DISK_FULL, HAS_ALTERNATIVES, NOT_SERVING};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// Between two rounds over all endpoints; etcd's clients wait as long.
const BACKOFF: Duration = Duration::from_millis(25);
/// etcd's clients give a read up after as many tries.
pub(super) const READ_TRIES_MAX: usize = 100;
/// A call that members keep refusing ends this long before its deadline, so that it reports their reason and not a timeout.
const LAST_TRY: Duration = Duration::from_secs(1);

/// etcd's refusals that come before anything is done, and that are about one member only.
const REFUSED_BY_MEMBER: [&str; 3] = [
    NO_LEADER,
    "etcdserver: too many requests",
    "etcdserver: rpc not supported for learner",
];
pub(super) const NO_LEADER: &str = "etcdserver: no leader";

/// Talks to a cluster through any of its members.
pub struct Client {
    connections: Vec<Connection>,
    /// Where the next call begins.
    next: AtomicUsize,
    /// If set, every unary call begins here instead.
    preferred: parking_lot::Mutex<Option<usize>>,
    dial_timeout: Duration,
    timeout: Duration,
    pub(super) credentials: Option<Credentials>,
}

/// What may be said twice is what etcd's own client says twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    /// A read, or what may as well happen twice: again if the member could not answer.
    WhileUnavailable,
    /// A write: again only if it was never sent, or to somebody who did not serve.
    UnlessSent,
}

impl Client {
    /// `endpoints` must not be empty. `timeout` is for a whole call with all its tries.
    pub fn new(
        network: &Arc<dyn Network>,
        endpoints: &[String],
        dial_timeout: Duration,
        timeout: Duration,
    ) -> Self {
        assert!(!endpoints.is_empty(), "a client needs an endpoint");
        let connections = endpoints
            .iter()
            .map(|endpoint| Connection::new(Arc::clone(network), endpoint, dial_timeout))
            .collect();
        Self {
            connections,
            next: AtomicUsize::new(0),
            preferred: parking_lot::Mutex::new(None),
            dial_timeout,
            timeout,
            credentials: None,
        }
    }

    /// Makes unary calls try the endpoint at `index` first, instead of each endpoint in turn.
    pub(crate) fn prefer(&self, index: usize) {
        *self.preferred.lock() = Some(index);
    }

    pub(super) fn endpoint_count(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn dial_timeout(&self) -> Duration {
        self.dial_timeout
    }

    /// Of a call that begins now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Between two tries of what is tried for ever.
    pub(super) async fn pause(&self) {
        tokio::time::sleep(BACKOFF).await;
    }

    pub(super) async fn call<Q, A, Answering>(
        &self,
        repeat: Repeat,
        question: Q,
        send: impl Fn(Channel, Request<Q>) -> Answering,
    ) -> Result<A, ClientError>
    where
        Q: Clone,
        Answering: Future<Output = Result<Response<A>, Status>>,
    {
        let deadline = self.deadline();
        let tries = self.tries_as_caller(repeat, &question, &send, deadline);
        tokio::time::timeout_at(deadline, tries)
            .await
            .unwrap_or(Err(ClientError::TimedOut))
    }

    /// A member to open a stream on: the next one that can be dialled, sought for as long as the
    /// caller waits.
    pub(super) async fn reach(&self) -> (&Connection, Channel) {
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        for attempt in 0_usize.. {
            if attempt > 0 && attempt.is_multiple_of(self.connections.len()) {
                tokio::time::sleep(BACKOFF).await;
            }
            let connection =
                &self.connections[first.wrapping_add(attempt) % self.connections.len()];
            if let Ok(channel) = connection.channel().await {
                return (connection, channel);
            }
        }
        unreachable!("the attempts do not end")
    }

    /// Goes round the endpoints until one answers.
    pub(super) async fn tries<Q, A, Answering>(
        &self,
        repeat: Repeat,
        question: &Q,
        send: &impl Fn(Channel, Request<Q>) -> Answering,
        identity: &Identity,
        deadline: Instant,
    ) -> Result<A, ClientError>
    where
        Q: Clone,
        Answering: Future<Output = Result<Response<A>, Status>>,
    {
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let first = self.preferred.lock().unwrap_or(first);
        let mut sent = 0;
        for attempt in 0.. {
            if attempt > 0 && attempt % self.connections.len() == 0 {
                tokio::time::sleep(BACKOFF).await;
            }
            let connection =
                &self.connections[first.wrapping_add(attempt) % self.connections.len()];
            // Not dialled is not sent: whatever it is, the next endpoint may try.
            let Ok(channel) = connection.channel().await else {
                continue;
            };
            let mut request = identity.signed(question.clone());
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
            if attempt + 1 < self.endpoint_count() {
                request
                    .metadata_mut()
                    .insert(HAS_ALTERNATIVES, MetadataValue::from_static("true"));
            }
            match send(channel, request).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if was_never_sent(&status) => connection.forget(),
                Err(status) => {
                    sent += 1;
                    if !is_from_member(&status) {
                        connection.forget();
                    }
                    // However the transport puts it.
                    if Instant::now() >= deadline {
                        return Err(ClientError::TimedOut);
                    }
                    let text = status.message();
                    let is_unserved = text.starts_with(NOT_SERVING) || text == DISK_FULL;
                    // Members refuse quickly, so the limit alone would end the call long before its deadline.
                    let has_tries_left = sent < READ_TRIES_MAX
                        || (is_unserved && Instant::now() + LAST_TRY < deadline);
                    let is_harmless = is_unserved || repeat == Repeat::WhileUnavailable;
                    let may_repeat =
                        (is_harmless && status.code() == Code::Unavailable && has_tries_left)
                            || (REFUSED_BY_MEMBER.contains(&text) && sent < self.endpoint_count());
                    if !may_repeat {
                        return Err(connection.refusal(status));
                    }
                }
            }
        }
        Err(ClientError::TimedOut)
    }
}

/// Whether a connection ended before it took the request, as one does whose certificate was refused a moment after all seemed
/// agreed.
fn was_never_sent(status: &Status) -> bool {
    let first = std::error::Error::source(status);
    let mut sources = std::iter::successors(first, |error| error.source());
    sources.any(|error| {
        error.is::<tonic::ConnectError>()
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}
