//! Tracks which peers are responding, for how long, and whether they have free disk space.
//!
//! etcd uses its long-lived connections to determine whether a member is active, and since when. Here every member
//! probes all others every second ([`super::prober`]), and a leader also records each heartbeat response. So a new
//! leader knows as much as its predecessor did. A short silence doesn't count as a disconnect, because the peer might
//! just be paused or busy. A connection that the peer closes does count ([`super::watchdog`]).

use parking_lot::Mutex;
use quorate_base::types::NodeId;
use quorate_proto::peer::HelloResponse;
use quorate_proto::peer::hello_response::Disk;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A longer silence counts as a lost connection, as in etcd (`DefaultConnReadTimeout`).
const SILENCE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct PeerLiveness {
    /// A peer that is silent for longer counts as not responding. Long enough for a loaded machine to miss several
    /// heartbeats.
    gap: Duration,
    peers: Arc<Mutex<HashMap<NodeId, Contact>>>,
}

#[derive(Clone, Copy)]
struct Contact {
    since: Instant,
    last: Instant,
    /// The disk state that the peer last reported.
    disk: Disk,
}

impl PeerLiveness {
    pub(super) fn new(gap: Duration) -> Self {
        Self {
            gap: gap.max(Duration::from_secs(1)),
            peers: Arc::default(),
        }
    }

    /// Records that a peer responded.
    pub(super) fn answered(&self, node: NodeId) {
        self.answered_at(node, Instant::now());
    }

    /// Records a peer's response to a probe, including its disk state.
    pub(super) fn record_hello(&self, node: NodeId, answer: &HelloResponse) {
        self.answered(node);
        if let Some(contact) = self.peers.lock().get_mut(&node) {
            contact.disk = answer.disk();
        }
    }

    fn answered_at(&self, node: NodeId, now: Instant) {
        let mut peers = self.peers.lock();
        let contact = peers.entry(node).or_insert(Contact {
            since: now,
            last: now,
            disk: Disk::HasRoom,
        });
        if now.saturating_duration_since(contact.last) > self.silence_max() {
            contact.since = now;
        }
        contact.last = now;
    }

    /// Records that a peer has closed its connection.
    pub(super) fn hung_up(&self, node: NodeId) {
        self.peers.lock().remove(&node);
    }

    fn silence_max(&self) -> Duration {
        SILENCE_MAX.max(self.gap)
    }

    /// Whether a peer has responded recently.
    pub fn is_responding(&self, node: NodeId) -> bool {
        let peers = self.peers.lock();
        let contact = peers.get(&node);
        contact.is_some_and(|contact| contact.last.elapsed() <= self.gap)
    }

    /// Whether a peer is connected and has disk space for new entries. The first release never reports a full disk.
    pub fn has_disk_space(&self, node: NodeId) -> bool {
        let peers = self.peers.lock();
        let contact = peers.get(&node);
        contact.is_some_and(|contact| {
            contact.disk == Disk::HasRoom && contact.last.elapsed() <= self.silence_max()
        })
    }

    /// Whether a peer is on standby: it accepts no entries because its disk is full.
    pub(super) fn is_on_standby(&self, node: NodeId) -> bool {
        let peers = self.peers.lock();
        let contact = peers.get(&node);
        contact.is_some_and(|contact| contact.disk == Disk::StandsBy)
    }

    /// How long a peer has been connected; `None` if it is not.
    pub fn connected_for(&self, node: NodeId) -> Option<Duration> {
        self.connected_at(node, Instant::now())
    }

    fn connected_at(&self, node: NodeId, now: Instant) -> Option<Duration> {
        let peers = self.peers.lock();
        let contact = peers.get(&node)?;
        let answers = now.saturating_duration_since(contact.last) <= self.silence_max();
        answers.then(|| now.saturating_duration_since(contact.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_silence_counts_as_a_disconnect_but_a_pause_does_not() {
        let liveness = PeerLiveness::new(Duration::from_millis(600));
        let begun = Instant::now();
        let at = |tenths: u32| begun + Duration::from_millis(100) * tenths;
        let seconds = |tenths: u32| Some(Duration::from_millis(100) * tenths);
        assert_eq!(liveness.connected_at(7, at(0)), None);
        (0..60).for_each(|tenths| liveness.answered_at(7, at(tenths)));
        assert_eq!(liveness.connected_at(7, at(60)), seconds(60));
        // The peer was paused for 4.9 s.
        assert_eq!(liveness.connected_at(7, at(108)), seconds(108));
        liveness.answered_at(7, at(108));
        assert_eq!(liveness.connected_at(7, at(109)), seconds(109));
        assert_eq!(liveness.connected_at(7, at(159)), None);
        liveness.answered_at(7, at(159));
        assert_eq!(liveness.connected_at(7, at(159)), seconds(0));
    }
}
