//! The peer port. It opens before the member knows how it will start, and closes when consensus ends, so that the other
//! members notice at once.
//!
//! In every phase, a `GET` below `/quorate/` returns the member's [`Answer`]. That needs no member ID, and an etcd that
//! still runs on the port responds to HTTP/1.1 too. All other connections go to the [`PeerService`], while there is one.
//! They close with it, whatever the other end does, so a peer cannot keep a stopped member's resources alive.

use crate::Coalesced;
use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, join_all, select};
use futures_util::{FutureExt, TryFutureExt};
use http::header::{ALLOW, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::BodyExt;
use hyper::body::Frame;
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
use quorate_directory::start::Answer;
use quorate_raft::{
    GREETING_TIMEOUT, LinkTimes, PeerConnection, PeerService, RELAYED_FOR, Reversed,
};
use serde::Serialize;
use std::future::{poll_fn, ready};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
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
/// How long a connection waits for the service. Most starts need less, so the caller doesn't have to dial again.
const SERVICE_WAIT: Duration = Duration::from_secs(1);
/// The limit on connections while there is no service.
const EARLY_CONNECTIONS_MAX: usize = 64;
/// The buffer size of an HTTP/1.1 connection. It limits a request's head.
const BUFFER_BYTES: usize = 8192;

/// Serves the paths below `/quorate/state`. An error only closes the connection, because the other member will retry.
pub type Pages = Arc<dyn Fn(Uri) -> BoxFuture<'static, io::Result<Response<Body>>> + Send + Sync>;

#[derive(Clone)]
struct State {
    answer: Answer,
    pages: Option<Pages>,
    service: Option<(PeerService, mpsc::Sender<PeerConnection>)>,
}

/// A handle to the port, which closes when the last clone is dropped.
#[derive(Clone)]
pub struct PeerPort {
    state: watch::Sender<State>,
    /// Each listener's TLS handshake, or `None` for a plain listener.
    handshakes: Vec<Option<Handshake>>,
}

/// Takes the service away from the port when it is dropped.
struct Attached(PeerPort);

impl Drop for Attached {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| state.service = None);
    }
}

impl PeerPort {
    /// Also returns the task that accepts connections. It must run on Raft's runtime.
    pub fn open(
        listeners: Vec<Box<dyn Listener>>,
    ) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let (state, mut receiver) = watch::channel(State {
            answer: Answer::Silent("it is starting".to_owned()),
            pages: None,
            service: None,
        });
        let handshakes = listeners.iter().map(|it| it.handshake()).collect();
        let accepting = join_all(listeners.into_iter().map(|it| accept(it, receiver.clone())));
        let task = async move {
            let closed = async { while receiver.changed().await.is_ok() {} };
            select(pin!(closed), accepting).await;
        };
        (Self { state, handshakes }, task)
    }

    /// Sets what the port tells other members while there is no service.
    pub fn show(&self, answer: Answer, pages: Option<Pages>) {
        self.state
            .send_modify(|state| (state.answer, state.pages) = (answer, pages));
    }

    /// Serves peers until it is dropped, which also closes their connections. That includes the `reversed` ones, which
    /// this member dials so that a peer can call it without dialing.
    pub(super) async fn serve(
        self,
        service: PeerService,
        mut reversed: mpsc::Receiver<Reversed>,
        budget: Budget,
    ) {
        let (sender, mut accepted) = mpsc::channel(EARLY_CONNECTIONS_MAX);
        (self.state).send_modify(|state| state.service = Some((service.clone(), sender)));
        let (attached, mut connections) = (Attached(self), TaskSet::new());
        loop {
            tokio::select! {
                biased;
                Some(_) = connections.join_next() => {}
                Some(Reversed { stream, is_secure }) = reversed.recv() => {
                    connections.spawn(attached.0.receive_reversed(stream, is_secure));
                }
                Some(connection) = accepted.recv() => match connection {
                    PeerConnection::Calls(stream) => drop(connections.spawn(serve_calls(stream, service.clone(), budget))),
                    PeerConnection::Heartbeats(stream) => drop(connections.spawn(service.clone().serve_line(stream).map(drop))),
                    PeerConnection::SnapshotFiles(ticket, stream) => service.receive_files(ticket, stream),
                    PeerConnection::Reversed(ticket, stream) => service.receive_reversed(ticket, stream),
                    PeerConnection::Http1(_) => {}
                },
            }
        }
    }

    /// Treats a reversed connection as if a listener had accepted it.
    fn receive_reversed(
        &self,
        stream: Stream,
        is_secure: bool,
    ) -> impl Future<Output = ()> + use<> {
        let suitable = self.handshakes.iter().find(|it| it.is_some() == is_secure);
        let handshake = suitable.or(self.handshakes.first()).cloned().flatten();
        let state = self.state.subscribe();
        async move {
            let stream = match handshake {
                Some(handshake) => handshake(stream).await,
                None => Some(stream),
            };
            if let Some(stream) = stream {
                receive(stream, state).await;
            }
        }
    }
}

