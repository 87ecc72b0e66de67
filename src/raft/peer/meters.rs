//! Measurements for each peer, across all its connections.

use super::link_health::{LinkHealth, LinkState};
use super::probe_history::ProbeHistory;
use super::round_trip::RoundTrip;
use crate::snapshot::transfer_meter::TransferMeter;
use parking_lot::Mutex;
use quorate_base::env::Traffic;
use quorate_base::telemetry::metrics::{Buckets, Counter, Durations, Gauge};
use quorate_base::types::NodeId;
use quorate_proto::peer::{LinkCondition, MemberReport, Position};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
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
    is_active: AtomicBool,
    last_probe: Mutex<Option<LastProbe>>,
    probes: Mutex<ProbeHistory>,
    round_trip: Mutex<RoundTrip>,
    /// The peer's last report, and when it arrived.
    report: Mutex<Option<(MemberReport, Instant)>>,
    /// The connections that are kept open.
    kept: Mutex<Vec<Weak<LinkHealth>>>,
}

/// The result of the last probe of a peer.
#[derive(Clone, Copy, Debug)]
pub struct LastProbe {
    /// `None` if the peer did not respond to the last probe.
    pub round_trip: Option<Duration>,
    /// The position of the peer's last log entry. Quorate's first release doesn't report it.
    pub last_log: Option<Position>,
}

impl PeerMeter {
    fn new() -> Self {
        Self {
            traffic: Arc::default(),
            round_trips: Durations::new(ROUND_TRIP_BUCKETS),
            send_failures: Counter::new(),
            heartbeat_failures: Counter::new(),
            snapshots_sent: TransferMeter::default(),
            snapshots_received: TransferMeter::default(),
            is_active: AtomicBool::new(false),
            last_probe: Mutex::default(),
            probes: Mutex::default(),
            round_trip: Mutex::default(),
            report: Mutex::default(),
            kept: Mutex::default(),
        }
    }

    /// The round-trip estimate that timeouts are based on.
    pub fn round_trip(&self) -> Duration {
        self.round_trip.lock().estimate(Instant::now())
    }

    pub(super) fn record_round_trip(&self, sample: Duration) {
        self.round_trip.lock().record(sample, Instant::now());
    }

    pub(crate) fn report(&self, age_max: Duration) -> Option<MemberReport> {
        let last = self.report.lock();
        let (report, arrived) = last.as_ref()?;
        (arrived.elapsed() <= age_max).then(|| report.clone())
    }

    pub(super) fn record_report(&self, report: Option<MemberReport>) {
        *self.report.lock() = report.map(|report| (report, Instant::now()));
    }

    /// From now on this connection counts for [`Self::is_reachable`].
    pub(super) fn include(&self, connection: &Arc<LinkHealth>) {
        let mut kept = self.kept.lock();
        kept.retain(|health| health.strong_count() > 0);
        kept.push(Arc::downgrade(connection));
    }

    /// Whether all connections that are kept open work.
    pub fn is_reachable(&self) -> bool {
        let kept = self.kept.lock();
        let mut kept = kept.iter().filter_map(Weak::upgrade);
        kept.all(|health| health.get() == LinkState::Working)
    }

    /// Whether the peer responded to the last probe.
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// `None` until the peer's first response.
    pub fn last_probe(&self) -> Option<LastProbe> {
        *self.last_probe.lock()
    }

    /// Records a response to a probe.
    pub(super) fn answered(&self, round_trip: Duration, last_log: Option<Position>) {
        self.record_probe(match self.is_reachable() {
            true => Ok(round_trip),
            false => Err("only some of the connections work"),
        });
        self.round_trips.observe(round_trip);
        self.record_round_trip(round_trip);
        self.is_active.store(true, Ordering::Relaxed);
        *self.last_probe.lock() = Some(LastProbe {
            round_trip: Some(round_trip),
            last_log,
        });
    }

    fn record_probe(&self, outcome: Result<Duration, &str>) {
        let received = self.traffic.received();
        self.probes.lock().record(outcome, received, Instant::now());
    }

    /// Records whether only reversed connections reach the peer. Returns true if that has just begun.
    pub(super) fn note_port(&self, is_closed: bool) -> bool {
        self.probes.lock().note_port(is_closed, Instant::now())
    }

    /// What is wrong with the link to `peer`, if anything.
    pub fn link_condition(&self, peer: NodeId, heartbeat: Duration) -> Option<LinkCondition> {
        let mut condition = self.probes.lock().condition(heartbeat, Instant::now());
        // A connection notices a failure before the next probe does.
        if !self.is_reachable() {
            condition.failing_ms.get_or_insert(0);
        }
        (condition != LinkCondition::default()).then_some(LinkCondition { peer, ..condition })
    }

    pub(super) fn was_silent(&self, why: &str) {
        self.record_probe(Err(why));
        self.send_failures.increment();
        self.is_active.store(false, Ordering::Relaxed);
        if let Some(last_probe) = &mut *self.last_probe.lock() {
            last_probe.round_trip = None;
        }
    }
}

/// The meters for every peer that this member has ever connected to. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct PeerMeters {
    known: Arc<Mutex<BTreeMap<NodeId, Arc<PeerMeter>>>>,
    /// Batches that peers have forwarded to this member and that still await a response.
    pub forwarded: Arc<Gauge>,
}

impl PeerMeters {
    pub fn of(&self, node: NodeId) -> Arc<PeerMeter> {
        let mut known = self.known.lock();
        let meter = known
            .entry(node)
            .or_insert_with(|| Arc::new(PeerMeter::new()));
        meter.clone()
    }

    /// Sorted by ID.
    pub fn all(&self) -> Vec<(NodeId, Arc<PeerMeter>)> {
        let known = self.known.lock();
        let pairs = known.iter().map(|(node, meter)| (*node, meter.clone()));
        pairs.collect()
    }
}
