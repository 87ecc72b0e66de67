//! The table of peers. It holds each peer's metrics and [state](super::state), combined over all connections to that
//! peer.

use super::append::acknowledged::Acknowledged;
use super::large_packets::LargePackets;
use super::reports::Held;
use super::state::{LastProbe, PeerState};
use crate::snapshot::transfer_meter::TransferMeter;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use quorate_base::env::Traffic;
use quorate_base::telemetry::metrics::{Buckets, Counter, Durations, Gauge};
use quorate_base::types::NodeId;
use quorate_proto::peer::hello_response::Disk;
use quorate_proto::peer::{AppendResponse, HelloResponse, LinkCondition, MemberReport};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// etcd's buckets: 0.1 ms to 3.3 s.
const ROUND_TRIP_BUCKETS: Buckets = Buckets::Doubling {
    micros: 100,
    count: 16,
};

#[derive(Debug)]
pub struct PeerMeter {
    pub traffic: Arc<Traffic>,
    /// Round-trip times to the peer, measured with empty calls.
    pub round_trips: Durations,
    /// Calls to the peer that failed or timed out, and broken streams.
    pub send_failures: Counter,
    /// The failed calls that were heartbeats.
    pub heartbeat_failures: Counter,
    pub snapshots_sent: TransferMeter,
    pub snapshots_received: TransferMeter,
    /// Ends the stream of entries when the log must be purged past the entries in flight.
    pub(crate) stream_reset: Notify,
    pub(super) acknowledged: Acknowledged,
    /// The last response to a heartbeat that stands in for a probe, and its round trip.
    pub(super) carried_probe: watch::Sender<(HelloResponse, Duration)>,
    pub(super) state: Mutex<PeerState>,
}

impl PeerMeter {
    fn new(gap: Duration) -> Self {
        Self {
            traffic: Arc::default(),
            round_trips: Durations::new(ROUND_TRIP_BUCKETS),
            send_failures: Counter::new(),
            heartbeat_failures: Counter::new(),
            snapshots_sent: TransferMeter::default(),
            snapshots_received: TransferMeter::default(),
            stream_reset: Notify::new(),
            acknowledged: Acknowledged::default(),
            carried_probe: watch::Sender::default(),
            state: Mutex::new(PeerState::new(gap)),
        }
    }

    /// The round-trip estimate that timeouts are based on.
    pub fn round_trip(&self) -> Duration {
        self.state.lock().round_trip.estimate(Instant::now())
    }

    pub(crate) fn report(&self, age_max: Duration) -> Option<MemberReport> {
        self.state.lock().report(age_max, Instant::now())
    }

    /// Whether all connections that are kept open work.
    pub fn is_reachable(&self) -> bool {
        self.state.lock().is_reachable()
    }

    /// Tests the connections that are kept open, even the unused ones.
    pub(crate) fn doubt(&self) {
        self.state.lock().doubt();
    }

    pub fn large_packets(&self) -> MappedMutexGuard<'_, LargePackets> {
        MutexGuard::map(self.state.lock(), |it| &mut it.large_packets)
    }

    /// Records the response to a heartbeat. `followed` has its term and sending time, if the peer has accepted it.
    pub(crate) fn record_heartbeat(
        &self,
        took: Duration,
        response: AppendResponse,
        followed: Option<(u64, Instant)>,
    ) {
        if let Some(hello) = response.hello {
            self.carried_probe.send_replace((hello, took));
        }
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.measured(took, response.report, now);
        state.answered(now);
        state.followed = state.followed.max(followed);
    }

    /// When this member sent the last heartbeat of `term` that the peer has accepted.
    pub(crate) fn followed(&self, term: u64) -> Option<Instant> {
        let followed = self.state.lock().followed;
        followed.filter(|it| it.0 == term).map(|it| it.1)
    }

    /// Records a heartbeat or a request for a vote.
    pub(crate) fn note_call(&self) {
        self.state.lock().called();
    }

    /// Whether the peer responded to the last probe.
    pub fn is_active(&self) -> bool {
        self.last_probe().is_some_and(|it| it.round_trip.is_some())
    }

    /// `None` until the peer's first response.
    pub fn last_probe(&self) -> Option<LastProbe> {
        self.state.lock().last_probe
    }

    pub(super) fn record_probe(&self, answer: &Result<HelloResponse, String>, took: Duration) {
        let (mut state, received) = (self.state.lock(), self.traffic.received());
        match answer {
            Ok(answer) => {
                self.round_trips.observe(took);
                state.probe_answered(answer, took, received, Instant::now());
            }
            Err(why) => {
                self.send_failures.increment();
                state.probe_failed(why, received, Instant::now());
            }
        }
    }

    /// Records whether only reversed connections reach the peer. Returns true if that has just begun.
    pub(super) fn note_port(&self, is_closed: bool) -> bool {
        self.state
            .lock()
            .probes
            .note_port(is_closed, Instant::now())
    }

    /// What is wrong with the link to `peer`, if anything.
    pub fn link_condition(&self, peer: NodeId, heartbeat: Duration) -> Option<LinkCondition> {
        let state = self.state.lock();
        let mut condition = state.probes.condition(heartbeat, Instant::now());
        // A connection notices a failure before the next probe does.
        if !state.is_reachable() {
            condition.failing_ms.get_or_insert(0);
        }
        condition.has_stopped = state.stopping.is_some();
        (condition != LinkCondition::default()).then_some(LinkCondition { peer, ..condition })
    }
}

