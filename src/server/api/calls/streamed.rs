//! Streaming and blocking calls. Each runs in its own task.

use super::audit_entry::AuditEntry;
use super::call::Call;
use super::hold::gives_up;
use super::refusal::FIXED_DELAY;
use super::relay;
use super::request_log::RequestInfo;
use super::route::{Options, Route, Situation, route};
use super::rpc::{Kind, Rpc, Rule};
use super::service::EtcdService;
use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::framing::{self, Metadata, ReplyBody};
use crate::api::grpc::stream::{self, Messages, Replies};
use crate::api::messages::credentials;
use crate::api::messages::status::{self, Library, Unserved};
use bytes::Bytes;
use futures_util::future::Either;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Body;
use quorate_base::memory::Pool;
use quorate_base::types::OWN_FORMAT;
use quorate_client::{Origin, STALE_BACKUP};
use quorate_node::{Availability, Node, NodeError};
use quorate_store::state_machine::Caller;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// How long a watch has to report its progress when this member stops. It normally ends by itself much sooner.
const LAST_PROGRESS_MAX: Duration = Duration::from_millis(500);

impl EtcdService {
    /// Starts a call with one request and either many responses or one response that can take arbitrarily long. If the
    /// rule leaves authorization to the handler, the handler [reports](Call::audit_allowed) when it has authorized the
    /// caller.
    pub(in crate::api) fn long_running<B, Req, Serving>(
        self,
        request: Request<B>,
        rpc: &'static Rpc,
        decode: fn(Bytes) -> Result<Req, Status>,
        serve: fn(Call, Req, Replies) -> Serving,
    ) -> Response<ReplyBody>
    where
        B: Body<Data = Bytes> + Unpin + Send + 'static,
        Req: Send + 'static,
        Serving: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let library = Library::of(request.headers());
        let metadata = Metadata::read(request.headers());
        let timeout = metadata.ok().and_then(|parsed| parsed.timeout);
        self.open(
            request,
            rpc,
            move |mut call, mut messages, replies| async move {
                let Some(message) = messages.next_bytes().await? else {
                    return Err(Status::internal("protocol error: no request message"));
                };
                let is_queued = rpc.rule == Rule::PassedOn;
                let authorized = loop {
                    let mut authorized = match rpc.rule {
                        Rule::Anybody => Ok(()),
                        rule => call.authorize_stream(rule).await,
                    };
                    if is_queued && authorized.is_ok() {
                        let serves = call.node().availability.can_serve().await;
                        authorized = serves.map_err(|error| status::failed(error, call.deadline));
                    }
                    match authorized {
                        Err(status) if call.hold_stream(&status, call.info.begun).await => {}
                        authorized => break authorized,
                    }
                };
                // Once a caller is waiting in a lock's queue, its call must not be retried automatically. The caller
                // has to decide whether to queue again.
                let can_repeat = !is_queued || authorized.is_err();
                let record = call.begin_audit_entry(&message);
                call.record = record.clone();
                if authorized.is_ok() && rpc.rule.decides() {
                    call.audit_allowed();
                }
                let served = match authorized.and_then(|()| decode(message.clone())) {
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

    /// Starts a call's task, which can read and write messages freely.
    ///
    /// A client that requires a leader gets an error only after the cluster has had no leader for a while, because that
    /// error makes the Go client end its watch permanently. During shutdown, only a backup can run to completion,
    /// because other streams never end.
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
        let metadata = Metadata::read(&head.headers).and_then(|metadata| {
            let route = self.route_stream(rpc, &head.headers, metadata);
            if route == Route::Refuse {
                return Err(self.not_relayed());
            }
            self.admit(rpc, metadata)
                .map(|()| (metadata, route == Route::Relay))
        });
        let (metadata, is_relayed) = match metadata {
            Ok(admitted) => admitted,
            Err(status) => {
                metered.end(status.code());
                return framing::refuse(&status);
            }
        };
        if !is_relayed && self.sends_renewals_on(path, &head.headers) {
            let status = status::no_quorum();
            metered.end(status.code());
            let mut response = framing::refuse(&status);
            // Delay the refusal, because the Go client's `KeepAliveOnce` retries without a pause, and gives up if the
            // refusal arrives before it has sent its request.
            response
                .extensions_mut()
                .insert(Unserved::RefusedStream(FIXED_DELAY));
            return response;
        }
        let messages = Messages::new(&head.headers, body, limits.receive_bytes_max());
        let messages = messages.counted(metered.inbound());
        let (node, make_evictable) = (self.inner.node.clone(), self.eviction(rpc));
        let call = self.into_call(rpc, &head.headers, metadata);
        let info = call.info.clone();
        if is_relayed {
            info.tab.set_relayed();
        }
        let origin = origin_for(&node, path, &head.headers);
        let is_backup = path == relay::SNAPSHOT;
        let reports_progress = path == relay::WATCH && !is_relayed;
        let deadline = call.deadline;
        let stopped = status::failed(NodeError::Stopped, deadline);
        // A stream that depends on this member's log can be ended with an error if entries stop arriving. The client
        // then opens a new stream, which is either relayed or goes to another member.
        let needs_entries = !is_relayed && !relay::is_local(path);
        let is_resumed = rpc.kind == Kind::BidiStream
            && (metadata.require_leader || Library::of(&head.headers) != Library::Other);
        let answers = stream::open(move |replies| {
            let serving = match is_relayed {
                true => Either::Left(Box::pin(call.relay_stream(head.headers, messages, replies))),
                false => Either::Right(serve(call, messages, replies)),
            };
            async move {
                tokio::select! {
                    served = serving => {
                        // Clients reopen a refused stream immediately, so delay the refusal to keep them from spinning.
                        if rpc.kind == Kind::BidiStream && served.as_ref().is_err_and(status::is_unserved) {
                            tokio::time::sleep(FIXED_DELAY).await;
                        }
                        served
                    }
                    () = passed(metadata.timeout) => {
                        Err(Status::deadline_exceeded("context deadline exceeded"))
                    }
                    () = node.availability.leaderless(), if metadata.require_leader => Err(status::no_leader()),
                    cause = node.availability.stops_following(is_resumed), if needs_entries => {
                        tokio::time::sleep(FIXED_DELAY).await;
                        Err(status::failed(cause, deadline))
                    }
                    () = must_end(&node, reports_progress), if !is_backup => Err(stopped),
                }
            }
        });
        let answers = answers.counted(metered, move |bytes| info.tab.charge_sent(bytes));
        with_origin(framing::reply_stream(answers), origin).map(make_evictable)
    }

    fn into_call(self, rpc: &'static Rpc, headers: &HeaderMap, metadata: Metadata) -> Call {
        let begun = Instant::now();
        let shown = credentials::extract(headers, self.inner.common_name.as_ref());
        Call {
            deadline: Deadline::new(begun, metadata.timeout, self.inner.limits.request_timeout),
            info: Arc::new(RequestInfo::new(&self, rpc, begun, &Bytes::new())),
            caller: Caller::Nobody,
            credentials: Some(Arc::new(shown)),
            headers_for_holding: can_be_held(headers, metadata).then(|| Arc::new(headers.clone())),
            record: AuditEntry::default(),
            wants_own_format: headers.contains_key(OWN_FORMAT),
            accepts_stale_backup: headers.contains_key(STALE_BACKUP),
            service: self,
            rpc,
        }
    }

    /// Whether to refuse a stream of renewals with `REFUSED_STREAM`, which gRPC for Go retries on the next member at
    /// once. After any other error, etcd's client waits half a second. Its other calls advance the shared round robin
    /// meanwhile, so the stream could come back to this member every time.
    fn sends_renewals_on(&self, path: &str, headers: &HeaderMap) -> bool {
        let node = &self.inner.node;
        path == relay::KEEP_ALIVE
            && Library::of(headers) == Library::Go
            && node.availability.now() == Availability::CutOff
            && !node.replica.has_leader()
    }

    /// Returns the wrapper for a stream's body. Only watches, observers and range streams can hold much memory.
    fn eviction(&self, rpc: &Rpc) -> impl FnOnce(ReplyBody) -> ReplyBody + use<> {
        let reservation = self
            .inner
            .node
            .replica
            .memory
            .reserve_if_limited(Pool::Streams);
        let is_large = matches!(rpc.names().1, "Watch" | "Observe" | "RangeStream");
        let client = self.inner.remote.clone();
        move |body| match reservation {
            Some(reservation) if is_large => body.evictable(Arc::new(reservation), client),
            _ => body,
        }
    }

    fn route_stream(&self, rpc: &Rpc, headers: &HeaderMap, metadata: Metadata) -> Route {
        let situation = match self.inner.node.availability.now() {
            _ if self.is_frozen() => Situation::Frozen,
            Availability::Relaying => Situation::Lagging,
            _ => Situation::Normal,
        };
        // If the client wouldn't reopen the stream, its renewals are relayed one by one, so that the stream survives
        // the loss of the peer that answers them.
        let relays_messages = rpc.names().1 == "LeaseKeepAlive" && can_be_held(headers, metadata);
        let options = Options {
            can_relay: relay::is_possible(rpc.path, headers),
            has_detour: self.has_detour(),
            stays_here: relays_messages || rpc.path == relay::SNAPSHOT,
            needs_login: rpc.rule != Rule::Anybody,
            ..Options::default()
        };
        route(situation, options)
    }
}

/// Our own client needs the origin to decide whether a watch can resume.
fn origin_for(node: &Node, path: &str, headers: &HeaderMap) -> Option<Origin> {
    let agent = headers.get(USER_AGENT)?;
    (path == relay::WATCH && agent == quorate_client::USER_AGENT).then(|| {
        let lineage = node.replica.lineage();
        Origin {
            root: lineage.root.unwrap_or(0),
            parent: lineage.parent.map_or((0, 0), |it| (it.root, it.revision)),
        }
    })
}

fn with_origin(mut response: Response<ReplyBody>, origin: Option<Origin>) -> Response<ReplyBody> {
    if let Some(Ok(value)) = origin.map(|it| HeaderValue::try_from(it.encode())) {
        response.headers_mut().insert(Origin::HEADER, value);
    }
    response
}

fn can_be_held(headers: &HeaderMap, metadata: Metadata) -> bool {
    !metadata.require_leader && gives_up(headers)
}

/// Returns when this member stops, and a stream must end.
async fn must_end(node: &Node, reports_progress: bool) {
    node.streams_end().await;
    if reports_progress {
        // Boxed, so that it doesn't enlarge the future of every stream.
        Box::pin(tokio::time::sleep(LAST_PROGRESS_MAX)).await;
    }
}

/// Returns when the client's timeout expires, or never if there is none.
async fn passed(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => std::future::pending().await,
    }
}
