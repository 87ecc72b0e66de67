//! Renews a lease, once or continuously.

use super::backoff::{self, Backoff};
use super::calls::lease;
use super::connection::Connection;
use super::credentials::Identity;
use super::error::{ClientError, is_from_member};
use super::link::{Link, unless};
use super::reason::Reason;
use super::retry::{Client, FOREVER, Repeat};
use super::watch::require_leader;
use quorate_base::types::LeaseId;
use quorate_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

/// The delay before reopening a stream, until the backoff raises it. Matches etcd's client.
const REOPEN_AFTER: Duration = Duration::from_millis(500);
/// The timeout for the first response, which is needed because the TTL isn't known until then. The dial timeout is
/// added to it.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(1);

impl Client {
    /// Renews a lease once. Fails with etcd's error if the lease doesn't exist.
    pub async fn lease_keep_alive_once(
        &self,
        id: LeaseId,
    ) -> Result<LeaseKeepAliveResponse, ClientError> {
        let request = LeaseKeepAliveRequest { id };
        self.call(
            Repeat::WhileUnavailable,
            request,
            |channel, request| async move {
                let (metadata, extensions, message) = request.into_parts();
                let messages = tokio_stream::once(message);
                let request = Request::from_parts(metadata, extensions, messages);
                let answers = lease(channel).lease_keep_alive(request).await?;
                match answers.into_inner().message().await? {
                    Some(answer) if answer.ttl > 0 => Ok(Response::new(answer)),
                    Some(_) => Err(Status::not_found("etcdserver: requested lease not found")),
                    None => Err(Status::unavailable("the stream ended")),
                }
            },
        )
        .await
    }
}

/// Keeps one lease alive for as long as [`KeepAlive::next`] is awaited. It sends a renewal a third of the TTL after
/// the last one that succeeded, and fails over to the next member if one doesn't respond. It borrows nothing, so its
/// lifetime can be `'static`.
pub struct KeepAlive<'c> {
    client: Client,
    lifetime: PhantomData<&'c ()>,
    id: LeaseId,
    open: Option<Open>,
    /// When the next renewal is due.
    due: Instant,
    /// How long to wait for a response before trying another member.
    answer_max: Duration,
    /// When the lease counts as expired, unless a response arrives first.
    pub(super) deadline: Instant,
    refusal: Option<ClientError>,
    backoff: Backoff,
    /// When the first renewal since the last response was due.
    trying_since: Instant,
}

struct Open {
    connection: Arc<Connection>,
    link: Link,
    identity: Identity,
    questions: mpsc::Sender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
    /// Whether a request is waiting for its response.
    is_asked: bool,
    /// When the latest request was sent.
    asked_at: Instant,
}

