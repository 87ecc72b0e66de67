//! Finds the peers that can carry this member's calls while it gets nothing from the leader.
//!
//! A link that loses large packets answers probes, but one large call would block it and leave the outcome of all later calls
//! unknown. So a peer counts only while a padded call gets through on the connection that relayed calls would use.

use futures_util::future::join_all;
use quorate_base::types::NodeId;
use quorate_raft::{Consensus, Lane, Links};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const TEST_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Detours {
    consensus: Consensus,
    relays: Links,
    /// The peers to test. Empty while this member gets entries from a leader that works.
    candidates: watch::Sender<BTreeSet<NodeId>>,
}

impl Detours {
    pub(super) fn new(consensus: Consensus, relays: Links) -> Self {
        Self {
            consensus,
            relays,
            candidates: watch::Sender::default(),
        }
    }

    pub(super) fn set_candidates(&self, peers: BTreeSet<NodeId>) {
        if *self.candidates.borrow() != peers {
            self.candidates.send_replace(peers);
        }
    }

    pub(super) fn is_open(&self, peer: NodeId) -> bool {
        let (record, age_max) = (self.relays.peers().of(peer), TEST_INTERVAL + self.limit());
        self.candidates.borrow().contains(&peer) && record.large_packets().pass_on_relay(age_max)
    }

    fn limit(&self) -> Duration {
        self.consensus.election_timeout() * 4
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
            (self.relays.send_padded(peer, Lane::Relay, self.limit())).await;
            sleep(TEST_INTERVAL).await;
        }
    }
}
