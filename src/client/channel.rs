//! An HTTP/2 connection for tonic's generated clients. tonic's own channel would send each call through one more task, and
//! reconnect by itself.

use super::admission::{Admission, Observed, Verdict};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{Builder, Connection, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

/// This user agent tells members that the client retries a rejected call, so they needn't keep the call waiting.
pub const USER_AGENT: &str = "quorate-client";
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(6);
/// The largest window that HTTP/2 allows, so that unread streams don't block the other calls.
///
/// A smaller window would also make h2 close the connection sooner. It does that once the unread messages, counted as
/// 256 bytes each, add up to half of the window.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

const GRPC_STATUS: &str = "grpc-status";

/// Why a call got no status from a member. tonic makes this the source of the status that it returns.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransportError {
    /// Has the same message as tonic's error, which the CLI commands explain to the user.
    #[error("transport error")]
    Http(#[source] hyper::Error),
    #[error("{0}")]
    TlsRejected(String),
    /// tonic would make up a status without a source for this case, which would look like the member's.
    #[error("transport error")]
    NoStatus(#[source] Status),
}

impl TransportError {
    fn of(status: &Status) -> Option<&Self> {
        status.source()?.downcast_ref()
    }
}

/// Whether the call failed before a member accepted it, so that even a write can be repeated.
pub(super) fn was_never_sent(status: &Status) -> bool {
    match TransportError::of(status) {
        Some(TransportError::Http(error)) => error.is_canceled() || is_refused_stream(status),
        Some(TransportError::TlsRejected(_)) => true,
        Some(TransportError::NoStatus(_)) | None => false,
    }
}

/// Whether the server sent HTTP/2's `REFUSED_STREAM`. It does that if calls exceed its limit of concurrent streams before
/// the client has learned that limit. tonic reports only this error and a timeout as `Unavailable`.
pub(super) fn is_refused_stream(status: &Status) -> bool {
    status.code() == Code::Unavailable
        && matches!(TransportError::of(status), Some(TransportError::Http(it)) if !it.is_timeout())
}

type Driver = Mutex<Connection<TokioIo<Observed>, Body, TokioExecutor>>;

/// The connection closes when the last clone is dropped, and its calls have ended.
#[derive(Clone)]
pub(super) struct Channel {
    sender: SendRequest<Body>,
    authority: Authority,
    driver: Weak<Driver>,
    pub(super) admission: Admission,
}

impl Channel {
    pub(super) async fn over(stream: Observed, authority: Authority) -> hyper::Result<Self> {
        let admission = stream.observer.admission.clone();
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // Without this setting, h2 closes the connection after 1,024 responses to calls that were already canceled.
            .max_local_error_reset_streams(None)
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .handshake(TokioIo::new(stream))
            .await?;
        let connection = Arc::new(Mutex::new(connection));
        let driver = Arc::downgrade(&connection);
        // The task's result is ignored, because a connection error also fails the calls on that connection.
        tokio::spawn(poll_fn(move |context| {
            Pin::new(&mut *connection.lock()).poll(context)
        }));
        Ok(Self {
            sender,
            authority,
            driver,
            admission,
        })
    }

    /// How many calls and streams the server allows at once.
    pub(super) fn streams_max(&self) -> usize {
        let driver = self.driver.upgrade();
        driver.map_or(0, |it| it.lock().current_max_send_streams())
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Answer>;
    type Error = TransportError;
    type Future = BoxFuture<'static, Result<Self::Response, TransportError>>;

    /// Always ready. If the connection is closed, the call itself fails, with an error that says it was never sent.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let mut uri = std::mem::take(request.uri_mut()).into_parts();
        (uri.scheme, uri.authority) = (Some(Scheme::HTTP), Some(self.authority.clone()));
        // This can't fail: the scheme and authority were just set, and every call has a path.
        *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();
        let agent = HeaderValue::from_static(USER_AGENT);
        request.headers_mut().insert(header::USER_AGENT, agent);
        let (sent, admission) = (self.sender.send_request(request), self.admission.clone());
        Box::pin(async move {
            let response = sent.await.map_err(|error| match admission.verdict() {
                Some(Verdict::Rejected(why)) => TransportError::TlsRejected(why.clone()),
                _ => TransportError::Http(error),
            })?;
            let (code, has_status) = (
                response.status(),
                response.headers().contains_key(GRPC_STATUS),
            );
            if !has_status && (code.is_server_error() || code == StatusCode::TOO_MANY_REQUESTS) {
                let text = format!("a proxy returned the HTTP status {code}");
                return Err(TransportError::NoStatus(Status::unavailable(text)));
            }
            admission.record(Verdict::Admitted);
            // Any other HTTP error is a rejection, which tonic passes on to the caller.
            let needs_status = !has_status && code == StatusCode::OK;
            Ok(response.map(|body| Answer { body, needs_status }))
        })
    }
}

/// A response's body, which fails if it ends without a gRPC status. etcd ends its streams like that when it stops with
/// TLS, and so do some proxies.
pub(super) struct Answer {
    body: Incoming,
    needs_status: bool,
}

impl hyper::body::Body for Answer {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context)).transpose()?;
        if frame.as_ref().is_none_or(Frame::is_trailers) && std::mem::take(&mut self.needs_status) {
            let trailers = frame.as_ref().and_then(Frame::trailers_ref);
            if !trailers.is_some_and(|it| it.contains_key(GRPC_STATUS)) {
                let lost = Status::unavailable("the response was cut short");
                return Poll::Ready(Some(Err(TransportError::NoStatus(lost).into())));
            }
        }
        Poll::Ready(frame.map(Ok))
    }
}
