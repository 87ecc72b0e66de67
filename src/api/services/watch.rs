//! `etcdserverpb.Watch`: one stream, many watchers.
//!
//! The stream's task is the only one that writes to it. It answers the client's requests at once and
//! tells the node's notices in their order, so `created` comes before the watcher's first event and
//! nothing comes after `canceled`.
//!
//! Some clients resume after the revision in the last header, such as etcd's `grpc-proxy`, Node's etcd3 and APISIX. So a
//! header says how far its watcher is, not how far the store is. There are three exceptions, all as in etcd. The responses
//! to a client's create and cancel requests have the store's revision. The fragments of a response share one header. The
//! response for a compacted revision has 0.

use crate::api::calls::Call;
use crate::api::grpc::stream::{Gone, Messages, Replies};
use crate::api::messages::{audited, header, status, watch_encoding};
use crate::canary::{Canary, planted};
use crate::node::{NodeError, WatchStream};
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::rights::{Refusal, Rights};
use crate::state_machine::{Caller, verdict};
use crate::types::{KeyRange, Revision};
use crate::watch::{Ask, Events, Interest, Notice, WatchId};
use bytes::Bytes;
use std::collections::BTreeMap;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::Status;

/// The id of a watcher that was not created, and of progress that concerns all watchers.
const NO_ID: WatchId = -1;

/// What is remembered of a watcher here.
struct Watcher {
    /// Who wanted it, and what: its right may end before it does.
    caller: Caller,
    range: KeyRange,
    fragment: bool,
    /// The client wants to hear of progress by itself.
    progress: bool,
    /// Nothing was sent since the last look.
    quiet: bool,
    /// The client was sent all events up to this revision.
    sent: Revision,
}

struct Session {
    call: Call,
    replies: Replies,
    stream: WatchStream,
    watchers: BTreeMap<WatchId, Watcher>,
    changes: tokio::sync::watch::Receiver<()>,
}

/// Why a stream ends that goes on well.
enum End {
    /// The client is gone.
    Gone,
    /// What it showed of itself does not count any more.
    Unknown,
    /// This member cannot tell who the client is.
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
    // A member that is just started may not be where it once was: a watcher created now would be told
    // again what its client has seen.
    if !call.node().availability.now().has_started() {
        return Err(status::failed(NodeError::NoQuorum, call.deadline));
    }
    call.node()
        .availability
        .recovered()
        .await
        .map_err(|error| status::failed(error, call.deadline))?;
    let interval = call.limits().watch_progress_interval;
    let interval = call.node().watches.jittered(interval);
    let mut looks = interval_at(Instant::now() + interval, interval);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut session = Session {
        changes: call.node().replica.rights_changes(),
        stream: call.node().watches.open(),
        call,
        replies,
        watchers: BTreeMap::new(),
    };
    // A client that says no more goes on listening.
    let mut listens = true;
    loop {
        let told = tokio::select! {
            message = messages.next::<WatchRequest>(), if listens => match message? {
                Some(message) => session.take(message).await,
                None => {
                    listens = false;
                    Ok(())
                }
            },
            notice = session.stream.next() => {
                // Clients open the stream anew, at another member, if the member stops.
                let notice = notice.map_err(|error| status::failed(error, session.call.deadline))?;
                // Nothing is told that was written after a right had ended.
                let judged = match session.changes.has_changed() {
                    Ok(true) => {
                        session.changes.mark_unchanged();
                        session.judge_anew().await
                    }
                    Ok(false) | Err(_) => Ok(()),
                };
                match judged {
                    Ok(()) => session.tell(notice).await.map_err(End::from),
                    ended => ended,
                }
            }
            Ok(()) = session.changes.changed() => session.judge_anew().await,
            _ = looks.tick() => {
                session.look();
                Ok(())
            }
        };
        match told {
            Ok(()) => {}
            Err(End::Unserved(status)) => return Err(status),
            Err(End::Gone) => return Ok(()),
            Err(End::Unknown) => return Err(status::who_are_you()),
        }
    }
}

