//! The client and its retry rules.

use super::backoff::{self, Backoff};
use super::channel::{Channel, is_refused_stream, was_never_sent};
use super::connection::{Connection, Dialer};
use super::credentials::{Credentials, Identity};
use super::error::{ClientError, is_from_member};
use super::link::{Link, Purpose};
use super::prefix::Prefix;
use super::reason::{Reason, TLS_REJECTED};
use super::receipt::Receipts;
use super::turns::Turns;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use quorate_base::env::clock::SystemRandomness;
use quorate_base::env::{Network, Randomness};
use quorate_base::types::HAS_ALTERNATIVES;
use std::future::{Future, pending};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

/// Longer time limits count as this one, which can still be added to an instant and sent to a member.
pub(super) const FOREVER: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
/// How long a read pauses in total at one endpoint before it gives up. etcd's client takes that long for its attempts.
const READ_PAUSES_MAX: Duration = Duration::from_millis(2500);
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
    pub(super) connections: Arc<parking_lot::Mutex<Connections>>,
    /// The task that follows the member list. Its own clone of the client lacks this.
    pub(super) follower: Option<Arc<JoinSet<()>>>,
    /// The endpoint that the next call tries first.
    next: Arc<AtomicUsize>,
    /// If set, every unary call tries this endpoint first instead.
    preferred: Arc<parking_lot::Mutex<Option<usize>>>,
    pub(super) dialer: Arc<Dialer>,
    /// All calls share their pauses, so that a new call during a long outage doesn't start again with short ones.
    backoff: Arc<parking_lot::Mutex<Backoff>>,
    pub(super) timeout: Duration,
    pub(super) credentials: Option<Credentials>,
    observer: Option<Observer>,
    request_bytes_max: usize,
    pub(super) response_bytes_max: usize,
    pub(super) prefix: Prefix,
    pub(super) turns: Arc<Turns>,
    pub(super) receipts: Arc<Receipts>,
}

type Connections = Arc<[Arc<Connection>]>;
type Observer = Arc<dyn Fn(&str, &str) + Send + Sync>;

/// When a call can be retried. The calls are classified as in etcd's own client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    /// For reads and other calls that are safe to repeat: retry while members are unavailable.
    WhileUnavailable,
    /// For writes: retry only if the request was never sent, or a member rejected it without executing it.
    UnlessSent,
}

