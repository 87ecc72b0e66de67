//! `etcdserverpb.Watch`: one stream, many watchers.
//!
//! Only the stream's task writes to it. It responds to the client's requests immediately, and forwards the node's
//! notices in order. So `created` precedes a watcher's first event, and nothing follows `canceled`.
//!
//! Some clients resume after the revision in the last header, such as etcd's `grpc-proxy`, Node's etcd3 and APISIX. So
//! a header has the revision that its watcher has reached, rather than the store's current revision. There are three
//! exceptions, all as in etcd. The responses to a client's create and cancel requests have the store's revision. The
//! fragments of a response share one header. The response for a compacted revision has revision 0.

use super::long_watch_response::{self, Unsent};
use crate::api::calls::Call;
use crate::api::grpc::eviction::reserved;
use crate::api::grpc::stream::{Gone, Messages, Replies};
use crate::api::messages::{audited, header, status, watch_encoding};
use bytes::Bytes;
use quorate_base::canary::{Canary, planted};
use quorate_base::types::{KeyRange, Revision};
use quorate_node::{CountedWatcher, NodeError, WatchStream};
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_store::auth::{AuthStore, Refusal};
use quorate_store::state_machine::{Caller, verdict};
use quorate_store::watch::{Ask, Events, Interest, LongEvents, Notice, WatchId};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until};
use tonic::Status;

/// How often a postponed request is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How many times a postponed request is retried: for half a minute in total. After that the stream ends, because a new
/// stream could be relayed to the leader.
const RETRIES_MAX: u32 = 120;
/// The ID in a response to a failed create request, or in a progress notification for all watchers.
const NO_ID: WatchId = -1;

/// The API's state for one watcher.
struct Watcher {
    /// The caller and the range are kept so that access can be checked again when permissions change.
    caller: Caller,
    range: KeyRange,
    fragment: bool,
    /// The client asked for periodic progress notifications.
    progress: bool,
    /// No events were sent since the last progress tick.
    quiet: bool,
    /// The client was sent all events up to this revision.
    sent: Revision,
    _counted: CountedWatcher,
}

struct Session {
    /// A request that this member can't serve yet, and when to try again. Later requests wait behind it, but events don't.
    postponed: Option<(WatchRequest, Instant)>,
    retries: u32,
    call: Call,
    replies: Replies,
    stream: WatchStream,
    watchers: BTreeMap<WatchId, Watcher>,
    changes: tokio::sync::watch::Receiver<()>,
}

/// Why a session ends.
enum End {
    /// The client is gone.
    Gone,
    /// The client's credentials are no longer valid.
    CredentialsInvalid,
    /// This member cannot serve the request right now.
    Unserved(Status),
}

impl From<Gone> for End {
    fn from(_: Gone) -> Self {
        Self::Gone
    }
}

pub(in crate::api) async fn watch(
    call: Call,
    mut messages: Messages,
    replies: Replies,
) -> Result<(), Status> {
    // A member that has just started can be behind its earlier state. A watcher created now would repeat events that
    // its client has already seen.
    if !call.node().availability.now().has_started() {
        return Err(status::failed(NodeError::NoQuorum, call.deadline));
    }
    call.node()
        .availability
        .recovered()
        .await
        .map_err(|error| status::failed(error, call.deadline))?;
    call.check_not_filling()?;
    let interval = call.limits().watch_progress_interval;
    let interval = call.node().watches.jittered(interval);
    let mut progress_ticks = interval_at(Instant::now() + interval, interval);
    progress_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let node = call.node().clone();
    let mut stopping = pin!(node.streams_end());
    let mut session = Session {
        changes: call.node().replica.auth_changes(),
        stream: call.node().watches.open(),
        call,
        replies,
        watchers: BTreeMap::new(),
        postponed: None,
        retries: 0,
    };
    // A client that closes its sending side still receives events.
    let mut is_reading = true;
    loop {
        let result = tokio::select! {
            message = messages.next::<WatchRequest>(), if is_reading && session.postponed.is_none() => match message? {
                Some(message) => session.take_or_postpone(message).await,
                None => {
                    is_reading = false;
                    Ok(())
                }
            },
            message = when_due(&mut session.postponed) => session.take_or_postpone(message).await,
            notice = session.stream.next() => session.deliver(notice).await,
            () = &mut stopping => Box::pin(session.end_with_progress()).await,
            Ok(()) = session.changes.changed() => session.recheck_permissions().await,
            _ = progress_ticks.tick() => {
                session.notify_idle_watchers();
                Ok(())
            }
        };
        match result {
            Ok(()) => {}
            Err(End::Unserved(status)) => return Err(status),
            Err(End::Gone) => return Ok(()),
            Err(End::CredentialsInvalid) => return Err(status::must_reauthenticate()),
        }
    }
}

