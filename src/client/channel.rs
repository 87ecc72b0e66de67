//! An HTTP/2 connection for tonic's generated clients. tonic's own channel would send each call through one more task, and
//! reconnect by itself.

use futures_util::future::{BoxFuture, TryFutureExt};
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Request, Response, Uri, header};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_base::env::Stream;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::body::Body;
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

/// Has the same message as tonic's error, which the CLI commands explain to the user.
#[derive(Debug, thiserror::Error)]
#[error("transport error")]
pub(super) struct TransportError(#[source] hyper::Error);

/// The connection closes when the last clone is dropped, and its calls have ended.
#[derive(Clone)]
pub(super) struct Channel {
    sender: SendRequest<Body>,
    authority: Authority,
}

impl Channel {
    pub(super) async fn over(stream: Stream, authority: Authority) -> hyper::Result<Self> {
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // Without this setting, h2 closes the connection after 1,024 responses to calls that were already canceled.
            .max_local_error_reset_streams(None)
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .handshake(TokioIo::new(stream))
            .await?;
        // The task's result is ignored, because a connection error also fails the calls on that connection.
        tokio::spawn(connection);
        Ok(Self { sender, authority })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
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
        Box::pin(self.sender.send_request(request).map_err(TransportError))
    }
}