/// What a call's attempts have come to so far.
#[derive(Default)]
struct Tally {
    sent: usize,
    /// How many attempts lost their connection.
    lost: usize,
    paused: Duration,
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
        let timeout = timeout.min(FOREVER);
        let dialer = Dialer {
            network: Arc::clone(network),
            randomness: Arc::new(SystemRandomness),
            timeout: dial_timeout.min(FOREVER),
            // Even a call with a short timeout gets several dials.
            pause_max: backoff::LONGEST.min(timeout / 5),
            has_alternatives: endpoints.len() > 1,
            has_certificate: false,
        };
        let connections = endpoints.iter().map(|it| Connection::new(it, &dialer));
        Self {
            connections: Arc::new(Connections::from_iter(connections).into()),
            follower: None,
            next: Arc::default(),
            preferred: Arc::default(),
            // Half as long, so that a call's last attempt still has time to report the member's error.
            backoff: Arc::new(Backoff::of_calls(dialer.pause_max / 2).into()),
            dialer: Arc::new(dialer),
            timeout,
            credentials: None,
            observer: None,
            request_bytes_max: usize::MAX,
            response_bytes_max: usize::MAX,
            prefix: Prefix::default(),
            turns: Arc::default(),
            receipts: Arc::default(),
        }
    }

    /// Takes the jitter from `randomness`. Call this before the first call.
    #[doc(hidden)]
    #[must_use]
    pub fn with_randomness(self, randomness: Arc<dyn Randomness>) -> Self {
        self.with_dialer(|it| it.randomness = randomness)
    }

    /// Says whether the network shows a client certificate, so that the client can recognize etcd's way of rejecting a
    /// revoked one. Call this before the first call.
    #[must_use]
    pub fn with_certificate_shown(self, is_shown: bool) -> Self {
        self.with_dialer(|it| it.has_certificate = is_shown)
    }

    pub(super) fn with_dialer(mut self, change: impl FnOnce(&mut Dialer)) -> Self {
        change(Arc::make_mut(&mut self.dialer));
        let old = self.connections();
        let new = old
            .iter()
            .map(|it| Connection::new(&it.address, &self.dialer));
        self.connections = Arc::new(Connections::from_iter(new).into());
        self
    }

    /// A clone that has no other endpoint.
    pub(super) fn with_only(&self, connection: &Arc<Connection>) -> Self {
        Self {
            connections: Arc::new(Connections::from([connection.clone()]).into()),
            ..self.clone()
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

    /// Updates an endpoint's health after a call or a stream on `link` has failed.
    pub(super) fn observe(&self, connection: &Connection, link: &Link, status: &Status) {
        if !is_from_member(status) {
            // A refused stream is no reason to dial again. The new connection would only exceed the limit too.
            if !is_refused_stream(status) {
                connection.forget(link);
            }
            return;
        }
        if status.code() != Code::Unavailable {
            return;
        }
        let reason = Reason::parse(status.message());
        if reason.is_unserved() || reason == Reason::NoLeader {
            connection.rest(link);
        }
        if let Some(observer) = &self.observer {
            observer(&connection.address, status.message());
        }
    }

    pub(super) fn connections(&self) -> Connections {
        self.connections.lock().clone()
    }

    /// The first endpoint from `next` on that isn't avoided, unless all are. Moves `next` past it.
    fn pick(&self, next: &mut usize) -> Arc<Connection> {
        let connections = self.connections();
        let (first, count) = (*next % connections.len(), connections.len());
        let mut turns = (first..count).chain(0..first);
        let picked = turns.find(|at| !connections[*at].is_avoided());
        *next = picked.unwrap_or(first) + 1;
        connections[*next - 1].clone()
    }

    pub(super) fn endpoint_count(&self) -> usize {
        self.connections.lock().len()
    }

    /// Like [`Self::endpoint_count`], but counts each address of a name.
    pub(super) fn machine_count(&self) -> usize {
        self.connections().iter().map(|it| it.machines()).sum()
    }

    pub(super) fn dial_timeout(&self) -> Duration {
        self.dialer.timeout
    }

    pub(super) fn randomness(&self) -> &dyn Randomness {
        &*self.dialer.randomness
    }

    /// The deadline of a call that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Waits between two attempts of a call. The pauses grow until any call succeeds.
    pub(super) async fn pause(&self) {
        let pause = self.backoff.lock().next(self.randomness());
        sleep(pause).await;
    }

    /// Waits between two rounds over the endpoints. Returns how long it paused for members that did respond.
    async fn pause_round(&self) -> Duration {
        let began = Instant::now();
        let dials: Option<Vec<_>> = self
            .connections()
            .iter()
            .map(|it| it.waits_until())
            .collect();
        match dials.into_iter().flatten().min() {
            // No endpoint is connected, and the dials have their own backoff.
            Some(next_dial) => {
                sleep_until(next_dial.max(began + Duration::from_millis(1))).await;
                Duration::ZERO
            }
            None => {
                self.pause().await;
                began.elapsed()
            }
        }
    }

    /// Fails if the latest dial of every endpoint has failed since `since`, and most of them reject the TLS handshake.
    /// So one member that is down can't hide a rejection, and one that is misconfigured can't turn an outage into one.
    pub(super) fn check_admitted(&self, since: Instant) -> Result<(), ClientError> {
        let mut rejections = Vec::new();
        for connection in &*self.connections() {
            match connection.failed_since(since) {
                Some(Some(why)) => rejections.push(format!("{}: {why}", connection.address)),
                Some(None) => {}
                None => return Ok(()),
            }
        }
        if rejections.len() * 2 <= self.endpoint_count() {
            return Ok(());
        }
        let text = format!("{TLS_REJECTED} ({})", rejections.join("; "));
        Err(Status::unauthenticated(text).into())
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
                    () = sleep(HEDGE_AFTER), if calls.len() + 1 < self.endpoint_count() => calls.push(call()),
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

    /// Connects to the next reachable member, in order to open a stream. Keeps trying for as long as the caller waits,
    /// unless the endpoints have rejected the client since `since`.
    pub(super) async fn reach(
        &self,
        since: Instant,
    ) -> Result<(Arc<Connection>, Link), ClientError> {
        let mut next = self.next.fetch_add(1, Ordering::Relaxed);
        for attempt in 0_usize.. {
            self.check_admitted(since)?;
            if attempt > 0 && attempt.is_multiple_of(self.endpoint_count()) {
                self.pause_round().await;
            }
            let connection = self.pick(&mut next);
            if let Some(link) = connection.link(Purpose::Stream).await {
                return Ok((connection, link));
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
        let mut tally = Tally::default();
        for attempt in 0.. {
            if attempt > 0 {
                self.check_admitted(deadline - self.timeout)?;
                if attempt % self.endpoint_count() == 0 {
                    tally.paused += self.pause_round().await;
                }
            }
            let connection = self.pick(&mut next);
            // If dialing fails, nothing was sent, so any call can move to the next endpoint.
            let Some(link) = connection.link(Purpose::Call).await else {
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
            let status = match outcome {
                Ok(response) => {
                    self.backoff.lock().reset();
                    return Ok(response.into_inner());
                }
                Err(status) => status,
            };
            self.observe(&connection, &link, &status);
            let is_rejected = link.channel.admission.rejection().is_some();
            if was_never_sent(&status) || (is_rejected && repeat == Repeat::WhileUnavailable) {
                continue;
            }
            // Past the deadline, report a timeout no matter which error the transport returned.
            if Instant::now() >= deadline {
                return Err(ClientError::TimedOut);
            }
            if !self.may_repeat(repeat, &status, &mut tally, deadline) {
                return Err(connection.refusal(status));
            }
        }
        Err(ClientError::TimedOut)
    }

    /// Counts an attempt that was sent and has failed, and decides whether to make another.
    fn may_repeat(
        &self,
        repeat: Repeat,
        status: &Status,
        tally: &mut Tally,
        deadline: Instant,
    ) -> bool {
        let reason = Reason::parse(status.message());
        let is_lost = !is_from_member(status) && status.code() != Code::Unavailable;
        tally.sent += 1;
        tally.lost += usize::from(is_lost);
        let is_harmless = reason.is_unserved() || repeat == Repeat::WhileUnavailable;
        if is_lost {
            // Every open connection may have been dead. If a new one fails too, the cause is unlikely to pass.
            return is_harmless && tally.lost <= self.endpoint_count();
        }
        let endpoints = u32::try_from(self.endpoint_count()).unwrap_or(u32::MAX);
        // A member that isn't serving rejects calls quickly, so the limits alone would end the call long before its
        // deadline. Keep retrying until shortly before the deadline instead.
        let has_tries_left = (tally.sent < READ_TRIES_MAX
            && tally.paused < READ_PAUSES_MAX / endpoints)
            || (reason.is_unserved() && Instant::now() + LAST_TRY < deadline);
        (is_harmless && status.code() == Code::Unavailable && has_tries_left)
            || (reason.is_about_one_member() && tally.sent < self.machine_count())
    }
}
