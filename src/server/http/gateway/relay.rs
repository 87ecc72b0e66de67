//! Turns an HTTP request into a gRPC call, and the call's result into an HTTP response.

use super::super::response;
use super::methods::{Method, Methods};
use super::objects::Objects;
use super::refusal;
use super::{call, list, watch_parts};
use crate::api::RequestBody;
use crate::api::{
    Encoded, EtcdService, Evictable, HttpBody, HttpClient, Kind, ListedPairs, Upload,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::header::{CONTENT_LENGTH, HeaderName};
use http::{Method as Verb, Request, Response, StatusCode};
use http_body::Body;
use http_body_util::{BodyExt, Empty, Full};
use quorate_base::memory::SMALL_BYTES;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// How much of an oversized body is discarded, as a multiple of the limit.
const DISCARDED_FACTOR: usize = 4;
const DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// A JSON request can be this many times the message size limit, to allow for base64 and field names.
const JSON_PER_MESSAGE: usize = 2;
/// A watch response is encoded in parts, unless this many responses of its size would fit in memory.
const WHOLE_WATCH_RESPONSES: usize = 16;
/// How long the body of a unary call may take to arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The header in which the gateway reports the content type of the underlying gRPC response.
const INNER_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

/// The JSON gateway. Cheap to clone.
#[derive(Clone)]
pub(in crate::http) struct Gateway {
    service: EtcdService,
    methods: Arc<Methods>,
    json_bytes_max: usize,
}

impl Gateway {
    pub(in crate::http) fn new(service: EtcdService) -> anyhow::Result<Self> {
        let json_bytes_max = service.message_bytes_max().saturating_mul(JSON_PER_MESSAGE);
        Ok(Self {
            service,
            methods: Arc::new(Methods::new()?),
            json_bytes_max,
        })
    }

    /// Answers a request to `/v3/...`.
    pub(in crate::http) async fn answer(
        &self,
        path: &str,
        request: Request<RequestBody>,
        is_own_page: bool,
    ) -> Response<HttpBody> {
        let Some(method) = self.methods.get(path) else {
            return refusal::refuse(&Status::not_found("Not Found"));
        };
        let client = request.extensions().get::<HttpClient>();
        let client = client.cloned().unwrap_or_default();
        // The member's own page is exempt, because a browser can't omit its certificate. The page logs in with a
        // password, and never relies on the certificate's name.
        if client.common_name.is_some() && !is_own_page && self.service.is_auth_enabled() {
            // The text is etcd's. See `HttpClient::common_name` for why certificates can't authenticate here.
            return response::error(
                StatusCode::BAD_REQUEST,
                "CommonName of client sending a request against gateway will be ignored and not used as expected",
            );
        }
        if request.method() != Verb::POST {
            return refusal::refuse(&Status::unimplemented("Method Not Allowed"));
        }
        match self.call(method, client, request).await {
            Ok(response) => response,
            Err(status) => refusal::refuse(&status),
        }
    }

    async fn call(
        &self,
        method: &Method,
        client: HttpClient,
        request: Request<RequestBody>,
    ) -> Result<Response<HttpBody>, Status> {
        let (head, body) = request.into_parts();
        let metadata = call::metadata(&head.headers)?;
        let mut upload = self.service.upload();
        let question = if method.rpc.kind == Kind::BidiStream {
            request_stream(method.clone(), body, self.json_bytes_max).await?
        } else {
            let json = timeout(
                ARRIVAL_TIMEOUT,
                read_counted(body, self.json_bytes_max, &mut upload),
            )
            .await;
            let json = json.map_err(|_| {
                Status::deadline_exceeded("quorate: the request did not arrive in time")
            })??;
            let frame = method.question(&json).map_err(Status::invalid_argument)?;
            Box::pin(Full::new(frame))
        };
        let service = self.service.for_client(client.address.clone(), None);
        let bytes_max = service
            .response_bytes_max()
            .filter(|_| method.rpc.names().1 == "Watch");
        let splitter = bytes_max.map(|it| watch_parts::Splitter::new(it / WHOLE_WATCH_RESPONSES));
        let (first, messages, mut extensions) =
            call::call(service, method.rpc.path, metadata, question, splitter).await?;
        let mut response = if matches!(method.rpc.kind, Kind::ServerStream | Kind::BidiStream) {
            response::streamed(response::JSON, lines(method.clone(), first, messages))
        } else {
            let Encoded(message) = first.ok_or_else(call::no_response)?;
            let mut json = Vec::with_capacity(2 * message.len());
            written(method, message, &mut json)?;
            let (length, mut whole) = match extensions.remove() {
                Some(ListedPairs(pairs)) => {
                    let (length, pieces) = list::pieces(json, pairs);
                    (
                        length,
                        response::streamed(response::JSON, stream::iter(pieces)),
                    )
                }
                None => (
                    json.len(),
                    response::whole(StatusCode::OK, response::JSON, json),
                ),
            };
            // With `Content-Length`, the client notices if an eviction cuts the response short.
            whole.headers_mut().insert(CONTENT_LENGTH, length.into());
            whole.map(|body| match extensions.remove() {
                Some(it) => Box::pin(Evictable::new(body, it, Some(client.address))),
                None => body,
            })
        };
        response
            .headers_mut()
            .insert(INNER_CONTENT_TYPE, call::GRPC);
        Ok(response)
    }
}

fn written(method: &Method, message: Bytes, out: &mut Vec<u8>) -> Result<(), Status> {
    method.answer(message, out).map_err(|error| {
        tracing::error!(path = method.rpc.path, %error, "cannot decode response message");
        Status::internal("quorate: cannot decode the response message")
    })
}

/// Reads a whole body, up to `bytes_max`. The data is copied into one buffer, because holding on to many tiny frames
/// would use far more memory than their payload.
pub async fn read(body: RequestBody, bytes_max: usize) -> Result<Vec<u8>, Status> {
    read_counted(body, bytes_max, &mut Upload::default()).await
}

async fn read_counted(
    mut body: RequestBody,
    bytes_max: usize,
    upload: &mut Upload,
) -> Result<Vec<u8>, Status> {
    let announced = body
        .size_hint()
        .exact()
        .and_then(|it| usize::try_from(it).ok());
    let expected = announced.unwrap_or(bytes_max).min(bytes_max);
    let mut whole = Vec::new();
    while let Some(frame) = upload.receive(body.frame()).await? {
        let frame = frame.map_err(|_| Status::cancelled("the client disconnected"))?;
        if let Ok(data) = frame.into_data() {
            if whole.len() + data.len() > bytes_max {
                discard(body, DISCARDED_FACTOR * bytes_max).await;
                return Err(Status::resource_exhausted(format!(
                    "quorate: the request is larger than {bytes_max} bytes"
                )));
            }
            if whole.len() + data.len() > SMALL_BYTES
                && let Err(refusal) = upload.admit(expected).await
            {
                discard(body, bytes_max).await;
                return Err(refusal);
            }
            whole.extend_from_slice(&data);
        }
    }
    Ok(whole)
}

/// Reads the rest of a refused body, within limits. Most clients send all of it before they read the response, and
/// closing the connection earlier would give them a broken pipe instead of the reason.
async fn discard(mut body: RequestBody, mut bytes_left: usize) {
    while let Ok(Some(Ok(frame))) = timeout(DISCARD_IDLE_TIMEOUT, body.frame()).await {
        match bytes_left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) {
            Some(left) => bytes_left = left,
            None => return,
        }
    }
}

