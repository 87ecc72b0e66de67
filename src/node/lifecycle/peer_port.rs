//! Serves connections on the peer port. When the member stops, it closes them and cancels their calls, whatever the
//! other end does. So a peer that keeps its connection open cannot keep a stopped member's resources alive.

use crate::Coalesced;
use futures_util::future::Either;
use futures_util::{FutureExt, TryFutureExt};
use http::header::{ALLOW, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_base::config::version_json;
use quorate_base::env::network::Handshake;
use quorate_base::env::tasks::{Executor, TaskSet};
use quorate_base::env::write_buffer::buffered;
use quorate_base::env::{Listener, Stream};
use quorate_base::memory::Budget;
use quorate_base::types::HexId;
use quorate_raft::{
    GREETING_TIMEOUT, LinkTimes, PeerConnection, PeerService, RELAYED_FOR, Reversed,
};
use serde::Serialize;
use std::future::{poll_fn, ready};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::server::Connected;

/// A stream's HTTP/2 window must hold the appends that are in flight during one round trip.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The caller sends each frame with its own system call, so the default of 16 KiB makes large entries expensive.
const FRAME_BYTES_MAX: u32 = 256 << 10;
/// Calling peers ping more often than this, and replace a dead connection themselves. The server's pings only serve to
/// free dead connections.
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// Pause after a failed accept, which most likely means that file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves peers until it is dropped, which also closes its connections.
pub(super) async fn serve(mut listener: Box<dyn Listener>, service: PeerService, budget: Budget) {
    let mut connections = TaskSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(stream) => {
                    let stream = stream.counted(Arc::default());
                    connections.spawn(serve_connection(stream, service.clone(), budget));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept peer connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Serves reversed connections, which this member dials so that a peer can call it without dialing.
///
/// Each is treated as if a listener had accepted it. `handshakes` has each listener's TLS handshake, or `None` for a
/// plain listener.
pub(super) async fn serve_reversed(
    mut opened: mpsc::Receiver<Reversed>,
    handshakes: Vec<Option<Handshake>>,
    service: PeerService,
    budget: Budget,
) {
    let mut connections = TaskSet::new();
    while let Some(Reversed { stream, is_secure }) = opened.recv().await {
        while connections.try_join_next().is_some() {}
        let suitable = handshakes.iter().find(|it| it.is_some() == is_secure);
        let handshake = suitable.or(handshakes.first()).cloned().flatten();
        let service = service.clone();
        connections.spawn(async move {
            let stream = match handshake {
                Some(handshake) => handshake(stream).await,
                None => Some(stream),
            };
            if let Some(stream) = stream {
                serve_connection(stream.counted(Arc::default()), service, budget).await;
            }
        });
    }
}

async fn serve_connection(stream: Stream, service: PeerService, budget: Budget) {
    let peer = stream.peer().to_owned();
    let stream = match timeout(GREETING_TIMEOUT, PeerConnection::identify(stream)).await {
        Ok(Ok(PeerConnection::Calls(stream))) => stream,
        Ok(Ok(PeerConnection::Http1(stream))) => return serve_http1(stream, service).await,
        Ok(Ok(PeerConnection::SnapshotFiles(ticket, stream))) => {
            return service.receive_files(ticket, stream);
        }
        Ok(Ok(PeerConnection::Reversed(ticket, stream))) => {
            return service.receive_reversed(ticket, stream);
        }
        Ok(Err(_)) | Err(_) => {
            tracing::debug!(peer, "peer connected but sent nothing");
            return;
        }
    };
    let host = peer.parse().ok().map(|it: SocketAddr| it.ip());
    let traffic = stream.connect_info();
    let server = service.clone().into_server();
    let service = service_fn(move |mut request: Request<_>| {
        // Serve non-gRPC requests here too, because curl negotiates HTTP/2 over TLS.
        if request.method() != Method::POST {
            return Either::Left(ready(Ok(page(&request, &service).map(Coalesced::new))));
        }
        // The service uses this to identify the request's connection.
        request.extensions_mut().insert(traffic.clone());
        if let Some(host) = host.filter(|_| request.uri().path().ends_with("/Pulse")) {
            request.extensions_mut().insert(host);
        }
        let response = match request.headers().contains_key(RELAYED_FOR) {
            false => server.clone().call(request),
            true => Box::pin(service.clone().answer_relayed(request).map(Ok)),
        };
        // Join small chunks, because a member's relayed streams share one connection with its large lists.
        Either::Right(response.map_ok(|it| it.map(Coalesced::new)))
    });
    let mut builder = http2::Builder::new(Executor);
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(None)
        // A peer can cancel many calls at once. By default, 20 such resets would close the connection.
        .max_pending_accept_reset_streams(65_536)
        // By default, the connection closes after 1,024 frames for streams that had already ended.
        .max_local_error_reset_streams(None)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(LinkTimes::PING_TIMEOUT)
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(budget.connection_window());
    let (stream, buffer) = buffered(stream);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    if let Err(error) = poll_fn(|context| buffer.turn(connection.as_mut(), context)).await {
        tracing::debug!(peer, %error, "peer connection closed");
    }
}

async fn serve_http1(stream: Stream, service: PeerService) {
    let pages = service_fn(move |request: Request<_>| {
        // A member that is taking over from etcd requests these paths. If it got a 404, it would try `/version` next,
        // get a response and wrongly report that etcd still runs here. So close the connection instead.
        ready(match request.uri().path().starts_with("/quorate/") {
            true => Err("this member is not taking over from etcd"),
            false => Ok(page(&request, &service)),
        })
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(GREETING_TIMEOUT)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), pages);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "HTTP request on the peer port failed");
    }
}

/// etcd's `/version` and `/members`, which operators use to check that a peer is reachable.
fn page<B>(request: &Request<B>, service: &PeerService) -> Response<Body> {
    let json = Response::builder().header(CONTENT_TYPE, "application/json");
    let error = |status: StatusCode| Response::builder().status(status);
    let (head, body) = match (request.uri().path(), service.cluster()) {
        ("/version" | "/members", _) if request.method() != Method::GET => (
            error(StatusCode::METHOD_NOT_ALLOWED).header(ALLOW, "GET"),
            "Method Not Allowed\n".to_owned(),
        ),
        ("/version", _) => (json, version_json()),
        ("/members", Some((cluster, members))) => {
            let listed = Vec::from_iter(members.into_iter().map(|member| ListedMember {
                id: member.id,
                peer_urls: member.peer_urls,
                is_learner: member.is_learner,
                name: member.name,
                client_urls: member.client_urls,
            }));
            let body = serde_json::to_string(&listed).expect("strings and numbers serialize");
            (
                json.header("x-etcd-cluster-id", HexId(cluster).to_string()),
                body + "\n",
            )
        }
        ("/members", None) => (
            error(StatusCode::SERVICE_UNAVAILABLE),
            "this member is starting\n".to_owned(),
        ),
        _ => (
            error(StatusCode::NOT_FOUND),
            "404 page not found\n".to_owned(),
        ),
    };
    head.body(Body::new(body)).expect("the headers are ASCII")
}

#[derive(Serialize)]
struct ListedMember {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}
