//! Calls of one question and one answer.

use super::call::Call;
use super::record::Record;
use super::relay;
use super::request_log::{self, Question};
use super::rpc::{Rpc, Rule};
use super::service::EtcdService;
use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::framing::{self, Metadata, ReplyBody};
use crate::api::messages::status::{self, Library};
use crate::state_machine::Caller;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Request, Response};
use http_body::Body;
use prost::Message;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// How long the message of a call may take to arrive, whatever the client would wait. Our own limit
/// on the work begins after it, as etcd's does.
const ARRIVAL_PATIENCE: Duration = Duration::from_secs(60);

impl EtcdService {
    pub(in crate::api) async fn unary<B, Asked, Answer, Answering>(
        self,
        request: Request<B>,
        rpc: &'static Rpc,
        decode: fn(Bytes) -> Result<Asked, Status>,
        call: fn(Call, Asked) -> Answering,
    ) -> Response<ReplyBody>
    where
        B: Body<Data = Bytes> + Unpin,
        Answer: Message + 'static,
        Answering: Future<Output = Result<Answer, Status>>,
    {
        let (metered, rule) = (self.inner.meters.begin(rpc.path), rpc.rule);
        let (Parts { headers, .. }, body) = request.into_parts();
        let answer = async {
            let (mut received, bytes) = self.receive(&headers, body, rpc).await?;
            metered.received(bytes.len());
            // A scope of its own, so that the task keeps no room for the local answer while it relays.
            let failure = {
                let is_asked = rule != Rule::Anybody && received.node().replica.is_guarded();
                let let_in = match is_asked {
                    true => Box::pin(received.let_in(rule, &headers)).await,
                    false => Ok(()),
                };
                let mut record = received.begin_record(&bytes);
                let is_frozen = received.service.is_frozen();
                let let_in = match is_frozen {
                    true => {
                        Box::pin(received.service.check_while_frozen(let_in, rpc, &headers)).await
                    }
                    false => let_in,
                };
                let answer = match let_in.and_then(|()| decode(bytes.clone())) {
                    Ok(asked) => call(received.clone(), asked).await,
                    Err(status) => Err(status),
                };
                let answer = match answer {
                    // It has no name because this member did not know yet that one is needed. Nothing was done.
                    Err(status) if !is_asked && !is_frozen && status::is_nameless(&status) => {
                        Box::pin(async {
                            record.withdraw();
                            let let_in = received.let_in(rule, &headers).await;
                            record = received.begin_record(&bytes);
                            let asked = let_in.and_then(|()| decode(bytes.clone()))?;
                            call(received.clone(), asked).await
                        })
                        .await
                    }
                    answer => answer,
                };
                record.decide(answer.as_ref().err());
                request_log::answered(&received, &answer);
                match answer {
                    Ok(answer) => return Ok(framing::reply(&answer)),
                    Err(status) => status,
                }
            };
            Box::pin(received.relay_or_refuse(failure, &headers, &bytes)).await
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

    /// The message of a call and its deadline, once what every call must satisfy is checked.
    async fn receive<B>(
        self,
        headers: &HeaderMap,
        mut body: B,
        rpc: &'static Rpc,
    ) -> Result<(Call, Bytes), Status>
    where
        B: Body<Data = Bytes> + Unpin,
    {
        let limits = self.inner.limits;
        let arrived = Instant::now();
        let metadata = Metadata::read(headers);
        let asked = metadata.as_ref().ok().and_then(|said| said.timeout);
        let patience = asked.map_or(ARRIVAL_PATIENCE, |asked| asked.min(ARRIVAL_PATIENCE));
        let limit = limits.receive_bytes_max();
        let bytes = framing::read_message(headers, &mut body, limit, patience).await?;
        let metadata = metadata?;
        let left = asked.map(|asked| asked.saturating_sub(arrived.elapsed()));
        let begun = Instant::now();
        let deadline = Deadline::new(begun, left, limits.request_timeout);
        if let Err(status) = self.admit(rpc.learner, metadata) {
            if status::is_unserved(&status) {
                Box::pin(self.delay_refusal(Library::of(headers), rpc.path, &bytes, left)).await;
            }
            return Err(status);
        }
        Ok((
            Call {
                service: self,
                rpc,
                deadline,
                question: Arc::new(Question::new(rpc.path, begun, &bytes)),
                caller: Caller::Nobody,
                credentials: None,
                record: Record::default(),
                wants_own_format: false,
            },
            bytes,
        ))
    }
}

impl Call {
    /// Finishes a call that this member has failed.
    async fn relay_or_refuse(
        &self,
        mut failure: Status,
        headers: &HeaderMap,
        message: &Bytes,
    ) -> Result<Response<ReplyBody>, Status> {
        let (service, path) = (&self.service, self.rpc.path);
        if relay::is_due(&failure, path, headers) {
            match service.relay_unary(path, headers, message).await {
                Ok(answer) => return Ok(framing::reply(&answer)),
                Err(status) => failure = status,
            }
        }
        if status::is_unserved(&failure) {
            let asked = Metadata::read(headers).ok().and_then(|said| said.timeout);
            let left = self.time_left(asked);
            service
                .delay_refusal(Library::of(headers), path, message, left)
                .await;
        }
        Err(failure)
    }
}