/// A stream of requests, translated as they arrive.
struct Requests {
    method: Method,
    body: RequestBody,
    objects: Objects,
}

impl Requests {
    /// The next request as a frame, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        loop {
            if let Some(object) = self.objects.next().map_err(|error| error.to_string())? {
                return self.method.question(&object).map(Some);
            }
            let Some(frame) = self.body.frame().await else {
                return Ok(None);
            };
            if let Some(data) = frame.map_err(|error| error.to_string())?.data_ref() {
                self.objects.feed(data);
            }
        }
    }
}

/// The body of a streaming call. Waits for the first request, so that invalid JSON gets an HTTP error.
async fn request_stream(
    method: Method,
    body: RequestBody,
    bytes_max: usize,
) -> Result<HttpBody, Status> {
    let mut requests = Requests {
        method,
        body,
        objects: Objects::new(bytes_max),
    };
    let Some(first) = requests.next().await.map_err(Status::invalid_argument)? else {
        return Ok(Box::pin(Empty::new()));
    };
    let rest = stream::unfold(requests, async |mut requests| {
        // As in etcd's gateway, an invalid request ends the request stream, but the response stream continues.
        let next = requests.next().await;
        let next = next.inspect_err(|error| tracing::debug!(error, "request stream ended"));
        Some((next.ok()??, requests))
    });
    Ok(response::body_of(stream::iter([first]).chain(rest)))
}

/// Streams one `{"result":{...}}` line per response, fetching responses as the client reads. An error becomes the last
/// line.
fn lines(
    method: Method,
    first: Option<Encoded>,
    rest: Streaming<Encoded>,
) -> impl Stream<Item = Bytes> {
    let messages = first.map(|first| stream::iter([Ok(first)]).chain(rest));
    let lines = stream::iter(messages).flatten().map(move |message| {
        watch_parts::line(message?.0, |message, out| written(&method, message, out))
    });
    stream::unfold(Some((lines, false)), async |state| {
        let (mut lines, is_inside_line) = state?;
        let line: Vec<u8> = match lines.next().await? {
            Ok(line) => line,
            Err(status) => {
                // Leave an unfinished line as invalid JSON, because half of a revision must not look complete.
                let mut last = Vec::from_iter(is_inside_line.then_some(b'\n'));
                last.extend(Bytes::from(refusal::last_line(&status)));
                return Some((last.into(), None));
            }
        };
        let is_inside_line = !line.ends_with(b"\n");
        Some((line.into(), Some((lines, is_inside_line))))
    })
}
