//! Builds complete and streamed HTTP responses, in the style of Go's `net/http`.

use crate::api::HttpBody;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::header::{ALLOW, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::{Empty, Full, StreamBody};

pub const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub(super) const JSON_UTF8: HeaderValue =
    HeaderValue::from_static("application/json; charset=utf-8");

/// A response with a complete body.
pub fn whole(
    status: StatusCode,
    content_type: HeaderValue,
    body: impl Into<Bytes>,
) -> Response<HttpBody> {
    let mut response = Response::new(Box::pin(Full::new(body.into())) as HttpBody);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

pub(super) fn empty() -> Response<HttpBody> {
    Response::new(Box::pin(Empty::new()))
}

/// A text response that browsers must not interpret as another content type.
pub(super) fn plain_text(status: StatusCode, text: String) -> Response<HttpBody> {
    let mut response = whole(status, TEXT, text);
    let no_guessing = HeaderValue::from_static("nosniff");
    response
        .headers_mut()
        .insert(X_CONTENT_TYPE_OPTIONS, no_guessing);
    response
}

/// Like Go's `http.Error`: always appends a newline, even if the text already ends with one.
pub(super) fn error(status: StatusCode, text: &str) -> Response<HttpBody> {
    plain_text(status, format!("{text}\n"))
}

pub(super) fn not_found() -> Response<HttpBody> {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

/// Refuses a method other than GET.
pub(super) fn only_get(method: &Method) -> Result<(), Box<Response<HttpBody>>> {
    if method == Method::GET {
        return Ok(());
    }
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static("GET"));
    Err(Box::new(response))
}

/// A response whose body is produced as the client reads it.
pub(super) fn streamed(
    content_type: HeaderValue,
    pieces: impl Stream<Item = Bytes> + Send + 'static,
) -> Response<HttpBody> {
    let mut response = Response::new(body_of(pieces));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, content_type);
    // By default nginx holds a stream back until its buffer is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

pub(super) fn body_of(pieces: impl Stream<Item = Bytes> + Send + 'static) -> HttpBody {
    let frames = pieces.fuse().map(|piece| Ok(Frame::data(piece)));
    Box::pin(StreamBody::new(frames))
}
