//! The proxy in front of a member, which forwards requests and injects faults.

use super::Chaos;
use super::dice::InjectedFault;
use crate::upstream::Upstream;
use bytes::Bytes;
use futures_util::stream;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, Empty, Full, StreamBody};
use prost::Message as _;
use quorate_base::env::network::BoxFuture;
use quorate_proto::etcdserverpb::LeaseGrantResponse;
use quorate_server::api::RequestBody;
use quorate_server::api::{HttpBody, HttpFallback};
use quorate_server::http::refuse;
use std::sync::Arc;
use tonic::{Code, Status};

/// Path suffixes (gRPC and JSON) of the requests that clients send periodically. They never get faults.
const BY_THE_CLOCK: [&str; 9] = [
    "/LeaseKeepAlive",
    "/v3/lease/keepalive",
    "/MemberList",
    "/v3/cluster/member/list",
    "/Status",
    "/v3/maintenance/status",
    "/Authenticate",
    "/v3/auth/authenticate",
    "/grpc.health.v1.Health/Check",
];
/// Path suffixes of streaming calls. A stream lasts as long as the client listens, so it has no final response that
/// could be replaced with a timeout.
const STREAMS: [&str; 8] = [
    "/Watch",
    "/v3/watch",
    "/Observe",
    "/v3/election/observe",
    "/Snapshot",
    "/v3/maintenance/snapshot",
    "/RangeStream",
    "/v3/kv/rangestream",
];
const GRANTS: [&str; 2] = ["/LeaseGrant", "/v3/lease/grant"];
/// etcd's error messages.
const TIMED_OUT: &str = "etcdserver: request timed out";
const TIMED_OUT_BY_LEADER: &str =
    "etcdserver: request timed out, possibly due to previous leader failure";
/// Size of a gRPC message's prefix: the compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// The proxy for one member. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ChaosProxy {
    pub(crate) chaos: Arc<Chaos>,
    pub(crate) member: Upstream,
}

impl HttpFallback for ChaosProxy {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
        let proxy = self.clone();
        Box::pin(async move { proxy.pass(request).await })
    }
}

impl ChaosProxy {
    async fn pass(&self, request: Request<RequestBody>) -> Response<HttpBody> {
        let path = request.uri().path().to_owned();
        let is_among = |list: &[&str]| list.iter().any(|end| path.ends_with(end));
        let is_grpc = is_grpc(request.headers());
        if request.method() != Method::POST || is_among(&BY_THE_CLOCK) {
            return self.passed(request, is_grpc).await;
        }
        let is_stream = is_among(&STREAMS);
        let (number, mut fault) = self.chaos.next();
        if let Some(drawn) = fault {
            let fits =
                !is_stream || matches!(drawn, InjectedFault::LostLease | InjectedFault::Compaction);
            fault = fault.filter(|_| fits);
            if fits && !self.chaos.befall(drawn).await {
                fault = None;
            }
        }
        let mut response = match fault {
            Some(InjectedFault::LeaderChange) => refusal(TIMED_OUT_BY_LEADER, is_grpc),
            _ => self.passed(request, is_grpc).await,
        };
        if !is_stream {
            let whole = Whole::of(response).await;
            if is_among(&GRANTS) {
                whole
                    .lease(is_grpc)
                    .into_iter()
                    .for_each(|id| self.chaos.note_lease(id));
            }
            let is_done = whole.is_done();
            response = whole.response();
            if fault == Some(InjectedFault::TimedOutAfterwards) {
                if !is_done {
                    return response;
                }
                response = refusal(TIMED_OUT, is_grpc);
            }
        }
        if let Some(fault) = fault {
            (self.chaos.report)(format!("request {number}, {path}: {fault}"));
        }
        response
    }

    async fn passed(&self, request: Request<RequestBody>, is_grpc: bool) -> Response<HttpBody> {
        let answered = self.member.pass(request).await;
        answered.unwrap_or_else(|why| refusal(&why, is_grpc))
    }
}

fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    content_type.is_some_and(|value| value.starts_with(b"application/grpc"))
}

/// The response of a member that is temporarily unavailable.
fn refusal(why: &str, is_grpc: bool) -> Response<HttpBody> {
    let status = Status::unavailable(why);
    match is_grpc {
        true => status
            .into_http::<Empty<Bytes>>()
            .map(|body| Box::pin(body) as HttpBody),
        false => refuse(&status),
    }
}

/// A response that has been read to its end.
struct Whole {
    head: http::response::Parts,
    data: Bytes,
    trailers: Option<HeaderMap>,
}

impl Whole {
    async fn of(response: Response<HttpBody>) -> Self {
        let (head, body) = response.into_parts();
        let Ok(body) = body.collect().await;
        Self {
            head,
            trailers: body.trailers().cloned(),
            data: body.to_bytes(),
        }
    }

    fn is_done(&self) -> bool {
        let mut headers = std::iter::once(&self.head.headers).chain(&self.trailers);
        let is_refused = |headers: &HeaderMap| {
            let status = Status::from_header_map(headers);
            status.is_some_and(|status| status.code() != Code::Ok)
        };
        self.head.status.is_success() && !headers.any(is_refused)
    }

    /// The lease ID, if this is a successful lease grant.
    fn lease(&self, is_grpc: bool) -> Option<i64> {
        if is_grpc {
            let answer = LeaseGrantResponse::decode(self.data.get(PREFIX_BYTES..)?).ok()?;
            return Some(answer.id).filter(|id| *id != 0);
        }
        let answer: serde_json::Value = serde_json::from_slice(&self.data).ok()?;
        answer.get("ID")?.as_str()?.parse().ok()
    }

    fn response(self) -> Response<HttpBody> {
        let Some(trailers) = self.trailers else {
            return Response::from_parts(self.head, Box::pin(Full::new(self.data)));
        };
        let frames = stream::iter([Frame::data(self.data), Frame::trailers(trailers)].map(Ok));
        Response::from_parts(self.head, Box::pin(StreamBody::new(frames)))
    }
}