/// Never returns if nothing is postponed.
async fn when_due(postponed: &mut Option<(WatchRequest, Instant)>) -> WatchRequest {
    if let Some((_, due)) = postponed {
        sleep_until(*due).await;
    }
    match postponed.take() {
        Some((message, _)) => message,
        None => std::future::pending().await,
    }
}

impl Session {
    async fn deliver(&mut self, notice: Result<Notice, NodeError>) -> Result<(), End> {
        // If this member stops, clients reopen the stream on another one.
        let notice = notice.map_err(|error| self.failed(error))?;
        self.call.check_not_filling().map_err(End::Unserved)?;
        self.call.check_logged_in().map_err(End::Unserved)?;
        // Check permissions first, so that no event written after a revocation is delivered.
        if self.changes.has_changed().unwrap_or(false) {
            self.changes.mark_unchanged();
            self.recheck_permissions().await?;
        }
        self.send_notice(notice).await
    }

    /// Tells the watchers how far they are, and ends the stream. A quiet watcher would otherwise resume from its last
    /// event, which may have been compacted. Watchers that didn't ask for progress notifications get none, because
    /// their programs may not expect a response without events.
    async fn end_with_progress(&mut self) -> Result<(), End> {
        let wanted = self.watchers.iter().filter(|(_, it)| it.progress);
        let wanted = wanted.map(|(id, _)| *id);
        let mut owed: BTreeSet<_> = wanted
            .filter(|id| self.stream.request_progress(Some(*id)))
            .collect();
        while !owed.is_empty() {
            let notice = self.stream.next().await;
            if let Ok(Notice::Progress { id: Some(id), .. } | Notice::Compacted { id, .. }) =
                &notice
            {
                owed.remove(id);
            }
            self.deliver(notice).await?;
        }
        Err(self.failed(NodeError::Stopped))
    }

    fn failed(&self, error: NodeError) -> End {
        End::Unserved(status::failed(error, self.call.deadline))
    }

    async fn take_or_postpone(&mut self, message: WatchRequest) -> Result<(), End> {
        match self.take(message.clone()).await {
            Err(End::Unserved(_)) if self.call.must_stay_open() && self.retries < RETRIES_MAX => {
                self.retries += 1;
                self.postponed = Some((message, Instant::now() + RETRY_INTERVAL));
                Ok(())
            }
            taken => {
                self.retries = 0;
                taken
            }
        }
    }

