//! Unary calls: one request and one response.

use super::audit_entry::AuditEntry;
use super::call::Call;
use super::hold::gives_up;
use super::request_log::{self, RequestInfo};
use super::response_memory::FromGateway;
use super::rpc::{LOGIN, Rpc, Rule};
use super::service::EtcdService;
use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::framing::{self, Metadata, ReplyBody};
use crate::api::grpc::upload::Upload;
use crate::api::messages::status::{self, Library};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Request, Response};
use http_body::Body;
use prost::Message;
use quorate_raft::RELAYED_FOR;
use quorate_store::state_machine::Caller;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// The longest wait for a request message, even if the client's timeout is longer. As in etcd, the server's request
/// timeout starts only after the message has arrived.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

impl EtcdService {
    pub(in crate::api) async fn unary<B, Req, Answer, Handling>(
        self,
        request: Request<B>,
        rpc: &'static Rpc,
        decode: fn(Bytes) -> Result<Req, Status>,
        call: fn(Call, Req) -> Handling,
    ) -> Response<ReplyBody>
    where
        B: Body<Data = Bytes> + Unpin,
        Answer: Message + 'static,
        Handling: Future<Output = Result<Answer, Status>>,
    {
        let metered = self.inner.meters.begin(rpc.path);
        let is_from_gateway = request.extensions().get::<FromGateway>().is_some();
        let (Parts { headers, .. }, body) = request.into_parts();
        let answer = async {
            let (mut received, bytes, _upload) =
                self.receive(&headers, body, rpc, is_from_gateway).await?;
            metered.received(bytes.len());
            loop {
                // A separate scope, so that the future doesn't reserve space for the local response while it relays.
                let (failure, record) = {
                    let (answer, record) = received.attempt(&headers, &bytes, decode, call).await;
                    match answer {
                        Ok(answer) => {
                            record.decide(None);
                            return Ok(received.reply(answer));
                        }
                        Err(status) => (status, record),
                    }
                };
                let handled = received.handle_failure(failure, record, &headers, &bytes);
                if let Some(response) = Box::pin(handled).await? {
                    return Ok::<_, Status>(response);
                }
                received.deadline = received.renewed_deadline();
            }
        };
        match answer.await {
            Ok(response) => {
                match response.body().message_bytes() {
                    Some(bytes) => {
                        metered.sent(1, bytes);
                        metered.end(Code::Ok);
                    }
                    None => metered.end(Code::ResourceExhausted),
                }
                response
            }
            Err(status) => {
                metered.end(status.code());
                status::refusal_for(&headers, status)
            }
        }
    }

    /// Counts a read or write that the cluster could not serve, for the web page. A client's own mistakes don't count.
    fn count_failure(&self, path: &str, headers: &HeaderMap, failure: &Status) {
        let is_clusters_fault = matches!(
            failure.code(),
            Code::Unavailable
                | Code::DeadlineExceeded
                | Code::ResourceExhausted
                | Code::DataLoss
                | Code::Internal
        );
        // The member that relayed a call counts it.
        let is_own = !headers.contains_key(RELAYED_FOR);
        if is_clusters_fault && is_own && path.starts_with("/etcdserverpb.KV/") {
            self.inner.node.replica.meters.failed_requests.increment();
        }
    }

    /// Reads the request message, sets the deadline, and checks the preconditions that apply to every call.
    async fn receive<B>(
        self,
        headers: &HeaderMap,
        mut body: B,
        rpc: &'static Rpc,
        is_from_gateway: bool,
    ) -> Result<(Call, Bytes, Upload), Status>
    where
        B: Body<Data = Bytes> + Unpin,
    {
        let limits = self.inner.limits;
        let arrived = Instant::now();
        let metadata = Metadata::read(headers);
        let asked = metadata.as_ref().ok().and_then(|parsed| parsed.timeout);
        let arrival_timeout = asked.map_or(ARRIVAL_TIMEOUT, |asked| asked.min(ARRIVAL_TIMEOUT));
        let limit = limits.receive_bytes_max();
        let mut upload = match is_from_gateway {
            true => Upload::default(),
            false => self.upload(),
        };
        let bytes =
            framing::read_message(headers, &mut body, limit, arrival_timeout, &mut upload).await?;
        let metadata = metadata?;
        let left = asked.map(|asked| asked.saturating_sub(arrived.elapsed()));
        let begun = Instant::now();
        let extra = self.inner.node.reads.time_behind_deletion();
        let deadline = Deadline::new(begun, left, limits.request_timeout + extra);
        if let Err(status) = self.admit(rpc, metadata) {
            self.count_failure(rpc.path, headers, &status);
            if status::is_unserved(&status) {
                Box::pin(self.delay_refusal(Library::of(headers), rpc.path, &bytes, left)).await;
            }
            return Err(status);
        }
        let mut info = RequestInfo::new(&self, rpc, begun, &bytes);
        info.client_deadline = left.and_then(|left| begun.checked_add(left));
        info.reports_partial = headers.contains_key(quorate_base::types::REPORTS_PARTIAL);
        info.wants_private_token =
            rpc.path == LOGIN && headers.contains_key(quorate_base::types::PRIVATE_TOKEN);
        if rpc.path.ends_with("/MemberAdd") || rpc.path.ends_with("/AddReplica") {
            let tag = headers.get(quorate_base::types::NAME_TAG);
            let tag = tag.and_then(|it| it.to_str().ok()?.parse().ok());
            info.name_tag = tag.map(quorate_base::types::NameTag);
        }
        info.memory.is_for_gateway = is_from_gateway;
        Ok((
            Call {
                service: self,
                rpc,
                deadline,
                info: Arc::new(info),
                caller: Caller::Nobody,
                credentials: None,
                headers_for_holding: None,
                record: AuditEntry::default(),
                wants_own_format: false,
                accepts_stale_backup: false,
            },
            bytes,
            upload,
        ))
    }
}

