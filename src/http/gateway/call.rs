//! A call of a gRPC service in this process, as if it had come over HTTP/2: so its checks, rights, deadlines and its line
//! in the audit log are the service's own.

use super::messages::{Messages, framed};
use crate::api::{EtcdService, ReplyBody};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Uri, Version};
use http_body::{Body, Frame};
use prost::Message;
use std::convert::Infallible;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::{Code, Status};

pub(super) const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// A client's own metadata comes under names that begin so.
const METADATA: &str = "grpc-metadata-";

/// Calls `path`. Answers the first message, if there is one, and those behind it.
///
/// # Errors
/// The call was refused, or failed before its first message.
pub(super) async fn call<B>(
    service: EtcdService,
    path: &'static str,
    metadata: HeaderMap,
    question: B,
) -> Result<(Option<Bytes>, Messages<ReplyBody>), Status>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let mut call = Request::new(question);
    *call.method_mut() = Method::POST;
    *call.version_mut() = Version::HTTP_2;
    *call.uri_mut() = Uri::from_static(path);
    *call.headers_mut() = metadata;
    let answered = service.answer(call).await;
    let refused = Status::from_header_map(answered.headers());
    if let Some(status) = refused.filter(|status| status.code() != Code::Ok) {
        return Err(status);
    }
    let mut messages = Messages::of(answered.into_body());
    let first = poll_fn(|context| messages.poll_next(context)).await?;
    Ok((first, messages))
}

/// One question in the name of whoever sent these headers. Answers the first message, and those behind it.
///
/// # Errors
/// As of [`call`].
pub(in crate::http) async fn ask<A: Message + Default>(
    service: EtcdService,
    path: &'static str,
    asked: &HeaderMap,
    question: &impl Message,
) -> Result<(A, Answers<A>), Status> {
    let frame = framed(&question.encode_to_vec());
    let frame = frame.ok_or_else(|| Status::invalid_argument("the request is too large"))?;
    let (first, messages) = call(service, path, metadata(asked)?, One(Some(frame))).await?;
    let first = first.ok_or_else(|| Status::internal("quorate: the call returned no response"))?;
    let answers = Answers {
        messages,
        kind: PhantomData,
    };
    Ok((decoded(first)?, answers))
}

/// The further answers to a question.
pub(in crate::http) struct Answers<A> {
    messages: Messages<ReplyBody>,
    kind: PhantomData<fn() -> A>,
}

impl<A: Message + Default> Answers<A> {
    /// The next one, or none at the end.
    ///
    /// # Errors
    /// The call failed meanwhile.
    pub(in crate::http) async fn next(&mut self) -> Result<Option<A>, Status> {
        let next = poll_fn(|context| self.messages.poll_next(context)).await?;
        next.map(decoded).transpose()
    }
}

fn decoded<A: Message + Default>(message: Bytes) -> Result<A, Status> {
    A::decode(message).map_err(|error| {
        tracing::error!(%error, "cannot decode response message");
        Status::internal("quorate: cannot decode the response message")
    })
}

/// A body of one frame.
struct One(Option<Bytes>);

impl Body for One {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.take().map(|frame| Ok(Frame::data(frame))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

/// What of the headers belongs to the call: a token, a deadline, and what is named as metadata.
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
    fn a_token_a_deadline_and_named_metadata_go_with_the_call() {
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