impl Session {
    async fn take(&mut self, message: WatchRequest) -> Result<(), End> {
        match message.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(request)) => Ok(self.cancel(request.watch_id).await?),
            Some(RequestUnion::ProgressRequest(_)) => {
                // If it cannot be told now, the client asks again.
                self.stream.request_progress(None);
                Ok(())
            }
            // Of a later version.
            None => Ok(()),
        }
    }

    /// After a change of users or roles: ends the watchers whose clients may not read their keys any more. The others on the
    /// stream go on.
    ///
    /// Where it is not known any more who the client is, because its password was changed or authentication turned on,
    /// the whole stream ends, so that the client opens it again and says who it is. One that was in the right misses
    /// nothing.
    async fn judge_anew(&mut self) -> Result<(), End> {
        let rights = self.call.node().replica.rights();
        let mut ended = Vec::new();
        for (id, watcher) in &self.watchers {
            match verdict::may_read(&rights, &watcher.caller, &watcher.range) {
                Ok(()) => {}
                Err(Refusal::PermissionDenied) => ended.push((*id, watcher.sent)),
                Err(_) => return Err(End::Unknown),
            }
        }
        for (id, sent) in ended {
            self.watchers.remove(&id);
            // One that has ended by itself is told so.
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
            // Clients take a cancelled watcher as final, but reopen a stream.
            Err(status) if status::is_unserved(&status) => return Err(End::Unserved(status)),
            admitted => admitted.map_err(|status| reason(&status)),
        };
        let outcome = caller.and_then(|caller| match ask.start {
            0.. => match self.stream.create(&ask) {
                Ok(created) => Ok((caller, created)),
                Err(refused) => Err(refused.to_string()),
            },
            // What came before the beginning is gone.
            _ => Err("etcdserver: mvcc: required revision has been compacted".to_owned()),
        });
        let answer = match outcome {
            Ok((caller, created)) => {
                let options = Watcher {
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

    async fn tell(&mut self, notice: Notice) -> Result<(), Gone> {
        match notice {
            // Its right has just ended, and the client was told.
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
            Notice::Compacted { id, revision } => {
                self.watchers.remove(&id);
                let answer = WatchResponse {
                    canceled: true,
                    compact_revision: revision,
                    ..self.head(id, 0)
                };
                self.replies.send(&answer).await
            }
        }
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
        // Planted: an answer for every event.
        if planted(Canary::TxnNotAtomicInWatch) {
            for message in watch_encoding::fragments(&head, events, with_previous, 0) {
                self.send(&head, &message).await?;
            }
            return Ok(());
        }
        if fragment {
            let limit = self.call.limits().receive_bytes_max();
            let messages = watch_encoding::fragments(&head, events, with_previous, limit);
            let last = messages.len() - 1;
            for (number, message) in messages.iter().enumerate() {
                head.fragment = number < last;
                self.send(&head, message).await?;
            }
            return Ok(());
        }
        self.send(&head, &watch_encoding::events(events, with_previous))
            .await
    }

    async fn send(&mut self, head: &WatchResponse, events: &[Bytes]) -> Result<(), Gone> {
        // gRPC has no longer messages; the client takes the end of the stream for the end of the
        // connection and starts where it was.
        let framed = watch_encoding::framed(head, events).map_err(|_| Gone)?;
        for piece in framed {
            self.replies.send_framed(piece).await?;
        }
        Ok(())
    }

    /// Once an interval: tells the progress of watchers that were told nothing since.
    fn look(&mut self) {
        for (id, watcher) in &mut self.watchers {
            if watcher.progress && std::mem::replace(&mut watcher.quiet, true) {
                self.stream.request_progress(Some(*id));
            }
        }
    }
}

/// Who asks for a watcher, if it may have it.
async fn admit(call: &Call, range: &KeyRange) -> Result<Caller, Status> {
    let deadline = call.next_deadline();
    let mut call = call.clone();
    let admitted = match call.identified(deadline).await {
        Err(status) => Err(status),
        Ok(caller) => {
            let rule = |rights: &Rights| verdict::may_read(rights, &caller, range);
            let judged = call.node().auth.judge(rule, deadline.at).await;
            call.caller = caller;
            judged.map_err(|error| status::failed(error, deadline))
        }
    };
    call.audit(&|| audited::key_range(range), admitted.as_ref().err());
    admitted.map(|()| call.caller)
}

/// A refusal as etcd writes it into an answer: Go's text of an error.
fn reason(status: &Status) -> String {
    let (code, text) = (status.code(), status.message());
    format!("rpc error: code = {code:?} desc = {text}")
}

fn ask(request: WatchCreateRequest) -> Ask {
    let filters = |kind: FilterType| request.filters.contains(&kind.into());
    let (puts, deletes) = (!filters(FilterType::Noput), !filters(FilterType::Nodelete));
    // An empty key is the lowest there is.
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