impl Call {
    /// Authorizes the call, and runs it on this member.
    async fn attempt<Req, Answer, Handling>(
        &mut self,
        headers: &HeaderMap,
        bytes: &Bytes,
        decode: fn(Bytes) -> Result<Req, Status>,
        call: fn(Self, Req) -> Handling,
    ) -> (Result<Answer, Status>, AuditEntry)
    where
        Answer: Message + 'static,
        Handling: Future<Output = Result<Answer, Status>>,
    {
        let (rpc, rule) = (self.rpc, self.rpc.rule);
        let checks_caller = rule != Rule::Anybody && self.node().replica.is_auth_enabled();
        let authorized = match checks_caller {
            true => Box::pin(self.authorize(rule, headers)).await,
            false => Ok(()),
        };
        let mut record = self.begin_audit_entry(bytes);
        let is_frozen = self.service.is_frozen();
        let authorized = match is_frozen {
            true => Box::pin(self.service.check_while_frozen(authorized, rpc, headers)).await,
            false => authorized,
        };
        let answer = match authorized.and_then(|()| decode(bytes.clone())) {
            Ok(asked) => call(self.clone(), asked).await,
            Err(status) => Err(status),
        };
        let answer = match answer {
            // The caller wasn't identified, because this member didn't know yet that auth is enabled. The
            // request had no effect, so it is safe to run again.
            Err(status) if !checks_caller && !is_frozen && status::lacks_credentials(&status) => {
                Box::pin(async {
                    record.withdraw();
                    let authorized = self.authorize(rule, headers).await;
                    record = self.begin_audit_entry(bytes);
                    let asked = authorized.and_then(|()| decode(bytes.clone()))?;
                    call(self.clone(), asked).await
                })
                .await
            }
            answer => answer,
        };
        let answer = answer.and_then(|answer| self.check_response().map(|()| answer));
        // Don't log a failure after which the call may be held, because a held call makes many attempts.
        if !(answer.as_ref().is_err_and(status::is_unserved) && gives_up(headers)) {
            request_log::answered(self, &answer);
        }
        (answer, record)
    }

    fn reply(&self, answer: impl Message + 'static) -> Response<ReplyBody> {
        let (memory, client) = (&self.node().replica.memory, &self.service.inner.remote);
        let response = self.info.memory.reply(answer, memory, client.as_ref());
        (self.info.tab).set_returned(response.body().message_bytes().unwrap_or(0));
        response
    }

    /// Handles a call that failed on this member: relays it, holds it, or returns the error. Returns `None` if it was
    /// held, and must run again.
    async fn handle_failure(
        &self,
        mut failure: Status,
        record: AuditEntry,
        headers: &HeaderMap,
        message: &Bytes,
    ) -> Result<Option<Response<ReplyBody>>, Status> {
        let (service, path) = (&self.service, self.rpc.path);
        let is_relayed = service.should_relay(&failure, path, headers);
        if is_relayed {
            self.info.tab.set_relayed();
            match self.relay(headers, message).await {
                Ok(answer) => {
                    record.decide_relayed(None);
                    return Ok(Some(self.reply(answer)));
                }
                Err(status) => failure = status,
            }
        }
        let is_held = match path {
            LOGIN => self.hold_login(&mut failure, headers, message).await,
            _ => self.hold(&failure, headers, self.info.begun).await,
        };
        if is_held {
            record.withdraw();
            return Ok(None);
        }
        service.count_failure(path, headers, &failure);
        match is_relayed {
            true => record.decide_relayed(Some(&failure)),
            false => record.decide(Some(&failure)),
        }
        if status::is_unserved(&failure) {
            let asked = Metadata::read(headers)
                .ok()
                .and_then(|parsed| parsed.timeout);
            let left = self.time_left(asked);
            service
                .delay_refusal(Library::of(headers), path, message, left)
                .await;
        }
        Err(failure)
    }
}
