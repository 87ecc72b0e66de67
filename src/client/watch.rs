//! A watch that resumes where it left off when it loses its member.

use super::connection::Connection;
use super::credentials::Identity;
use super::error::{ClientError, is_from_member, is_passing};
use super::link::{Link, unless};
use super::reason::Reason;
use super::retry::{Client, READ_TRIES_MAX};
use quorate_base::types::Revision;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};

/// Maximum number of queued requests: the create request and progress requests.
const QUESTIONS_MAX: usize = 16;
/// "No leader" errors that arrive within this time of each other count as one outage.
const SAME_OUTAGE: Duration = Duration::from_secs(120);
/// The watch ID of a response that applies to every watcher on a stream.
const EVERY_WATCHER: i64 = -1;

/// A single watcher. It only connects to members that have a leader, and fails once every endpoint has reported that it
/// has no leader. It borrows nothing, so its lifetime can be `'static`.
pub struct Watch<'c> {
    client: Client,
    lifetime: PhantomData<&'c ()>,
    /// The create request for the next stream. Its start revision is updated so that the watch resumes where it left
    /// off. A start revision of 0 means the current revision.
    request: WatchCreateRequest,
    open: Option<Open>,
    /// The fragments received so far of an incomplete response.
    parts: Option<WatchResponse>,
    /// How many times in a row the watch was rejected.
    refusals: usize,
    /// When members reported that they have no leader.
    leaderless: Vec<Instant>,
    waits_for_leader: bool,
    has_ended: bool,
}

struct Open {
    connection: Arc<Connection>,
    link: Link,
    identity: Identity,
    questions: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl Watch<'_> {
    pub fn new(client: &Client, request: WatchCreateRequest) -> Self {
        Self {
            client: client.clone(),
            lifetime: PhantomData,
            request,
            open: None,
            parts: None,
            refusals: 0,
            leaderless: Vec::new(),
            waits_for_leader: false,
            has_ended: false,
        }
    }

    /// Makes the watch keep waiting while the cluster has no leader, instead of failing.
    pub(super) fn waiting_for_leader(mut self) -> Self {
        self.waits_for_leader = true;
        self
    }

    /// Returns the next response, which has events or reports progress. If a compaction cancels the watch, that is
    /// returned as the last response. Returns `None` after the watch has ended. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, ClientError>> {
        while !self.has_ended {
            let found = match self.receive().await {
                Ok(Some(answer)) => self.take(answer),
                Ok(None) => continue,
                Err(error) => Some(Err(error)),
            };
            if let Some(found) = found {
                self.has_ended |= found.as_ref().map_or(true, |answer| answer.canceled);
                return Some(found);
            }
        }
        None
    }

    /// Requests a progress notification: a response without events that reports the watch's revision.
    pub fn request_progress(&self) {
        let union = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let question = WatchRequest {
            request_union: Some(union),
        };
        // The request is dropped if no stream is open or the queue is full.
        if let Some(open) = &self.open {
            open.questions.try_send(question).unwrap_or_default();
        }
    }

    /// Returns `None` if the stream was lost. The next call opens a new one.
    async fn receive(&mut self) -> Result<Option<WatchResponse>, ClientError> {
        let open = match &mut self.open {
            Some(open) => open,
            None => {
                self.parts = None;
                let opened = self.open().await?;
                self.open.insert(opened)
            }
        };
        let heard = match unless(open.link.fails_watch(), open.answers.message()).await {
            Ok(Some(answer)) if !(answer.created && answer.canceled) => return Ok(Some(answer)),
            heard => heard,
        };
        let (connection, identity) = (open.connection.clone(), open.identity.clone());
        match heard {
            Ok(Some(refusal)) => {
                if !self.has_another(&identity, Reason::parse(&refusal.cancel_reason)) {
                    return Ok(Some(refusal));
                }
            }
            Ok(None) => {}
            Err(status) => {
                self.open = None;
                self.judge(status, &connection, &identity)?;
            }
        }
        self.open = None;
        self.client.pause().await;
        Ok(None)
    }

    /// Opens a stream and sends the create request on it.
    async fn open(&mut self) -> Result<Open, ClientError> {
        loop {
            let identity = self.client.wait_for_identity().await?;
            let (connection, link) = self.client.reach().await;
            let (questions, messages) = mpsc::channel(QUESTIONS_MAX);
            let create = WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(self.request.clone())),
            };
            self.client.check_size(&create)?;
            questions.try_send(create).unwrap_or_default();
            let mut client_of_one = WatchClient::new(link.channel.clone())
                .max_decoding_message_size(self.client.response_bytes_max);
            let request = require_leader(identity.signed(ReceiverStream::new(messages)));
            let opened = unless(link.fails_call(), client_of_one.watch(request)).await;
            match opened {
                Ok(response) => {
                    return Ok(Open {
                        connection,
                        link,
                        identity,
                        questions,
                        answers: response.into_inner(),
                    });
                }
                Err(status) => self.judge(status, &connection, &identity)?,
            }
            self.client.pause().await;
        }
    }

    /// Handles a stream's error. Returns `Ok` if a new stream might succeed. An error ends the watch.
    fn judge(
        &mut self,
        status: Status,
        connection: &Connection,
        identity: &Identity,
    ) -> Result<(), ClientError> {
        if !is_from_member(&status) {
            connection.forget();
            return Ok(());
        }
        self.client.observe(connection, &status);
        let reason = Reason::parse(status.message());
        let has_no_leader = !self.waits_for_leader
            && status.code() == Code::Unavailable
            && reason == Reason::NoLeader;
        self.leaderless.retain(|at| at.elapsed() < SAME_OUTAGE);
        self.leaderless.extend(has_no_leader.then(Instant::now));
        let may_pass = is_passing(&status) && self.leaderless.len() < self.client.endpoint_count();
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

    /// Updates the resume revision from a response, and returns what the caller should see, if anything.
    fn take(&mut self, answer: WatchResponse) -> Option<Result<WatchResponse, ClientError>> {
        let header_revision = answer.header.as_ref().map_or(0, |header| header.revision);
        if answer.canceled && answer.compact_revision == 0 {
            return Some(Err(ClientError::Canceled(answer.cancel_reason)));
        }
        if answer.created && !answer.canceled {
            self.refusals = 0;
            // A watch without a start revision resumes after the revision at which it was created.
            self.next_is(header_revision + 1, self.request.start_revision == 0);
            return None;
        }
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
        match answer.events.last().and_then(|event| event.kv.as_ref()) {
            Some(kv) => self.next_is(kv.mod_revision + 1, true),
            // Before etcd 3.5.8, a progress notification for all watchers can be ahead of this watcher's events.
            None => self.next_is(header_revision + 1, answer.watch_id != EVERY_WATCHER),
        }
        Some(Ok(answer))
    }

    fn next_is(&mut self, revision: Revision, applies: bool) {
        if applies && revision > self.request.start_revision {
            self.request.start_revision = revision;
        }
    }
}

/// Makes a member without a leader return an error instead of staying silent.
pub(super) fn require_leader<T>(mut request: Request<T>) -> Request<T> {
    let metadata = request.metadata_mut();
    metadata.insert("hasleader", MetadataValue::from_static("true"));
    request
}
