//! A watch that resumes where it left off when it loses its member.

use super::backoff::Backoff;
use super::connection::Connection;
use super::credentials::Identity;
use super::error::{ClientError, is_from_member, is_passing};
use super::link::{Link, unless};
use super::origin::Origin;
use super::position::Position;
use super::reason::Reason;
use super::retry::{Client, READ_TRIES_MAX};
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};

/// Maximum number of queued requests: the create request and progress requests.
const QUESTIONS_MAX: usize = 16;
/// "No leader" errors that arrive within this time of each other count as one outage.
const SAME_OUTAGE: Duration = Duration::from_secs(120);
/// The watch ID of a response that applies to every watcher on a stream.
const EVERY_WATCHER: i64 = -1;
/// A watch that has been quiet for this long requests progress, so that a compaction can't overtake its position.
const PROGRESS_AFTER: Duration = Duration::from_secs(1);
/// If a connection has many streams, each of them waits longer, so that together they send one request in this time.
const PROGRESS_SPACING: Duration = Duration::from_millis(5);
/// The wait doubles this many times while requests go unanswered. etcd's gRPC proxy ignores them, and logs each.
const PROGRESS_DOUBLINGS_MAX: u32 = 6;

/// A single watcher. It only connects to members that have a leader, and fails once every endpoint has reported that it
/// has no leader. It borrows nothing, so its lifetime can be `'static`.
pub struct Watch<'c> {
    client: Client,
    lifetime: PhantomData<&'c ()>,
    /// The caller's request. Each stream replaces its start revision with the position.
    request: WatchCreateRequest,
    position: Position,
    open: Option<Open>,
    /// The fragments received so far of an incomplete response.
    parts: Option<WatchResponse>,
    /// How many times in a row the watch was rejected.
    refusals: usize,
    /// When members reported that they have no leader, since the last event.
    leaderless: Vec<Instant>,
    waits_for_leader: bool,
    /// Whether the caller also gets the progress notifications that it hasn't asked for.
    reports_all_progress: bool,
    backoff: Backoff,
    /// When to open the next stream. It is stored so that a caller that keeps canceling can't skip the pause.
    reopen_at: Instant,
    /// When the watch began, or lost the last stream that a member had accepted.
    trying_since: Instant,
    has_ended: bool,
}

struct Open {
    connection: Arc<Connection>,
    link: Link,
    identity: Identity,
    questions: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
    origin: Option<Origin>,
    /// Whether the member was behind a revision that the watch has seen, and a read has yet to show why.
    is_behind: bool,
    /// Whether the stream starts after the member's revision. A member ignores progress requests until it gets there.
    is_ahead: bool,
    /// When the last response arrived, or the last progress request was sent.
    quiet_since: Instant,
    /// How many progress requests the watch has sent since the last response.
    unanswered: u32,
    /// How many of the caller's progress requests have no response yet.
    owed: AtomicUsize,
}

impl Open {
    /// Returns `false` if the queue is full.
    fn request_progress(&self) -> bool {
        let union = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let question = WatchRequest {
            request_union: Some(union),
        };
        self.questions.try_send(question).is_ok()
    }

    /// Waits for the next response, and requests progress while there is none. Cancel safe.
    async fn message(&mut self) -> Result<Option<WatchResponse>, Status> {
        loop {
            let streams = u32::try_from(self.link.streams()).unwrap_or(u32::MAX);
            let quiet_max = PROGRESS_AFTER.max(PROGRESS_SPACING * streams);
            let due =
                self.quiet_since + quiet_max * (1 << self.unanswered.min(PROGRESS_DOUBLINGS_MAX));
            let heard = unless(self.link.fails_watch(), self.answers.message());
            let heard = timeout_at(due, heard).await;
            self.quiet_since = Instant::now();
            if let Ok(heard) = heard {
                (self.unanswered, self.is_ahead) = (0, false);
                return heard;
            }
            self.unanswered = self.unanswered.saturating_add((!self.is_ahead).into());
            self.request_progress();
        }
    }
}