async fn accept(mut listener: Box<dyn Listener>, state: watch::Receiver<State>) {
    let mut connections = TaskSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(_) if connections.len() >= EARLY_CONNECTIONS_MAX && state.borrow().service.is_none() => {}
                Ok(stream) => drop(connections.spawn(receive(stream, state.clone()))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept peer connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn receive(stream: Stream, mut state: watch::Receiver<State>) {
    let peer = stream.peer().to_owned();
    let identified = PeerConnection::identify(stream.counted(Arc::default()));
    let connection = match timeout(GREETING_TIMEOUT, identified).await {
        Ok(Ok(PeerConnection::Http1(stream))) => return serve_http1(stream, state).await,
        Ok(Ok(connection)) => connection,
        Ok(Err(_)) | Err(_) => {
            tracing::debug!(peer, "peer connected but sent nothing");
            return;
        }
    };
    let attached = async {
        let state = state.wait_for(|state| state.service.is_some()).await.ok()?;
        Some(state.service.as_ref()?.1.clone())
    };
    if let Ok(Some(service)) = timeout(SERVICE_WAIT, attached).await {
        // This fails only if the service has just ended.
        service.send(connection).await.ok();
    }
}

async fn serve_calls(stream: Stream, service: PeerService, budget: Budget) {
    let peer = stream.peer().to_owned();
    let host = peer.parse().ok().map(|it: SocketAddr| it.ip());
    let traffic = stream.connect_info();
    let server = service.clone().into_server();
    let service = service_fn(move |mut request: Request<_>| {
        // Serve non-gRPC requests here too, because curl negotiates HTTP/2 over TLS.
        if request.method() != Method::POST {
            return Either::Left(ready(
                Ok(page(&request, Some(&service)).map(Coalesced::new)),
            ));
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

async fn serve_http1(stream: Stream, state: watch::Receiver<State>) {
    let progress = Arc::new(Notify::new());
    let service = service_fn(|request: Request<_>| {
        let (state, progress) = (state.borrow().clone(), progress.clone());
        async move {
            let (service, path) = (state.service.map(|it| it.0), request.uri().path());
            let response = match state.pages {
                Some(pages) if path.starts_with("/quorate/state") => {
                    pages(request.uri().clone()).await?
                }
                _ if path.starts_with("/quorate/") => {
                    let answer = service.map_or(state.answer, |it| answer_of(&it));
                    Response::new(Body::new(serde_json::to_string(&answer)?))
                }
                _ => page(&request, service.as_ref()),
            };
            let sent = move |_: &Frame<Bytes>| progress.notify_one();
            io::Result::Ok(response.map(|body| body.inspect_frame(sent)))
        }
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    // Gives up on a client that stops writing or reading.
    let stalled = async { while timeout(GREETING_TIMEOUT, progress.notified()).await.is_ok() {} };
    tokio::select! {
        biased;
        served = connection => if let Err(error) = served {
            tracing::debug!(%error, "HTTP request on the peer port failed");
        },
        () = stalled => {}
    }
}

fn answer_of(service: &PeerService) -> Answer {
    match service.standing() {
        (cluster, None) => Answer::Starting(cluster),
        (cluster, Some(term)) => Answer::Running(cluster, term),
    }
}

/// etcd's `/version` and `/members`, which operators use to check that a peer is reachable.
fn page<B>(request: &Request<B>, service: Option<&PeerService>) -> Response<Body> {
    let json = Response::builder().header(CONTENT_TYPE, "application/json");
    let error = |status: StatusCode| Response::builder().status(status);
    let (head, body) = match (request.uri().path(), service.and_then(PeerService::cluster)) {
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
