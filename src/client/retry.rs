//! The client and its retry rules.

use super::channel::Channel;
use super::connection::Connection;
use super::credentials::{Credentials, Identity};
use super::error::{ClientError, is_from_member};
use super::link::Link;
use super::reason::Reason;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use quorate_base::env::Network;
use quorate_base::types::HAS_ALTERNATIVES;
use std::future::{Future, pending};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

/// The pause between two rounds over all endpoints. Matches etcd's client.
const BACKOFF: Duration = Duration::from_millis(25);
/// Maximum attempts for a read. Matches etcd's client.
pub(super) const READ_TRIES_MAX: usize = 100;
/// A call that members keep rejecting gives up this long before its deadline, so that it reports their error instead of
/// a timeout.
pub(super) const LAST_TRY: Duration = Duration::from_secs(1);
const TIMEOUT_STEP_NANOS: u32 = 5_000_000;

/// How long [`Client::hedged`] waits for one member before it also asks the next.
const HEDGE_AFTER: Duration = Duration::from_millis(500);

/// Talks to a cluster through any of its members. Clones are cheap, and share their connections and their login.
#[derive(Clone)]
pub struct Client {
    connections: Arc<[Arc<Connection>]>,
    /// The endpoint that the next call tries first.
    next: Arc<AtomicUsize>,
    /// If set, every unary call tries this endpoint first instead.
    preferred: Arc<parking_lot::Mutex<Option<usize>>>,
    dial_timeout: Duration,
    pub(super) timeout: Duration,
    pub(super) credentials: Option<Credentials>,
    observer: Option<Observer>,
    request_bytes_max: usize,
    pub(super) response_bytes_max: usize,
}

type Observer = Arc<dyn Fn(&str, &str) + Send + Sync>;

/// When a call can be retried. The calls are classified as in etcd's own client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    /// For reads and other calls that are safe to repeat: retry while members are unavailable.
    WhileUnavailable,
    /// For writes: retry only if the request was never sent, or a member rejected it without executing it.
    UnlessSent,
}

impl Client {
    /// `endpoints` must not be empty. `timeout` covers a whole call, including its retries.
    pub fn new(
        network: &Arc<dyn Network>,
        endpoints: &[String],
        dial_timeout: Duration,
        timeout: Duration,
    ) -> Self {
        assert!(!endpoints.is_empty(), "a client needs an endpoint");
        let has_several = endpoints.len() > 1;
        let connections = endpoints
            .iter()
            .map(|it| Connection::new(Arc::clone(network), it, dial_timeout, has_several))
            .map(Arc::new)
            .collect();
        Self {
            connections,
            next: Arc::default(),
            preferred: Arc::default(),
            dial_timeout,
            timeout,
            credentials: None,
            observer: None,
            request_bytes_max: usize::MAX,
            response_bytes_max: usize::MAX,
        }
    }

    /// Makes unary calls try the endpoint at `index` first, instead of each endpoint in turn.
    #[doc(hidden)]
    pub fn prefer(&self, index: usize) {
        *self.preferred.lock() = Some(index);
    }

    /// Calls `observer` with the address and the reason whenever a member is unavailable. The client retries such calls, so
    /// the caller may only see a timeout.
    #[doc(hidden)]
    #[must_use]
    pub fn with_observer(mut self, observer: impl Fn(&str, &str) + Send + Sync + 'static) -> Self {
        self.observer = Some(Arc::new(observer));
        self
    }

    /// Limits the size of each message in bytes, except for logins and lease renewals. 0 means no limit.
    #[must_use]
    pub fn with_message_limits(mut self, request: usize, response: usize) -> Self {
        let limit = |bytes| if bytes == 0 { usize::MAX } else { bytes };
        self.request_bytes_max = limit(request);
        self.response_bytes_max = limit(response);
        self
    }

    /// Rejects an oversized request. tonic's own limit would reset the stream, which looks like a lost connection.
    pub(super) fn check_size(&self, request: &impl Message) -> Result<(), ClientError> {
        let (size, limit) = (request.encoded_len(), self.request_bytes_max);
        if size <= limit {
            return Ok(());
        }
        let text = format!("trying to send message larger than max ({size} vs. {limit})");
        Err(Status::resource_exhausted(text).into())
    }

    pub(super) fn observe(&self, connection: &Connection, status: &Status) {
        if status.code() != Code::Unavailable || !is_from_member(status) {
            return;
        }
        let reason = Reason::parse(status.message());
        if reason.is_unserved() || reason == Reason::NoLeader {
            connection.rest();
        }
        if let Some(observer) = &self.observer {
            observer(&connection.address, status.message());
        }
    }

    pub(super) fn connections(&self) -> &[Arc<Connection>] {
        &self.connections
    }