    async fn take(&mut self, message: WatchRequest) -> Result<(), End> {
        match message.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                // While this member is relaying, its state lags. A watcher created here would start at a revision
                // before writes that the leader has already acknowledged through this member.
                let is_current = self.call.node().availability.check_not_relaying();
                let refusal = |error| End::Unserved(status::failed(error, self.call.deadline));
                is_current.map_err(refusal)?;
                self.create(request).await
            }
            Some(RequestUnion::CancelRequest(request)) => Ok(self.cancel(request.watch_id).await?),
            Some(RequestUnion::ProgressRequest(_)) => {
                // If progress can't be reported now, the client will ask again.
                self.stream.request_progress(None);
                Ok(())
            }
            // Ignore a request type from a later version of the API.
            None => Ok(()),
        }
    }

    /// Checks all watchers again after a change to users or roles. Cancels those whose clients can no longer read their
    /// keys, and keeps the others.
    ///
    /// If a client's identity is no longer valid, because its password changed or auth was enabled, the whole stream
    /// ends. The client then reopens it and authenticates again. A client that still has permission misses no events.
    async fn recheck_permissions(&mut self) -> Result<(), End> {
        let auth = self.call.node().replica.auth();
        let mut ended = Vec::new();
        for (id, watcher) in &self.watchers {
            match verdict::may_read(&auth, &watcher.caller, &watcher.range) {
                Ok(()) => {}
                Err(Refusal::PermissionDenied) => ended.push((*id, watcher.sent)),
                Err(_) => return Err(End::CredentialsInvalid),
            }
        }
        for (id, sent) in ended {
            self.watchers.remove(&id);
            // A watcher that has already ended gets its own notice instead.
            if self.stream.cancel(id) {
                let answer = WatchResponse {
                    canceled: true,
                    cancel_reason: reason(&status::refused(Refusal::PermissionDenied.into())),
                    ..self.head(id, sent)
                };
                self.replies.send(&answer).await?;
            }
        }
        Ok(())
    }

    fn head(&self, id: WatchId, revision: Revision) -> WatchResponse {
        WatchResponse {
            header: Some(header::at(self.call.node(), revision)),
            watch_id: id,
            ..WatchResponse::default()
        }
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), End> {
        let (fragment, progress) = (request.fragment, request.progress_notify);
        let ask = ask(request);
        let range = ask.interest.range.clone();
        let caller = match admit(&self.call, &range).await {
            // End the whole stream, because clients reopen a failed stream but never retry a cancelled watcher.
            Err(status) if status::is_unserved(&status) => return Err(End::Unserved(status)),
            admitted => admitted.map_err(|status| reason(&status)),
        };
        let outcome = caller.and_then(|caller| match ask.start {
            0.. => match self.stream.create(&ask) {
                Ok(created) => Ok((caller, created)),
                Err(refused) => Err(refused.to_string()),
            },
            // A negative start revision counts as compacted.
            _ => Err("etcdserver: mvcc: required revision has been compacted".to_owned()),
        });
        let answer = match outcome {
            Ok((caller, created)) => {
                let holdings = &self.call.node().replica.accounts.holdings;
                let options = Watcher {
                    _counted: holdings.count_watcher(self.call.info.tab.client(&caller)),
                    caller,
                    range,
                    fragment,
                    progress,
                    quiet: true,
                    sent: match ask.start {
                        0 => created.revision,
                        start => created.revision.min(start - 1),
                    },
                };
                self.watchers.insert(created.id, options);
                WatchResponse {
                    created: true,
                    ..self.head(created.id, created.revision)
                }
            }
            Err(cancel_reason) => WatchResponse {
                created: true,
                canceled: true,
                cancel_reason,
                ..self.head(NO_ID, self.call.node().replica.revision())
            },
        };
        Ok(self.replies.send(&answer).await?)
    }

    async fn cancel(&mut self, id: WatchId) -> Result<(), Gone> {
        if !self.stream.cancel(id) {
            return Ok(());
        }
        self.watchers.remove(&id);
        let answer = WatchResponse {
            canceled: true,
            ..self.head(id, self.call.node().replica.revision())
        };
        self.replies.send(&answer).await
    }

    async fn send_notice(&mut self, notice: Notice) -> Result<(), End> {
        let sent = match notice {
            // The watcher has just lost permission, and the client already got the cancellation.
            Notice::Events { id, .. } | Notice::Progress { id: Some(id), .. }
                if !self.watchers.contains_key(&id) =>
            {
                Ok(())
            }
            Notice::Events {
                id,
                events,
                with_previous,
                revision,
            } => self.events(id, &events, with_previous, revision).await,
            Notice::Progress { id, revision } => {
                let ids = id.unwrap_or(WatchId::MIN)..=id.unwrap_or(WatchId::MAX);
                for (_, watcher) in self.watchers.range_mut(ids) {
                    watcher.sent = revision;
                }
                let answer = self.head(id.unwrap_or(NO_ID), revision);
                self.replies.send(&answer).await
            }
            Notice::Long {
                id,
                events,
                revision,
            } => return self.long_events(id, events, revision).await,
            Notice::Compacted { id, revision } => {
                self.watchers.remove(&id);
                let answer = WatchResponse {
                    canceled: true,
                    compact_revision: revision,
                    ..self.head(id, 0)
                };
                self.replies.send(&answer).await
            }
        };
        Ok(sent?)
    }

    async fn long_events(
        &mut self,
        id: WatchId,
        events: Arc<LongEvents>,
        revision: Revision,
    ) -> Result<(), End> {
        let head = self.head(id, revision);
        let Some(watcher) = self.watchers.get_mut(&id) else {
            return Ok(());
        };
        (watcher.quiet, watcher.sent) = (false, revision);
        let fragment_bytes = watcher
            .fragment
            .then(|| self.call.limits().receive_bytes_max());
        let reader = self.stream.read_long(events);
        // Boxed, so that it doesn't enlarge the future of every stream.
        let sent = Box::pin(long_watch_response::send(
            reader,
            &head,
            fragment_bytes,
            &self.replies,
        ));
        let (compact_revision, cancel_reason) = match sent.await {
            Ok(()) => return Ok(()),
            Err(Unsent::Gone) => return Err(End::Gone),
            Err(Unsent::Broken(error)) => {
                return Err(End::Unserved(Status::unavailable(format!(
                    "quorate: a response was cut short: {error}"
                ))));
            }
            Err(Unsent::Compacted) => (self.call.node().replica.compact_revision(), String::new()),
            Err(Unsent::TooLong) => {
                let error = "quorate: the events of one revision exceed gRPC's limit of 2 GiB; watch with fragment";
                // Set a compact revision. Without one, etcd's Go client reports no error, and applications resume from
                // the same revision forever.
                (revision + 1, reason(&Status::resource_exhausted(error)))
            }
        };
        self.watchers.remove(&id);
        self.stream.cancel(id);
        let answer = WatchResponse {
            canceled: true,
            compact_revision,
            cancel_reason,
            ..self.head(id, 0)
        };
        Ok(self.replies.send(&answer).await?)
    }

    async fn events(
        &mut self,
        id: WatchId,
        events: &Events,
        with_previous: bool,
        revision: Revision,
    ) -> Result<(), Gone> {
        let revision = match planted(Canary::WatchHeaderAhead) {
            true => self.call.node().replica.revision(),
            false => revision,
        };
        let mut head = self.head(id, revision);
        let mut fragment = false;
        if let Some(watcher) = self.watchers.get_mut(&id) {
            watcher.quiet = false;
            watcher.sent = revision;
            fragment = watcher.fragment;
        }
        // The planted bug sends each event in a separate response.
        if planted(Canary::TxnNotAtomicInWatch) {
            for message in watch_encoding::fragments(&head, events, with_previous, 0) {
                self.send(&head, &message, events).await?;
            }
            return Ok(());
        }
        if fragment {
            let limit = self.call.limits().receive_bytes_max();
            let messages = watch_encoding::fragments(&head, events, with_previous, limit);
            let last = messages.len() - 1;
            for (number, message) in messages.iter().enumerate() {
                head.fragment = number < last;
                self.send(&head, message, events).await?;
            }
            return Ok(());
        }
        self.send(
            &head,
            &watch_encoding::events(events, with_previous),
            events,
        )
        .await
    }

    async fn send(
        &mut self,
        head: &WatchResponse,
        encoded: &[Bytes],
        events: &Events,
    ) -> Result<(), Gone> {
        // The message exceeds gRPC's size limit, so end the stream. The client treats that as a lost connection, and
        // resumes from its last revision.
        let framed = watch_encoding::framed(head, encoded).map_err(|_| Gone)?;
        for piece in framed {
            let piece = reserved(piece, events.reservation().cloned());
            self.replies.send_framed(piece).await?;
        }
        Ok(())
    }

    /// Runs once per interval, and requests progress notifications for watchers that were idle since the last run.
    fn notify_idle_watchers(&mut self) {
        for (id, watcher) in &mut self.watchers {
            if watcher.progress && std::mem::replace(&mut watcher.quiet, true) {
                self.stream.request_progress(Some(*id));
            }
        }
    }
}