impl Watch<'_> {
    pub fn new(client: &Client, request: WatchCreateRequest) -> Self {
        Self {
            client: client.clone(),
            lifetime: PhantomData,
            position: Position::starting_at(request.start_revision),
            request,
            open: None,
            parts: None,
            refusals: 0,
            leaderless: Vec::new(),
            waits_for_leader: false,
            reports_all_progress: false,
            backoff: Backoff::default(),
            reopen_at: Instant::now(),
            trying_since: Instant::now(),
            has_ended: false,
        }
    }

    /// Makes the watch keep waiting while the cluster has no leader, instead of failing.
    #[must_use]
    pub fn waiting_for_leader(mut self) -> Self {
        self.waits_for_leader = true;
        self
    }

    /// Starts after the read that returned `header`, instead of at the request's start revision. The watch then also
    /// notices if the cluster's history is replaced before its first stream opens.
    #[must_use]
    pub fn after(mut self, header: &ResponseHeader) -> Self {
        self.position = Position::after(header);
        self
    }

    pub(super) fn reporting_all_progress(mut self) -> Self {
        self.reports_all_progress = true;
        self
    }

    /// Returns the next response, which has events or reports progress. Returns `None` after the watch has ended.
    /// Cancel safe.
    ///
    /// If a compaction cancels the watch, that is returned as the last response. So is a history that was replaced, for
    /// example by a restore: the response then has the cluster's revision as `compact_revision`, and a `cancel_reason`.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, ClientError>> {
        while !self.has_ended {
            let found = match self.receive().await {
                Ok(Some(answer)) => self.take(answer),
                Ok(None) => continue,
                Err(error) => Some(Err(error)),
            };
            if let Some(found) = found {
                self.has_ended |= found.as_ref().map_or(true, |answer| answer.canceled);
                self.open.take_if(|_| self.has_ended);
                return Some(found.map(|answer| self.client.prefix.leave(answer)));
            }
        }
        None
    }

    /// Requests a progress notification: a response without events that reports the watch's revision.
    pub fn request_progress(&self) {
        // The request is dropped if no stream is open or the queue is full.
        if let Some(open) = self.open.as_ref().filter(|it| it.request_progress()) {
            open.owed.fetch_add(1, Relaxed);
        }
    }

    /// Returns `None` if there is no response yet, for example because the stream was lost. The next call continues.
    async fn receive(&mut self) -> Result<Option<WatchResponse>, ClientError> {
        let Some(open) = &mut self.open else {
            return Box::pin(self.open()).await.map(|()| None);
        };
        if open.is_behind {
            return Box::pin(self.check_history()).await;
        }
        let heard = match open.message().await {
            Ok(Some(answer)) if !(answer.created && answer.canceled) => return Ok(Some(answer)),
            heard => heard,
        };
        let Some(lost) = self.open.take() else {
            return Ok(None);
        };
        self.trying_since = Instant::now();
        self.back_off();
        match heard {
            Ok(Some(refusal)) => {
                let why = Reason::parse(&refusal.cancel_reason);
                Ok((!self.has_another(&lost.identity, why)).then_some(refusal))
            }
            Ok(None) => Ok(None),
            Err(status) => {
                self.judge(status, &lost.connection, &lost.link, &lost.identity)?;
                Ok(None)
            }
        }
    }

    fn back_off(&mut self) {
        self.reopen_at = Instant::now() + self.backoff.next(self.client.randomness());
    }

    /// Makes one attempt to open a stream, and sends the create request on it.
    async fn open(&mut self) -> Result<(), ClientError> {
        if self.reopen_at > Instant::now() {
            sleep_until(self.reopen_at).await;
        }
        let identity = self.client.wait_for_identity().await?;
        let (connection, link) = self.client.reach(self.trying_since).await?;
        let (questions, messages) = mpsc::channel(QUESTIONS_MAX);
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
                start_revision: self.position.next,
                // A member that stops then reports the watch's last position.
                progress_notify: true,
                ..self.client.prefix.enter(self.request.clone())
            })),
        };
        self.client.check_size(&create)?;
        questions.try_send(create).unwrap_or_default();
        let mut client_of_one = WatchClient::new(link.channel.clone())
            .max_decoding_message_size(self.client.response_bytes_max);
        let request = require_leader(identity.signed(ReceiverStream::new(messages)));
        let response = match unless(link.fails_call(), client_of_one.watch(request)).await {
            Ok(response) => response,
            Err(status) => {
                self.back_off();
                return self.judge(status, &connection, &link, &identity);
            }
        };
        self.parts = None;
        self.open = Some(Open {
            connection,
            link,
            identity,
            questions,
            origin: Origin::read(response.metadata()),
            answers: response.into_inner(),
            is_behind: false,
            is_ahead: false,
            quiet_since: Instant::now(),
            unanswered: 0,
            owed: AtomicUsize::new(0),
        });
        Ok(())
    }

    /// Finds out whether the member merely lags, or the cluster's revision went back. Returns the watch's last response
    /// in the second case.
    async fn check_history(&mut self) -> Result<Option<WatchResponse>, ClientError> {
        let header = match self.client.current_header(&self.request.key).await {
            Ok(header) => header,
            Err(error) if error.is_passing() => {
                self.open = None;
                self.back_off();
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        if let Some(open) = &mut self.open {
            open.is_behind = false;
        }
        let why = self.position.other_cluster(&header);
        let why = why.or_else(|| self.position.went_back(&header));
        Ok(why.map(|why| replaced(header, why)))
    }

    /// Handles a stream's error. Returns `Ok` if a new stream might succeed. An error ends the watch.
    fn judge(
        &mut self,
        status: Status,
        connection: &Connection,
        link: &Link,
        identity: &Identity,
    ) -> Result<(), ClientError> {
        self.client.observe(connection, link, &status);
        if !is_from_member(&status) {
            return Ok(());
        }
        let reason = Reason::parse(status.message());
        let has_no_leader = !self.waits_for_leader
            && status.code() == Code::Unavailable
            && reason == Reason::NoLeader;
        self.leaderless.retain(|at| at.elapsed() < SAME_OUTAGE);
        self.leaderless.extend(has_no_leader.then(Instant::now));
        let may_pass = is_passing(&status) && self.leaderless.len() < self.client.machine_count();
        match may_pass || self.has_another(identity, reason) {
            true => Ok(()),
            false => Err(connection.refusal(status)),
        }
    }

    /// Whether the watch was rejected because of a token that can be replaced.
    fn has_another(&mut self, refused: &Identity, why: Reason) -> bool {
        self.refusals += 1;
        // If the first rejection is "permission denied", try a new token. etcd 3.5 and earlier return that error for an
        // expired token as well as for a missing permission.
        let is_perhaps_the_token = self.refusals == 1 && why == Reason::PermissionDenied;
        self.refusals < READ_TRIES_MAX
            && (self.client.has_another(refused, why)
                || is_perhaps_the_token && self.client.replaces(refused))
    }

    /// Updates the position from a response, and returns what the caller should see, if anything.
    fn take(&mut self, answer: WatchResponse) -> Option<Result<WatchResponse, ClientError>> {
        let (header, open) = (answer.header.unwrap_or_default(), self.open.as_mut());
        if answer.canceled {
            return Some(match answer.compact_revision {
                0 => Err(ClientError::Canceled(answer.cancel_reason)),
                _ => Ok(answer),
            });
        }
        if answer.created {
            let open = open?;
            let why = self.position.other_cluster(&header);
            if let Some(why) = why.or_else(|| self.position.enter(open.origin?)) {
                return Some(Ok(replaced(header, why)));
            }
            open.is_behind = self.position.went_back(&header).is_some();
            self.position.created(&header);
            open.is_ahead = header.revision > 0 && header.revision < self.position.next;
            self.refusals = 0;
            return None;
        }
        // Not earlier, because a member can accept every stream and end it at once.
        self.backoff.reset();
        let answer = match self.parts.take() {
            Some(mut first) => {
                first.events.extend(answer.events);
                first.fragment = answer.fragment;
                first
            }
            None => answer,
        };
        if answer.fragment {
            self.parts = Some(answer);
            return None;
        }
        let is_wanted = match answer.events.last().and_then(|event| event.kv.as_ref()) {
            Some(kv) => {
                self.position.reached(kv.mod_revision);
                self.leaderless.clear();
                true
            }
            None if answer.watch_id == EVERY_WATCHER => {
                self.position.reported(header.revision, Instant::now());
                let owed = open?.owed.get_mut();
                owed.checked_sub(1).map(|left| *owed = left).is_some()
            }
            None => {
                self.position.reached(header.revision);
                self.request.progress_notify
            }
        };
        (is_wanted || self.reports_all_progress).then_some(Ok(answer))
    }
}

/// The last response of a watch whose history is gone. It looks like a compaction, because callers must react in the
/// same way.
fn replaced(header: ResponseHeader, cancel_reason: String) -> WatchResponse {
    WatchResponse {
        header: Some(header),
        canceled: true,
        compact_revision: header.revision.max(1),
        cancel_reason,
        ..WatchResponse::default()
    }
}

/// Makes a member without a leader return an error instead of staying silent.
pub(super) fn require_leader<T>(mut request: Request<T>) -> Request<T> {
    let metadata = request.metadata_mut();
    metadata.insert("hasleader", MetadataValue::from_static("true"));
    request
}
