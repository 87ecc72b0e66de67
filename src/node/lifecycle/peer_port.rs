//! The peer port's connections. They belong to the member: when it stops they are cut, and the calls
//! on them given up, whatever the other end does. So nothing of a member that has stopped is held
//! by a peer that keeps its connection.

use crate::config::version_json;
use crate::env::write_buffer::buffered;
use crate::env::{Listener, Stream};
use crate::raft::{LinkTimes, PeerConnection, PeerService, RELAYED_FOR};
use crate::types::HexId;
use futures_util::FutureExt;
use futures_util::future::Either;
use http::header::{ALLOW, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use serde::Serialize;
use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::server::Connected;

/// HTTP/2 windows: the appends in flight of one round trip.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// After a failed accept, most likely for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves peers until it is dropped, and its connections with it.
pub(super) async fn serve(mut listener: Box<dyn Listener>, service: PeerService, times: LinkTimes) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(stream) => {
                    let stream = stream.counted(Arc::default());
                    connections.spawn(serve_connection(stream, service.clone(), times));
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

async fn serve_connection(stream: Stream, service: PeerService, times: LinkTimes) {
    let peer = stream.peer().to_owned();
    let stream = match timeout(times.connect_timeout, PeerConnection::identify(stream)).await {
        Ok(Ok(PeerConnection::Calls(stream))) => stream,
        Ok(Ok(PeerConnection::Http1(stream))) => return serve_http1(stream, service, times).await,
        Ok(Ok(PeerConnection::SnapshotFiles(ticket, stream))) => {
            return service.receive_files(ticket, stream);
        }
        Ok(Err(_)) | Err(_) => {
            tracing::debug!(peer, "peer connected but sent nothing");
            return;
        }
    };
    let traffic = stream.connect_info();
    let server = service.clone().into_server();
    let service = service_fn(move |mut request: Request<_>| {
        // Over TLS, curl negotiates HTTP/2.
        if request.method() != Method::POST {
            return Either::Left(ready(Ok(page(&request, &service))));
        }
        // Where the service finds whose connection it is.
        request.extensions_mut().insert(traffic.clone());
        Either::Right(match request.headers().contains_key(RELAYED_FOR) {
            true => Box::pin(service.clone().answer_relayed(request).map(Ok)),
            false => server.clone().call(request),
        })
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(None)
        // The leaders of the first release let go of questions that enough others have answered. By default 20 would
        // end the connection.
        .max_pending_accept_reset_streams(65_536)
        .keep_alive_interval(times.keep_alive_interval)
        .keep_alive_timeout(times.keep_alive_timeout)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let (stream, buffer) = buffered(stream);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    if let Err(error) = poll_fn(|context| buffer.turn(connection.as_mut(), context)).await {
        tracing::debug!(peer, %error, "peer connection closed");
    }
}

async fn serve_http1(stream: Stream, service: PeerService, times: LinkTimes) {
    let pages = service_fn(move |request: Request<_>| {
        // A member that is taking over from etcd asks for these paths. After a 404 it would find `/version` and report
        // that etcd still runs here, so we hang up instead.
        ready(match request.uri().path().starts_with("/quorate/") {
            true => Err("this member is not taking over from etcd"),
            false => Ok(page(&request, &service)),
        })
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(times.connect_timeout)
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