/// Identifies the caller, and checks that it can watch `range`.
async fn admit(call: &Call, range: &KeyRange) -> Result<Caller, Status> {
    let deadline = call.next_deadline();
    let mut call = call.clone();
    let admitted = match call.identified(deadline).await {
        Err(status) => Err(status),
        Ok(caller) => {
            let rule = |auth: &AuthStore| verdict::may_read(auth, &caller, range);
            let judged = call.node().auth.authorize(rule, deadline.at).await;
            call.caller = caller;
            judged.map_err(|error| status::failed(error, deadline))
        }
    };
    // A postponed request gets its audit log entry later, when it is allowed or denied.
    if !(call.must_stay_open() && admitted.as_ref().is_err_and(status::is_unserved)) {
        call.audit(&|| audited::key_range(range), admitted.as_ref().err());
    }
    admitted.map(|()| call.caller)
}

/// Formats an error for `cancel_reason` as etcd does, in Go's format for gRPC errors.
fn reason(status: &Status) -> String {
    let (code, text) = (status.code(), status.message());
    format!("rpc error: code = {code:?} desc = {text}")
}

fn ask(request: WatchCreateRequest) -> Ask {
    let filters = |kind: FilterType| request.filters.contains(&kind.into());
    let (puts, deletes) = (!filters(FilterType::Noput), !filters(FilterType::Nodelete));
    // An empty key stands for the lowest possible key.
    let key = match request.key.is_empty() {
        true => Bytes::from_static(&[0]),
        false => request.key,
    };
    Ask {
        id: request.watch_id,
        interest: Interest {
            range: KeyRange::from_wire(key, request.range_end),
            puts,
            deletes,
        },
        start: request.start_revision,
        with_previous: request.prev_kv,
    }
}
