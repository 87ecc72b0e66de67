//! Calls a gRPC service in-process, as if the call had arrived over HTTP/2. The service's own validation, permissions,
//! deadlines and audit logging therefore apply.

use super::watch_parts::Splitter;
use crate::api::{EtcdService, FromGateway, HttpBody, ListedPairs, framed};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Extensions, Method, Request, StatusCode, Uri, Version};
use http_body_util::{BodyExt, Full};
use prost::Message;
use quorate_base::types::HAS_ALTERNATIVES;
use quorate_proto::etcdserverpb::RangeResponse;
use std::any::Any;
use tonic::codec::Codec;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;

pub(super) const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// Headers with this prefix are passed on as gRPC metadata.
const METADATA: &str = "grpc-metadata-";

/// Calls `path`. Returns the first response, if there is one, the stream of the remaining ones, and the extensions
/// that [`FromGateway`] describes.
pub(super) async fn call<A: Message + Default + 'static>(
    service: EtcdService,
    path: &'static str,
    metadata: HeaderMap,
    question: HttpBody,
    mut splitter: Option<Splitter>,
) -> Result<(Option<A>, Streaming<A>, Extensions), Status> {
    let mut call = Request::new(question);
    *call.method_mut() = Method::POST;
    *call.version_mut() = Version::HTTP_2;
    *call.uri_mut() = Uri::from_static(path);
    *call.headers_mut() = metadata;
    call.extensions_mut().insert(FromGateway);
    let mut answered = service.answer(call).await;
    let extensions = std::mem::take(answered.extensions_mut());
    let refused = Status::from_header_map(answered.headers());
    if let Some(status) = refused.filter(|status| status.code() != Code::Ok) {
        return Err(status);
    }
    let (decoder, body) = (
        ProstCodec::<(), A>::default().decoder(),
        answered
            .into_body()
            .map_frame(move |frame| match &mut splitter {
                Some(splitter) => frame.map_data(|data| splitter.feed(&data)),
                None => frame,
            }),
    );
    let mut messages =
        Streaming::new_response(decoder, body, StatusCode::OK, None, Some(usize::MAX));
    Ok((messages.message().await?, messages, extensions))
}

/// Sends one request on behalf of the client that sent these headers. Returns the first response and the stream of the
/// remaining ones.
pub(in crate::http) async fn ask<A: Message + Default + 'static>(
    service: EtcdService,
    path: &'static str,
    asked: &HeaderMap,
    question: &impl Message,
) -> Result<(A, Streaming<A>), Status> {
    let question = Box::pin(Full::new(framed(question)?));
    let mut metadata = metadata(asked)?;
    // Make a member that can't serve the call reject it at once, because the web page should show the error instead of
    // waiting.
    metadata.insert(HAS_ALTERNATIVES, HeaderValue::from_static("true"));
    let (first, rest, mut extensions) = call::<A>(service, path, metadata, question, None).await?;
    let mut first = first.ok_or_else(no_response)?;
    if let Some(ListedPairs(pairs)) = extensions.remove() {
        let range = (&mut first as &mut dyn Any).downcast_mut::<RangeResponse>();
        range.ok_or_else(no_response)?.kvs = pairs;
    }
    Ok((first, rest))
}

pub(super) fn no_response() -> Status {
    Status::internal("quorate: the call returned no response")
}

/// Extracts the call's metadata from HTTP headers: the token, the timeout, and the headers prefixed as metadata.
pub(super) fn metadata(headers: &HeaderMap) -> Result<HeaderMap, Status> {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let named = name.as_str().strip_prefix(METADATA);
        if let Some(name) = named.and_then(|name| HeaderName::try_from(name).ok()) {
            metadata.append(name, value.clone());
        }
    }
    if let Some(token) = headers.get(AUTHORIZATION) {
        metadata.insert(AUTHORIZATION, token.clone());
    }
    if let Some(asked) = headers.get(GRPC_TIMEOUT) {
        if !is_timeout(asked.as_bytes()) {
            let asked = String::from_utf8_lossy(asked.as_bytes());
            let text = format!("invalid grpc-timeout: {asked}");
            return Err(Status::invalid_argument(text));
        }
        metadata.insert(GRPC_TIMEOUT, asked.clone());
    }
    metadata.insert(CONTENT_TYPE, GRPC);
    Ok(metadata)
}

fn is_timeout(text: &[u8]) -> bool {
    let Some((unit, digits)) = text.split_last() else {
        return false;
    };
    b"HMSmun".contains(unit)
        && (1..=8).contains(&digits.len())
        && digits.iter().all(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_related_http_headers_become_call_metadata() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-metadata-hasleader", HeaderValue::from_static("true"));
        headers.insert(AUTHORIZATION, HeaderValue::from_static("token"));
        headers.insert(GRPC_TIMEOUT, HeaderValue::from_static("5S"));
        headers.insert("accept", HeaderValue::from_static("*/*"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let call = metadata(&headers).unwrap();
        assert_eq!(call["hasleader"], "true");
        assert_eq!(call["authorization"], "token");
        assert_eq!(call["grpc-timeout"], "5S");
        assert_eq!(call["content-type"], "application/grpc");
        assert_eq!(call.len(), 4);
        headers.insert(GRPC_TIMEOUT, HeaderValue::from_static("x"));
        let status = metadata(&headers).unwrap_err();
        assert_eq!(status.message(), "invalid grpc-timeout: x");
    }
}
