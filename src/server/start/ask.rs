//! Asks other members what their data directories hold, and which plan they support.

use super::fetch::{Fetched, fetch};
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use http::header::{CONNECTION, HOST};
use http::{Request, StatusCode};
use http_body_util::Empty;
use quorate_base::config::{Archive, Config};
use quorate_base::env::{self, Network};
use quorate_directory::start::{Answer, Peer};
use quorate_proto::peer::InspectRequest;
use quorate_proto::peer::peer_client::PeerClient;
use quorate_raft::{AddressBook, LinkTimes, anonymous_client};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tonic::transport::Channel;

/// The timeout for connecting, for a response, and for each piece of a body.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const JSON_BYTES_MAX: usize = 4 << 20;
/// Both paths have the same answer, but 0.2.0 serves only the one that fits its own start.
pub(super) const PATH: &str = "/quorate/restore";
pub(super) const TAKEOVER_PATH: &str = "/quorate/founder/0";

/// Makes the calls that need no member ID.
#[derive(Clone)]
pub struct Asker {
    pub(super) book: AddressBook,
    /// Uses the peer certificates.
    pub(super) network: Arc<dyn Network>,
    times: LinkTimes,
    archive: Option<String>,
}

impl Asker {
    pub(crate) fn new(config: &Config, network: Arc<dyn Network>) -> Self {
        Self {
            book: AddressBook::new(config.peer_dial.clone()),
            network,
            times: LinkTimes::from_election_timeout(config.election_timeout),
            archive: match &config.archive {
                Archive::To(archive) => Some(archive.url.to_string()),
                _ => None,
            },
        }
    }

    pub(super) fn client(&self, peer_urls: &[String]) -> PeerClient<Channel> {
        anonymous_client(
            self.network.clone(),
            self.book.addresses(peer_urls),
            self.times,
        )
    }

    /// Asks all `peers` at once, and yields each answer as soon as it is known.
    pub(super) fn ask_all(
        &self,
        peers: Vec<Peer>,
        path: &'static str,
        limit: Duration,
    ) -> impl Stream<Item = (Peer, Answer)> + Unpin {
        let asked = FuturesUnordered::new();
        for peer in peers {
            asked.push(async move {
                let answer = self.ask(&peer, path, limit).await;
                (
                    peer,
                    answer.unwrap_or_else(|why| Answer::Silent(why.to_string())),
                )
            });
        }
        asked
    }

    pub(super) async fn ask(
        &self,
        peer: &Peer,
        path: &str,
        limit: Duration,
    ) -> anyhow::Result<Answer> {
        let response = match self.get(&peer.urls, path, limit).await {
            Ok(response) => response,
            Err(error) if error.is::<Elapsed>() => return Err(error),
            // A member of 0.2.0 closes the connection once it has an ID.
            Err(error) => {
                let mut client = self.client(&peer.urls);
                let seen = quorate_raft::ask(limit, client.inspect(InspectRequest::default()));
                let seen = seen.await.answer().ok_or(error)?;
                return Ok(match seen.role.as_str() {
                    "starting" => Answer::Starting(seen.cluster_id),
                    _ => Answer::Running(seen.cluster_id, seen.term),
                });
            }
        };
        if response.status != StatusCode::OK {
            anyhow::bail!(match self.get(&peer.urls, "/version", limit).await {
                Ok(version) if version.status == StatusCode::OK =>
                    "etcd is still running there: stop it and start Quorate",
                Ok(_) | Err(_) => "another service is responding there",
            });
        }
        Ok(match (read_json(response).await?, &self.archive) {
            (Answer::Empty(status), _) if !status.member.is(peer) => {
                Answer::Silent(format!("{} answers there instead", status.member))
            }
            (Answer::Empty(status), Some(own)) if status.archive != *own => {
                Answer::Silent(format!("its archive is {}", status.archive))
            }
            (answer, _) => answer,
        })
    }

    /// Asks the first of a member's addresses that responds.
    pub(super) async fn get(
        &self,
        peer_urls: &[String],
        path: &str,
        limit: Duration,
    ) -> anyhow::Result<Fetched> {
        let mut response = Err(anyhow::anyhow!("it has no address"));
        for address in &self.book.addresses(peer_urls) {
            let asked = async { get_on(self.network.connect(address).await?, path).await };
            let asked = timeout(limit, asked).await;
            response =
                asked.unwrap_or_else(|late| Err(anyhow::Error::new(late).context("no response")));
            if response.is_ok() {
                break;
            }
        }
        response
    }
}

pub(super) async fn get_on(stream: env::Stream, path: &str) -> anyhow::Result<Fetched> {
    let request = Request::get(path)
        .header(HOST, "quorate")
        .header(CONNECTION, "close");
    Ok(fetch(stream, request.body(Empty::new())?).await?)
}

pub(super) async fn read_json<T: DeserializeOwned>(mut answer: Fetched) -> anyhow::Result<T> {
    let json = timeout(TIMEOUT, answer.bytes(JSON_BYTES_MAX)).await??;
    Ok(serde_json::from_slice(&json)?)
}
