//! Finds HTTP proxies between the members. One that speaks HTTP/2 goes unnoticed until a member needs a snapshot.

use super::advice::{Advice, PEER_PROXY};
use super::text::listed;
use futures_util::future::join_all;
use quorate_base::env::Network;
use quorate_client::address;
use quorate_node::Member;
use quorate_raft::PeerConnection;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

const TIMEOUT: Duration = Duration::from_secs(1);
/// Limits the connections that any number of clients can cause.
const RESULT_KEPT: Duration = Duration::from_secs(5);

pub(super) struct ProxyCheck {
    network: Arc<dyn Network>,
    last: Mutex<Option<(Instant, Option<Advice>)>>,
}

impl ProxyCheck {
    pub(super) fn new(network: Arc<dyn Network>) -> Self {
        Self {
            network,
            last: Mutex::default(),
        }
    }

    pub(super) async fn advice(&self, peers: &[Member]) -> Option<Advice> {
        let mut last = self.last.lock().await;
        if let Some((at, advice)) = &*last
            && at.elapsed() < RESULT_KEPT
        {
            return advice.clone();
        }
        let mut probes = Vec::new();
        for peer in peers {
            for url in &peer.peer_urls {
                probes.push(timeout(TIMEOUT, self.probe(url)));
            }
        }
        let urls = Vec::from_iter(join_all(probes).await.into_iter().flatten().flatten());
        let advice = (!urls.is_empty()).then(|| Advice {
            kind: PEER_PROXY.to_owned(),
            text: format!(
                "An HTTP proxy or server answers at {}, so snapshots can't get through. A proxy between members must \
                 pass TCP through.",
                listed(&urls)
            ),
        });
        *last = Some((Instant::now(), advice.clone()));
        advice
    }

    /// Begins a snapshot connection, and hangs up. A member never responds to that. Returns the URL if HTTP comes back.
    async fn probe(&self, url: &str) -> Option<String> {
        let mut stream = self.network.connect(&address(url).ok()?).await.ok()?;
        stream
            .write_all(&PeerConnection::SNAPSHOT_GREETING)
            .await
            .ok()?;
        // This fails if the proxy has already responded and closed the connection.
        stream.shutdown().await.unwrap_or_default();
        let mut first = [0; 4];
        stream.read_exact(&mut first).await.ok()?;
        // The second pattern is HTTP/2's SETTINGS or GOAWAY frame.
        matches!(&first, b"HTTP" | [0, 0, _, 4 | 7]).then(|| url.to_owned())
    }
}
