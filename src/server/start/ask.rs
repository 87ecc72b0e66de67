//! Asks other members what their data directories hold, and which plan they support.

use super::Start;
use super::fetch::{Fetched, fetch};
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use http::header::{CONNECTION, HOST};
use http::{Request, StatusCode};
use http_body_util::Empty;
use quorate_base::config::Archive;
use quorate_directory::start::{Answer, Peer};
use quorate_proto::peer::InspectRequest;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// The timeout for connecting, for a response, and for each piece of a body.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const JSON_BYTES_MAX: usize = 4 << 20;

/// Asks all `peers` at once, and yields each answer as soon as it is known.
pub(super) fn ask_all<'a>(
    start: &'a Start<'a>,
    peers: Vec<Peer>,
    is_takeover: bool,
    limit: Duration,
) -> impl Stream<Item = (Peer, Answer)> + Unpin + use<'a> {
    // Both paths have the same answer, but 0.2.0 serves only the one that fits its own start.
    let path = if is_takeover {
        "/quorate/founder/0"
    } else {
        "/quorate/restore"
    };
    let asked = FuturesUnordered::new();
    for peer in peers {
        asked.push(async move {
            let answer = ask(start, &peer, path, limit).await;
            (
                peer,
                answer.unwrap_or_else(|why| Answer::Silent(why.to_string())),
            )
        });
    }
    asked
}

async fn ask(
    start: &Start<'_>,
    peer: &Peer,
    path: &str,
    limit: Duration,
) -> anyhow::Result<Answer> {
    let response = match get(start, &peer.urls, path, limit).await {
        Ok(response) => response,
        Err(error) if error.is::<Elapsed>() => return Err(error),
        // A member of 0.2.0 closes the connection once it has an ID.
        Err(error) => {
            let mut client = start.peer(&peer.urls);
            let seen = quorate_raft::ask(limit, client.inspect(InspectRequest::default()));
            let seen = seen.await.answer().ok_or(error)?;
            return Ok(match seen.role.as_str() {
                "starting" => Answer::Starting(seen.cluster_id),
                _ => Answer::Running(seen.cluster_id, seen.term),
            });
        }
    };
    if response.status != StatusCode::OK {
        anyhow::bail!(match get(start, &peer.urls, "/version", limit).await {
            Ok(version) if version.status == StatusCode::OK =>
                "etcd is still running there: stop it and start Quorate",
            Ok(_) | Err(_) => "another service is responding there",
        });
    }
    Ok(match (read_json(response).await?, &start.config.archive) {
        (Answer::Empty(status), _) if !status.member.is(peer) => {
            Answer::Silent(format!("{} answers there instead", status.member))
        }
        (Answer::Empty(status), Archive::To(own)) if status.archive != own.url.to_string() => {
            Answer::Silent(format!("its archive is {}", status.archive))
        }
        (answer, _) => answer,
    })
}

/// Asks the first of a member's addresses that responds.
pub(super) async fn get(
    start: &Start<'_>,
    peer_urls: &[String],
    path: &str,
    limit: Duration,
) -> anyhow::Result<Fetched> {
    let mut response = Err(anyhow::anyhow!("it has no address"));
    for address in &start.addresses(peer_urls) {
        let asked = timeout(limit, get_from(start, address, path)).await;
        response =
            asked.unwrap_or_else(|late| Err(anyhow::Error::new(late).context("no response")));
        if response.is_ok() {
            break;
        }
    }
    response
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
