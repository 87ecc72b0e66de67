//! Finds the peers that can carry this member's calls while it gets nothing from the leader.
//!
//! A link that loses large packets answers probes, but one large call would block it and leave the outcome of all later calls
//! unknown. So a peer counts only while a padded call gets through on the connection that relayed calls would use.

use futures_util::future::join_all;
use quorate_base::types::NodeId;
use quorate_proto::peer::HelloRequest;
use quorate_raft::{Consensus, Lane, Links, MemberNode, padded};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const TEST_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Detours {
    consensus: Consensus,
    relays: Links,
    /// The peers to test. Empty while this member has a leader that works.
    candidates: watch::Sender<BTreeSet<NodeId>>,
    open: parking_lot::Mutex<BTreeSet<NodeId>>,
}

impl Detours {
    pub(super) fn new(consensus: Consensus, relays: Links) -> Self {
        Self {
            consensus,
            relays,
            candidates: watch::Sender::default(),
            open: parking_lot::Mutex::default(),
        }
    }

    pub(super) fn set_candidates(&self, peers: BTreeSet<NodeId>) {
        self.open.lock().retain(|peer| peers.contains(peer));
        if *self.candidates.borrow() != peers {
            self.candidates.send_replace(peers);
        }
    }

    pub(super) fn is_open(&self, peer: NodeId) -> bool {
        self.open.lock().contains(&peer)
    }

    /// Runs until it is dropped.
    pub(super) async fn test(&self) {
        let mut changes = self.candidates.subscribe();
        loop {
            let peers = changes.borrow_and_update().clone();
            let tests = join_all(peers.into_iter().map(|peer| self.keep_testing(peer)));
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                _ = tests => drop(changes.changed().await),
            }
        }
    }

    async fn keep_testing(&self, peer: NodeId) {
        loop {
            let is_open = self.carries_large_calls(peer).await;
            match is_open {
                true => self.open.lock().insert(peer),
                false => self.open.lock().remove(&peer),
            };
            sleep(TEST_INTERVAL).await;
        }
    }

    async fn carries_large_calls(&self, peer: NodeId) -> bool {
        let Ok(links) = self.relays.to(peer, &MemberNode::default()) else {
            return false;
        };
        let mut client = links.client(Lane::Relay);
        let answer = client.hello(padded(HelloRequest::default()));
        let answer = timeout(self.consensus.election_timeout() * 4, answer).await;
        matches!(answer, Ok(Ok(_)))
    }
}