    /// The first endpoint from `next` on that isn't avoided, unless all are. Moves `next` past it.
    fn pick(&self, next: &mut usize) -> &Arc<Connection> {
        let (first, count) = (*next % self.connections.len(), self.connections.len());
        let mut turns = (first..count).chain(0..first);
        let picked = turns.find(|at| !self.connections[*at].is_avoided());
        *next = picked.unwrap_or(first) + 1;
        &self.connections[*next - 1]
    }

    pub(super) fn endpoint_count(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn dial_timeout(&self) -> Duration {
        self.dial_timeout
    }

    /// The deadline of a call that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Waits between two attempts of an operation that is retried indefinitely.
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

    /// Repeats a slow call at the next endpoints, and returns the first result. A frozen member keeps its connections
    /// open, so it would otherwise cost a whole timeout. `call` must be harmless even if it is executed twice, or late.
    pub(super) async fn hedged<F: Future>(&self, call: impl Fn() -> F) -> F::Output {
        let more = async {
            let mut calls = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(result) = calls.next() => return result,
                    () = tokio::time::sleep(HEDGE_AFTER), if calls.len() + 1 < self.endpoint_count() => calls.push(call()),
                    else => pending().await,
                }
            }
        };
        tokio::select! {
            biased;
            result = call() => result,
            result = more => result,
        }
    }

    /// Connects to the next reachable member, in order to open a stream. Keeps trying for as long as the caller waits.
    pub(super) async fn reach(&self) -> (Arc<Connection>, Link) {
        let mut next = self.next.fetch_add(1, Ordering::Relaxed);
        for attempt in 0_usize.. {
            if attempt > 0 && attempt.is_multiple_of(self.connections.len()) {
                tokio::time::sleep(BACKOFF).await;
            }
            let connection = self.pick(&mut next);
            if let Some(link) = connection.link().await {
                return (connection.clone(), link);
            }
        }
        unreachable!("the attempts do not end")
    }

    /// Tries the endpoints in turn until the call succeeds or can't be retried.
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
        let mut next = self.preferred.lock().unwrap_or(first);
        let mut sent = 0;
        for attempt in 0.. {
            if attempt > 0 && attempt % self.connections.len() == 0 {
                tokio::time::sleep(BACKOFF).await;
            }
            let connection = self.pick(&mut next);
            // If dialing fails, nothing was sent, so any call can move to the next endpoint.
            let Some(link) = connection.link().await else {
                continue;
            };
            let mut request = identity.signed(question.clone());
            // Round the timeout up, so that most calls send the same `grpc-timeout` header, which HTTP/2 compresses to
            // one byte.
            let left = deadline.saturating_duration_since(Instant::now());
            let part = Duration::from_nanos((left.subsec_nanos() % TIMEOUT_STEP_NANOS).into());
            request.set_timeout(left - part + Duration::from_nanos(TIMEOUT_STEP_NANOS.into()));
            if attempt + 1 < self.endpoint_count() {
                request
                    .metadata_mut()
                    .insert(HAS_ALTERNATIVES, MetadataValue::from_static("true"));
            }
            let silence = async {
                let status = link.fails_call().await;
                // A write keeps waiting, because only the silent member can still report its outcome. Later calls avoid
                // that member.
                match repeat {
                    Repeat::WhileUnavailable => status,
                    Repeat::UnlessSent => pending().await,
                }
            };
            let outcome = tokio::select! {
                biased;
                outcome = send(link.channel.clone(), request) => outcome,
                status = silence => Err(status),
            };
            match outcome {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if was_never_sent(&status) => connection.forget(),
                Err(status) => {
                    sent += 1;
                    self.observe(connection, &status);
                    if !is_from_member(&status) {
                        connection.forget();
                    }
                    // Past the deadline, report a timeout no matter which error the transport returned.
                    if Instant::now() >= deadline {
                        return Err(ClientError::TimedOut);
                    }
                    let reason = Reason::parse(status.message());
                    let is_unserved = reason.is_unserved();
                    // A member that isn't serving rejects calls quickly, so the attempt limit alone would end the call
                    // long before its deadline. Keep retrying until shortly before the deadline instead.
                    let has_tries_left = sent < READ_TRIES_MAX
                        || (is_unserved && Instant::now() + LAST_TRY < deadline);
                    let is_harmless = is_unserved || repeat == Repeat::WhileUnavailable;
                    let may_repeat =
                        (is_harmless && status.code() == Code::Unavailable && has_tries_left)
                            || (reason.is_about_one_member() && sent < self.endpoint_count());
                    if !may_repeat {
                        return Err(connection.refusal(status));
                    }
                }
            }
        }
        Err(ClientError::TimedOut)
    }
}

/// Whether the connection failed before it accepted the request. This happens, for example, when the server rejects the
/// client's certificate just after the TLS handshake appeared to succeed.
pub(super) fn was_never_sent(status: &Status) -> bool {
    let first = std::error::Error::source(status);
    let mut sources = std::iter::successors(first, |error| error.source());
    sources.any(|error| error.downcast_ref().is_some_and(hyper::Error::is_canceled))
}
