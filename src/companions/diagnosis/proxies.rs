//! Detects HTTP proxies between members. Snapshot transfers can't pass through such a proxy. Other peer traffic can
//! pass through an HTTP/2 proxy, so the problem would otherwise stay hidden until a member needs a snapshot.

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
/// How long a result is cached. Without the cache, every client request for advice would open connections to the peers.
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

    /// Returns `url` if an HTTP proxy answers there. The probe sends the greeting of a snapshot connection, and then
    /// closes its sending side. A member sends nothing back, but a proxy responds in HTTP.
    async fn probe(&self, url: &str) -> Option<String> {
        let mut stream = self.network.connect(&address(url).ok()?).await.ok()?;
        stream
            .write_all(&PeerConnection::SNAPSHOT_GREETING)
            .await
            .ok()?;
        // Ignore errors, because the shutdown fails if a proxy has already responded and closed the connection.
        stream.shutdown().await.unwrap_or_default();
        let mut first = [0; 4];
        stream.read_exact(&mut first).await.ok()?;
        // Match the start of an HTTP/1 response, or of an HTTP/2 SETTINGS (4) or GOAWAY (7) frame.
        matches!(&first, b"HTTP" | [0, 0, _, 4 | 7]).then(|| url.to_owned())
    }
}
