//! Opens a new TLS connection to each peer, as a restarted member would. That tests the files now on disk at both ends,
//! under every rule that the peer applies.

use futures_util::future::join_all;
use quorate_base::env::Network;
use quorate_base::env::network::without_security;
use quorate_base::types::NodeId;
use quorate_client::address;
use quorate_node::Member;
use quorate_proto::peer::FailedHandshake;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

/// HTTP/2's preface and an empty SETTINGS frame, sent to get a response. A TLS 1.3 client finishes its handshake before
/// the peer checks its certificate, so only a response shows that we were accepted.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The error for a connection that closes without a TLS alert. A peer checks the caller's address after the handshake,
/// so that check sends no alert.
const CLOSED: &str = "the connection is closed after the handshake, as if the caller's address weren't in its certificate";

/// The peers that accept a new connection, and those that reject it. Other findings cover a peer that is unreachable.
pub(super) async fn check_all(
    network: &dyn Network,
    peers: &[Member],
) -> (Vec<NodeId>, Vec<FailedHandshake>) {
    let mut checks = Vec::new();
    for peer in peers {
        checks.push(check(network, peer));
    }
    let (mut accepted, mut failed) = (Vec::new(), Vec::new());
    for (peer, outcome) in peers.iter().map(|it| it.id).zip(join_all(checks).await) {
        match outcome {
            Ok(()) => accepted.push(peer),
            Err(error) => failed.extend(error.map(|error| FailedHandshake { peer, error })),
        }
    }
    (accepted, failed)
}

async fn check(network: &dyn Network, peer: &Member) -> Result<(), Option<String>> {
    match greet_any(network, peer).await {
        // Try once more, because the peer may have been stopping, or only some of its files may have been replaced.
        Err(Some(_)) => sleep(RETRY_PAUSE).await,
        outcome => return outcome,
    }
    greet_any(network, peer).await
}

/// Succeeds if one of the peer's URLs works.
async fn greet_any(network: &dyn Network, peer: &Member) -> Result<(), Option<String>> {
    let mut rejection = None;
    for url in &peer.peer_urls {
        let address = address(url).or(Err(None))?;
        without_security(&address).ok_or(None)?;
        match timeout(TIMEOUT, greet(network, &address)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(Some(error))) => rejection = Some(error),
            Ok(Err(None)) | Err(_) => {}
        }
    }
    Err(rejection)
}

/// The error is `None` if it has nothing to do with TLS.
async fn greet(network: &dyn Network, address: &str) -> Result<(), Option<String>> {
    let mut stream = network
        .connect(address)
        .await
        .map_err(|it| tls_error(&it))?;
    let exchange = async {
        stream.write_all(GREETING).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    let answer = exchange.await.map(drop);
    answer.map_err(|it| tls_error(&it).or_else(|| Some(CLOSED.to_owned())))
}

fn tls_error(error: &io::Error) -> Option<String> {
    Some(error.to_string()).filter(|it| it.contains("tls: "))
}