impl KeepAlive<'_> {
    pub fn new(client: &Client, id: LeaseId) -> Self {
        let first = client.dial_timeout() + FIRST_ANSWER_MAX;
        Self {
            client: client.clone(),
            lifetime: PhantomData,
            id,
            open: None,
            due: Instant::now(),
            answer_max: first,
            deadline: Instant::now() + first,
            refusal: None,
            backoff: Backoff::between(REOPEN_AFTER, backoff::LONGEST),
            trying_since: Instant::now(),
        }
    }

    /// Keeps alive a lease that was just granted. `asked` is when the grant was requested.
    ///
    /// Unlike `new`, this knows the TTL from the start, so even the first renewal has time to fail over.
    pub(super) fn of_new_lease(
        client: &Client,
        id: LeaseId,
        ttl_seconds: i64,
        asked: Instant,
    ) -> Self {
        let mut keep_alive = Self::new(client, id);
        keep_alive.renewed(ttl_seconds, asked);
        keep_alive
    }

    fn renewed(&mut self, ttl_seconds: i64, at: Instant) {
        let life = Duration::from_secs(ttl_seconds.unsigned_abs()).min(FOREVER);
        (self.due, self.deadline) = (at + life / 3, at + life);
        self.answer_max = (life / 3).max(REOPEN_AFTER);
        self.trying_since = self.due;
        self.backoff.reset();
    }

    /// The error, if renewal stopped because a member rejected it. The lease itself may still exist.
    pub fn refusal(&self) -> Option<&ClientError> {
        self.refusal.as_ref()
    }

    /// Whether renewal stopped because no member responded in time. The lease itself may still exist.
    #[doc(hidden)]
    pub fn has_timed_out(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Returns the next response. Returns `None` if the lease expired or was revoked, a member rejected the renewal, or
    /// no member responded within the TTL. Cancel safe.
    pub async fn next(&mut self) -> Option<LeaseKeepAliveResponse> {
        let deadline = self.deadline;
        let answer = tokio::time::timeout_at(deadline, self.answer()).await;
        answer.ok().flatten()
    }

    async fn answer(&mut self) -> Option<LeaseKeepAliveResponse> {
        loop {
            tokio::time::sleep_until(self.due).await;
            // Time out relative to the pending request, so that a caller that keeps canceling can't postpone the
            // failover.
            let asked = self.open.as_ref().filter(|it| it.is_asked);
            let asked_at = asked.map_or_else(Instant::now, |it| it.asked_at);
            let waiting = tokio::time::timeout_at(asked_at + self.answer_max, self.ask());
            match waiting.await {
                Ok(Ok(Some(answer))) if answer.ttl <= 0 => return None,
                Ok(Ok(Some(answer))) => {
                    // The lease's countdown may have begun as soon as the request was sent.
                    let asked_at = self.open.as_ref().map_or(self.due, |it| it.asked_at);
                    self.renewed(answer.ttl, asked_at);
                    return Some(answer);
                }
                Ok(Err(refusal)) => {
                    self.refusal = Some(refusal);
                    return None;
                }
                Ok(Ok(None)) | Err(_) => {
                    // The connection to an unresponsive member may be dead.
                    if let Some(open) = self.open.take() {
                        open.connection.forget(&open.link);
                    }
                    self.due = Instant::now() + self.backoff.next(self.client.randomness());
                }
            }
        }
    }

    /// Sends a renewal and waits for the response. Returns `None` if the stream is broken, and an error if a new stream
    /// wouldn't help.
    async fn ask(&mut self) -> Result<Option<LeaseKeepAliveResponse>, ClientError> {
        let question = LeaseKeepAliveRequest { id: self.id };
        let open = match &mut self.open {
            Some(open) => open,
            None => match open(&self.client, question, self.trying_since).await? {
                Some(open) => self.open.insert(open),
                None => return Ok(None),
            },
        };
        if !open.is_asked {
            if open.questions.send(question).await.is_err() {
                return Ok(None);
            }
            (open.is_asked, open.asked_at) = (true, Instant::now());
        }
        match unless(open.link.fails_call(), open.answers.message()).await {
            Ok(answer) => {
                open.is_asked = false;
                Ok(answer)
            }
            Err(status) => judge(
                &self.client,
                status,
                &open.connection,
                &open.link,
                &open.identity,
            ),
        }
    }
}

/// Opens a stream and sends the first request on it.
async fn open(
    client: &Client,
    question: LeaseKeepAliveRequest,
    trying_since: Instant,
) -> Result<Option<Open>, ClientError> {
    let identity = client.wait_for_identity().await?;
    let (connection, link) = client.reach(trying_since).await?;
    let (questions, messages) = mpsc::channel(1);
    questions.try_send(question).unwrap_or_default();
    let request = require_leader(identity.signed(ReceiverStream::new(messages)));
    let asked_at = Instant::now();
    let mut lease = lease(link.channel.clone());
    let opened = unless(link.fails_call(), lease.lease_keep_alive(request)).await;
    match opened {
        Ok(response) => Ok(Some(Open {
            connection,
            link,
            identity,
            questions,
            answers: response.into_inner(),
            is_asked: true,
            asked_at,
        })),
        Err(status) => judge(client, status, &connection, &link, &identity),
    }
}

/// Handles a stream's error. Returns `Ok(None)` if reopening the stream might succeed.
fn judge<T>(
    client: &Client,
    status: Status,
    connection: &Connection,
    link: &Link,
    identity: &Identity,
) -> Result<Option<T>, ClientError> {
    let is_refusal = matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument
    ) || (status.code() == Code::Unimplemented && client.endpoint_count() == 1);
    client.observe(connection, link, &status);
    if is_from_member(&status)
        && !client.has_another(identity, Reason::parse(status.message()))
        && is_refusal
    {
        return Err(connection.refusal(status));
    }
    Ok(None)
}
