//! Calls that go on: each has a task of its own.

use super::call::Call;
use super::record::Record;
use super::refusal::FIXED_DELAY;
use super::relay;
use super::request_log::Question;
use super::rpc::{Kind, Rpc, Rule};
use super::service::EtcdService;
use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::framing::{self, Metadata, ReplyBody};
use crate::api::grpc::stream::{self, Messages, Replies};
use crate::api::messages::credentials;
use crate::api::messages::status::{self, Library};
use crate::backup::OWN_FORMAT;
use crate::node::{Availability, NodeError};
use crate::state_machine::Caller;
use bytes::Bytes;
use futures_util::future::Either;
use http::{Request, Response};
use http_body::Body;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

impl EtcdService {
    /// One question, and many answers, or one that may be long in coming. Where the rule leaves it to the call to judge,
    /// the call [notes](Call::note_let_in) when its caller was let in.
    pub(in crate::api) fn lasting<B, Asked, Serving>(
        self,
        request: Request<B>,
        rpc: &'static Rpc,
        decode: fn(Bytes) -> Result<Asked, Status>,
        serve: fn(Call, Asked, Replies) -> Serving,
    ) -> Response<ReplyBody>
    where
        B: Body<Data = Bytes> + Unpin + Send + 'static,
        Asked: Send + 'static,
        Serving: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let library = Library::of(request.headers());
        let metadata = Metadata::read(request.headers());
        let timeout = metadata.ok().and_then(|said| said.timeout);
        self.open(
            request,
            rpc,
            move |mut call, mut messages, replies| async move {
                let Some(message) = messages.next_bytes().await? else {
                    return Err(Status::internal("protocol error: no request message"));
                };
                let mut let_in = match rpc.rule {
                    Rule::Anybody => Ok(()),
                    rule => call.let_in_stream(rule).await,
                };
                let is_queued = rpc.rule == Rule::PassedOn;
                if is_queued && let_in.is_ok() {
                    let serves = call.node().availability.can_serve().await;
                    let_in = serves.map_err(|error| status::failed(error, call.deadline));
                }
                // A caller that already waits for a lock must decide by itself whether to queue again.
                let can_repeat = !is_queued || let_in.is_err();
                let record = call.begin_record(&message);
                call.record = record.clone();
                if let_in.is_ok() && rpc.rule.decides() {
                    call.note_let_in();
                }
                let served = match let_in.and_then(|()| decode(message.clone())) {
                    Ok(asked) => serve(call.clone(), asked, replies).await,
                    Err(status) => Err(status),
                };
                record.decide(served.as_ref().err());
                match served {
                    Err(status) if can_repeat && status::is_unserved(&status) => {
                        let (service, left) = (&call.service, call.time_left(timeout));
                        service
                            .delay_refusal(library, rpc.path, &message, left)
                            .await;
                        Err(library.unserved(status))
                    }
                    served => served,
                }
            },
        )
    }

    /// Starts the task of a call, which reads and writes as it likes. A client that wants a
    /// leader is told when there has been none for a while, and not sooner: Go's would end its watch for good. When the
    /// member stops, only a backup may go on to its end, for others have none.
    pub(in crate::api) fn open<B, Serving>(
        self,
        request: Request<B>,
        rpc: &'static Rpc,
        serve: impl FnOnce(Call, Messages, Replies) -> Serving,
    ) -> Response<ReplyBody>
    where
        B: Body<Data = Bytes> + Unpin + Send + 'static,
        Serving: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let path = rpc.path;
        let metered = self.inner.meters.begin(path);
        let (head, body) = request.into_parts();
        let limits = self.inner.limits;
        let (can_relay, is_frozen) = (relay::is_possible(path, &head.headers), self.is_frozen());
        let metadata = Metadata::read(&head.headers).and_then(|metadata| {
            if is_frozen && !can_relay && rpc.rule != Rule::Anybody {
                return Err(status::disk_full());
            }
            let patient = Metadata {
                require_leader: false,
                ..metadata
            };
            self.admit(rpc.learner, patient).map(|()| metadata)
        });
        let metadata = match metadata {
            Ok(metadata) => metadata,
            Err(status) => {
                metered.end(status.code());
                return framing::refuse(&status);
            }
        };
        let messages = Messages::new(&head.headers, body, limits.receive_bytes_max());
        let messages = messages.counted(metered.inward());
        let node = self.inner.node.clone();
        let begun = Instant::now();
        let shown = credentials::shown(&head.headers, self.inner.common_name.as_ref());
        let call = Call {
            deadline: Deadline::new(begun, metadata.timeout, limits.request_timeout),
            question: Arc::new(Question::new(path, begun, &Bytes::new())),
            caller: Caller::Nobody,
            credentials: Some(Arc::new(shown)),
            record: Record::default(),
            wants_own_format: head.headers.contains_key(OWN_FORMAT),
            service: self,
            rpc,
        };
        let is_backup = path == relay::SNAPSHOT;
        let stopped = status::failed(NodeError::Stopped, call.deadline);
        // An operator's backup is of this member.
        let is_relayed = can_relay
            && (is_frozen || (!is_backup && node.availability.now() == Availability::Relaying));
        // No more events reach a member with a full disk. The client opens its stream again, and that one is relayed.
        let needs_entries = !is_relayed && !relay::is_local(path);
        let answers = stream::open(move |replies| {
            let serving = match is_relayed {
                true => Either::Left(Box::pin(call.service.relay_stream(
                    path,
                    head.headers,
                    messages,
                    replies,
                ))),
                false => Either::Right(serve(call, messages, replies)),
            };
            async move {
                tokio::select! {
                    served = serving => {
                        // Clients reopen such a stream at once.
                        if rpc.kind == Kind::BidiStream && served.as_ref().is_err_and(status::is_unserved) {
                            tokio::time::sleep(FIXED_DELAY).await;
                        }
                        served
                    }
                    () = passed(metadata.timeout) => {
                        Err(Status::deadline_exceeded("context deadline exceeded"))
                    }
                    () = node.availability.leaderless(), if metadata.require_leader => Err(status::no_leader()),
                    _ = node.availability.becomes(|state| state == Availability::Relaying), if needs_entries => Err(status::disk_full()),
                    () = node.streams_end(), if !is_backup => Err(stopped),
                }
            }
        });
        framing::reply_stream(answers.counted(metered))
    }
}

/// Returns when a stream's time is over; never, if the client named no time.
async fn passed(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => std::future::pending().await,
    }
}