/// Every peer that this member has ever connected to. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct PeerTable {
    known: Arc<Mutex<BTreeMap<NodeId, Arc<PeerMeter>>>>,
    /// How long a peer can be silent before it counts as not responding.
    gap: Duration,
    /// Batches that peers have forwarded to this member and that still await a response.
    pub forwarded: Arc<Gauge>,
    pub(super) own_report: Arc<Mutex<Held>>,
    /// When a leader last confirmed the reports of the peers that this member doesn't watch.
    pub(super) relayed_at: Arc<Mutex<Option<Instant>>>,
    news: Arc<AtomicU64>,
}

impl PeerTable {
    pub(super) fn new(gap: Duration) -> Self {
        Self {
            gap,
            ..Self::default()
        }
    }

    pub fn of(&self, node: NodeId) -> Arc<PeerMeter> {
        let mut known = self.known.lock();
        let meter = known
            .entry(node)
            .or_insert_with(|| Arc::new(PeerMeter::new(self.gap)));
        meter.clone()
    }

    /// Calls `read` on a peer's state, or returns the default if the peer is unknown. Unlike [`Self::of`], this doesn't
    /// add an unknown peer to the metrics.
    fn read<T: Default>(&self, node: NodeId, read: fn(&PeerState, Instant) -> T) -> T {
        let known = self.known.lock();
        known
            .get(&node)
            .map_or_else(T::default, |it| read(&it.state.lock(), Instant::now()))
    }

    /// Whether this member probes the peer. If not, it knows only the peer's [report](Self::report_of).
    pub fn is_watched(&self, node: NodeId) -> bool {
        self.read(node, |it, _| it.is_watched())
    }

    /// A counter that rises when a member's [report](Self::report_of) changes, or a peer starts or stops responding.
    pub fn news(&self) -> u64 {
        self.news.load(Relaxed)
    }

    pub(super) fn add_news(&self) -> u64 {
        self.news.fetch_add(1, Relaxed) + 1
    }

    /// The watched peers to which one of the connections doesn't work.
    pub(crate) fn unreachable(&self) -> Vec<NodeId> {
        let known = self.known.lock();
        let broken = known.iter().filter(|(_, peer)| !peer.is_reachable());
        broken.map(|(node, _)| *node).collect()
    }

    pub fn is_responding(&self, node: NodeId) -> bool {
        self.read(node, PeerState::is_responding)
    }

    /// Whether a peer's process has evidently ended.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        self.read(node, |it, _| it.is_gone())
    }

    /// The shortest recent round trip to a peer; `None` if it isn't responding.
    pub(crate) fn distance(&self, node: NodeId) -> Option<Duration> {
        self.read(node, |it, now| {
            it.is_responding(now).then(|| it.round_trip.distance())
        })
    }

    /// The shortest recent round trip to a peer, even if it has stopped responding.
    pub fn last_distance(&self, node: NodeId) -> Duration {
        self.read(node, |it, _| it.round_trip.distance())
    }

    /// How long a peer has been connected; `None` if it is not.
    pub fn connected_for(&self, node: NodeId) -> Option<Duration> {
        self.read(node, PeerState::connected_for)
    }

    /// Whether a peer is connected and has disk space for new entries.
    pub fn has_disk_space(&self, node: NodeId) -> bool {
        self.read(node, |it, now| {
            it.connected_for(now).is_some() && it.disk() == Some(Disk::HasRoom)
        })
    }

    /// Records that a peer has accepted this `version` of this member's certificates. Connections that were opened with
    /// another version are then replaced.
    ///
    /// Call this only after a successful handshake. If the new files are bad, the old connections are the only ones
    /// that work.
    pub fn note_accepted_certificates(&self, node: NodeId, version: u64) {
        self.of(node).state.lock().accepted_certificates = version;
    }

    pub(super) fn accepted_certificates(&self, node: NodeId) -> u64 {
        self.read(node, |it, _| it.accepted_certificates)
    }

    /// Whether a peer has announced its stop, and hasn't started again.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        self.read(node, |it, _| it.stopping.is_some())
    }

    /// Whether a peer is on standby: it accepts no entries because its disk is full.
    pub fn is_on_standby(&self, node: NodeId) -> bool {
        self.read(node, |it, _| it.disk() == Some(Disk::StandsBy))
    }

    /// Sorted by ID.
    pub fn all(&self) -> Vec<(NodeId, Arc<PeerMeter>)> {
        let known = self.known.lock();
        let pairs = known.iter().map(|(node, meter)| (*node, meter.clone()));
        pairs.collect()
    }
}
