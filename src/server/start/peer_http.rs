//! HTTP/1.1 between members that have no ID yet, and so can't use the peer protocol. An automatic restore and a takeover from
//! etcd each have their own paths.

use super::Start;
use super::fetch::{Fetched, fetch};
use bytes::Bytes;
use futures_util::future::join_all;
use http::header::{CONNECTION, HOST};
use http::{Request, Response, StatusCode, Uri};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_base::env::tasks::TaskSet;
use quorate_base::env::{Listener, Stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The timeout for connecting, for a response, and for each piece of a body.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const CONNECTIONS_MAX: usize = 64;
/// The buffer size of a connection. It limits a request's head, and how much is buffered in addition to one piece of a body.
const BUFFER_BYTES: usize = 8192;
const JSON_BYTES_MAX: usize = 4 << 20;

pub(super) type Reply = Response<UnsyncBoxBody<Bytes, io::Error>>;

pub(super) trait Pages: Send + Sync + 'static {
    /// Returns `None` for an unknown path. An error only closes the connection, because the other member will retry.
    fn page(&self, uri: &Uri) -> impl Future<Output = io::Result<Option<Reply>>> + Send;
}

/// Serves no pages, for a member that is only waiting. Other members then get an error at once, instead of a timeout.
pub(super) struct NoPages;

impl Pages for NoPages {
    fn page(&self, _: &Uri) -> impl Future<Output = io::Result<Option<Reply>>> + Send {
        std::future::ready(Ok(None))
    }
}

pub(super) fn json(value: &impl Serialize) -> io::Result<Reply> {
    let body = Full::from(serde_json::to_vec(value)?);
    Ok(Response::new(body.map_err(io::Error::other).boxed_unsync()))
}

/// Serves the other members until this future is dropped.
pub(super) async fn serve(
    listeners: &mut [Box<dyn Listener>],
    pages: Arc<impl Pages>,
) -> Infallible {
    let mut accepting = Vec::new();
    for listener in listeners {
        accepting.push(accept(listener.as_mut(), pages.clone()));
    }
    join_all(accepting).await;
    pending().await
}

async fn accept(listener: &mut dyn Listener, pages: Arc<impl Pages>) {
    let mut connections = TaskSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(stream) if connections.len() < CONNECTIONS_MAX => {
                    connections.spawn(serve_connection(stream, pages.clone()));
                }
                Ok(_) => {}
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn serve_connection(stream: Stream, pages: Arc<impl Pages>) {
    let progress = Arc::new(Notify::new());
    let service = service_fn(|request: Request<_>| {
        let (pages, progress) = (pages.clone(), progress.clone());
        async move {
            let reply = pages
                .page(request.uri())
                .await?
                .unwrap_or_else(|| empty(StatusCode::NOT_FOUND));
            let sent = move |_: &Frame<Bytes>| progress.notify_one();
            io::Result::Ok(reply.map(|body| body.inspect_frame(sent)))
        }
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .auto_date_header(false)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    // Gives up on a client that stops reading.
    let stalled = async { while timeout(TIMEOUT, progress.notified()).await.is_ok() {} };
    tokio::select! {
        _ = connection => {}
        () = stalled => {}
    }
}

pub(super) fn empty(status: StatusCode) -> Reply {
    let mut reply = Reply::default();
    *reply.status_mut() = status;
    reply
}

/// Asks the first of a member's addresses that responds. The error is for an operator.
pub(super) async fn get(
    start: &Start<'_>,
    peer_urls: &[String],
    path: &str,
) -> Result<Fetched, String> {
    let mut why = "it has no address".to_owned();
    for address in &start.addresses(peer_urls) {
        match timeout(TIMEOUT, get_from(start, address, path)).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => why = error.to_string(),
            Err(_) => "no response".clone_into(&mut why),
        }
    }
    Err(why)
}

async fn get_from(start: &Start<'_>, address: &str, path: &str) -> anyhow::Result<Fetched> {
    let stream = start.peer_env.network.connect(address).await?;
    let request = Request::get(path)
        .header(HOST, "quorate")
        .header(CONNECTION, "close");
    Ok(fetch(stream, request.body(Empty::new())?).await?)
}

pub(super) async fn read_json<T: DeserializeOwned>(mut answer: Fetched) -> anyhow::Result<T> {
    let json = timeout(TIMEOUT, answer.bytes(JSON_BYTES_MAX)).await??;
    Ok(serde_json::from_slice(&json)?)
}
