//! How a member without data tells the others so: `GET /quorate/restore` on its peer port.
//!
//! Like a takeover from etcd, this uses HTTP/1.1, because the gRPC service needs a member ID. Any other member, of any
//! release, rejects the request and answers `Inspect` instead.

use super::plan::{Peer, Plan};
use crate::start::Start;
use crate::start::fetch::fetch;
use anyhow::{anyhow, ensure};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http::header::{CONNECTION, HOST};
use http::{Request, Response, StatusCode};
use http_body_util::{Empty, Full};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_base::env::{Listener, Stream};
use quorate_base::types::ClusterId;
use quorate_proto::peer::InspectRequest;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::future::{pending, ready};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const PATH: &str = "/quorate/restore";
/// The time limit for a request, at both ends.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const CONNECTIONS_MAX: usize = 64;
/// It limits a request's head.
const BUFFER_BYTES: usize = 8192;
const JSON_BYTES_MAX: usize = 1 << 20;

/// The status of a member without data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Status {
    pub member: Peer,
    /// The URL of its archive.
    pub archive: String,
    /// The plan that it has staged.
    pub plan: Option<Plan>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Empty(Box<Status>),
    /// It has a member ID, but consensus isn't running yet. It may or may not have data.
    Starting(ClusterId),
    Running(ClusterId),
    /// No usable answer, and why.
    Silent(String),
}

impl Answer {
    pub(super) fn plan(&self) -> Option<&Plan> {
        match self {
            Self::Empty(status) => status.plan.as_ref(),
            Self::Starting(_) | Self::Running(_) | Self::Silent(_) => None,
        }
    }
}

/// Serves the other members until this future is dropped.
pub(super) async fn serve(
    listeners: &mut [Box<dyn Listener>],
    status: watch::Receiver<Status>,
) -> Infallible {
    let mut accepting = Vec::new();
    for listener in listeners {
        accepting.push(accept(listener.as_mut(), status.clone()));
    }
    join_all(accepting).await;
    pending().await
}

async fn accept(listener: &mut dyn Listener, status: watch::Receiver<Status>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(stream) if connections.len() < CONNECTIONS_MAX => {
                    connections.spawn(serve_connection(stream, status.clone()));
                }
                Ok(_) => {}
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn serve_connection(stream: Stream, status: watch::Receiver<Status>) {
    let service = service_fn(move |request: Request<_>| {
        let mut response = Response::new(Full::<Bytes>::default());
        if request.uri().path() != PATH {
            *response.status_mut() = StatusCode::NOT_FOUND;
            return ready(Ok(response));
        }
        let json = serde_json::to_vec(&*status.borrow());
        ready(json.map(|json| response.map(|_| Full::from(json))))
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .auto_date_header(false)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    // An error only closes the connection, because the other member will retry.
    timeout(TIMEOUT, connection).await.ok();
}

/// Asks all `peers`. If one of the `decisive` members is running, it returns only that answer, without waiting for
/// the rest.
pub(super) async fn ask_all(
    start: &Start<'_>,
    archive: &str,
    peers: Vec<Peer>,
    decisive: &[Peer],
) -> Vec<(Peer, Answer)> {
    let mut asked = FuturesUnordered::new();
    for peer in peers {
        asked.push(async move {
            let answer = ask(start, archive, &peer).await;
            (peer, answer)
        });
    }
    let mut answers = Vec::new();
    while let Some((peer, answer)) = asked.next().await {
        if matches!(answer, Answer::Running(_)) && peer.is_among(decisive) {
            return vec![(peer, answer)];
        }
        answers.push((peer, answer));
    }
    answers.sort_by(|one, other| one.0.urls.cmp(&other.0.urls));
    answers
}

async fn ask(start: &Start<'_>, archive: &str, peer: &Peer) -> Answer {
    let error = match status_of(start, peer).await {
        Ok(status) if !status.member.is(peer) => {
            return Answer::Silent(format!("{} answers there instead", status.member));
        }
        Ok(status) if status.archive != archive => {
            return Answer::Silent(format!("its archive is {}", status.archive));
        }
        Ok(status) => return Answer::Empty(Box::new(status)),
        Err(error) => error,
    };
    let mut client = start.peer(&peer.urls);
    match timeout(TIMEOUT, client.inspect(InspectRequest::default())).await {
        Ok(Ok(seen)) if seen.get_ref().role == "starting" => {
            Answer::Starting(seen.get_ref().cluster_id)
        }
        Ok(Ok(seen)) => Answer::Running(seen.get_ref().cluster_id),
        Ok(Err(_)) | Err(_) => Answer::Silent(error.to_string()),
    }
}

async fn status_of(start: &Start<'_>, peer: &Peer) -> anyhow::Result<Status> {
    let mut why = anyhow!("it has no address");
    for address in start.addresses(&peer.urls) {
        match timeout(TIMEOUT, status_at(start, &address)).await {
            Ok(Ok(status)) => return Ok(status),
            Ok(Err(error)) => why = error,
            Err(_) => why = anyhow!("no response"),
        }
    }
    Err(why)
}

async fn status_at(start: &Start<'_>, address: &str) -> anyhow::Result<Status> {
    let stream = start.peer_env.network.connect(address).await?;
    let request = Request::get(PATH)
        .header(HOST, "quorate")
        .header(CONNECTION, "close")
        .body(Empty::new())?;
    let mut answer = fetch(stream, request).await?;
    ensure!(
        answer.status == StatusCode::OK,
        "another service is responding there"
    );
    let json = answer.bytes(JSON_BYTES_MAX).await?;
    Ok(serde_json::from_slice(&json)?)
}
