//! Everything that this member knows about a peer. Heartbeats, probes and connections update this state. No I/O.
//!
//! | a peer is | if |
//! |---|---|
//! | responding | it has answered a heartbeat or a probe within about a second |
//! | connected | it has answered within five seconds, and hasn't closed its connection since |
//! | reachable | all connections that are kept open to it work |
//! | gone | it has closed its connection and then refused a new one, and has shown no sign of life since |
//!
//! Every member probes the voters every second ([`super::prober`]), so a new leader knows as much about them as its
//! predecessor did. A short silence doesn't count as a disconnect, because the peer might just be paused or busy.

use super::large_packets::LargePackets;
use super::link_health::{LinkHealth, LinkState};
use super::recent_probes::RecentProbes;
use super::reports::Held;
use super::round_trip::RoundTrip;
use quorate_proto::peer::hello_response::Disk;
use quorate_proto::peer::{HelloResponse, MemberReport, Position};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How often a follower answers a heartbeat like a probe. It is under a second, so that the leader's probe never becomes due.
const PROBE_GAP: Duration = Duration::from_millis(900);
/// A silence longer than this counts as a lost connection, as in etcd (`DefaultConnReadTimeout`).
const SILENCE_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct PeerState {
    /// How long the peer can be silent before it counts as not responding. This is long enough for a busy machine to
    /// miss several heartbeats.
    gap: Duration,
    /// Whether this member probes the peer, and keeps connections to it open.
    is_watched: bool,
    contact: Option<Contact>,
    /// The term and the sending time of the last heartbeat that the peer has accepted.
    pub(super) followed: Option<(u64, Instant)>,
    /// When this member last answered one of the peer's heartbeats like a probe.
    probed: Option<Instant>,
    presence: Presence,
    /// The peer's last report, and when it arrived.
    report: Option<(MemberReport, Instant)>,
    kept_open: Vec<Weak<LinkHealth>>,
    /// The process that announced its stop, until another one answers.
    pub(super) stopping: Option<u64>,
    /// The newest version of this member's certificate files with which a handshake has worked.
    pub(super) accepted_certificates: u64,
    pub(super) last_probe: Option<LastProbe>,
    pub(super) probes: RecentProbes,
    pub(super) round_trip: RoundTrip,
    pub(super) large_packets: LargePackets,
    pub(super) held: Held,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Presence {
    #[default]
    Assumed,
    HungUp,
    Gone,
}

#[derive(Clone, Copy, Debug)]
struct Contact {
    since: Instant,
    last: Instant,
    /// The disk state that the peer last reported.
    disk: Disk,
}

/// The result of the last probe of a peer.
#[derive(Clone, Copy, Debug)]
pub struct LastProbe {
    /// `None` if the peer did not respond to the last probe.
    pub round_trip: Option<Duration>,
    /// The position of the peer's last log entry.
    pub last_log: Option<Position>,
}

impl PeerState {
    pub(super) fn new(gap: Duration) -> Self {
        Self {
            gap: gap.max(Duration::from_secs(1)),
            ..Self::default()
        }
    }

    pub(super) fn is_watched(&self) -> bool {
        self.is_watched
    }

    /// What the probes have found is forgotten when they end, because nothing would update it.
    pub(super) fn set_watched(&mut self, is_watched: bool) {
        if std::mem::replace(&mut self.is_watched, is_watched) && !is_watched {
            (self.contact, self.last_probe, self.stopping) = (None, None, None);
            (self.probes, self.large_packets) = Default::default();
        }
    }

    pub(super) fn answered(&mut self, now: Instant) {
        self.presence = Presence::Assumed;
        self.contact = Some(Contact {
            since: now - self.connected_for(now).unwrap_or_default(),
            last: now,
            disk: self.disk().unwrap_or(Disk::HasRoom),
        });
    }

    /// Records that the peer closed its connection. It has probably died, so one slow response no longer extends the
    /// wait.
    pub(super) fn hung_up(&mut self) {
        self.contact = None;
        self.round_trip.forget_peak();
        if self.presence == Presence::Assumed {
            self.presence = Presence::HungUp;
        }
    }

    /// Records a refused connection. The peer counts as gone only if it has also hung up, because a firewall can refuse
    /// our calls while the peer's heartbeats still arrive.
    pub(super) fn refused(&mut self) {
        if self.presence == Presence::HungUp {
            self.presence = Presence::Gone;
        }
    }

    /// Records a call from the peer. It counts as a sign of life only once the peer has also refused a connection.
    /// Before that, it can be a dead peer's last call, delayed on another connection.
    pub(super) fn called(&mut self) {
        if self.presence == Presence::Gone {
            self.presence = Presence::Assumed;
        }
    }

    /// Whether to answer the peer's heartbeat like a probe. If so, the wait for the next one begins.
    pub(super) fn is_probe_due(&mut self) -> bool {
        let is_due = self.probed.is_none_or(|at| at.elapsed() >= PROBE_GAP);
        if is_due {
            self.probed = Some(Instant::now());
        }
        is_due
    }

    pub(super) fn is_gone(&self) -> bool {
        self.presence == Presence::Gone
    }

    /// Records a response's round-trip time, and the report that came with the response.
    pub(super) fn measured(
        &mut self,
        round_trip: Duration,
        report: Option<MemberReport>,
        now: Instant,
    ) {
        self.round_trip.record(round_trip, now);
        self.report = report.map(|it| (it, now));
    }

    /// Records a successful probe. `received` is the total number of bytes received from the peer, on all connections.
    pub(super) fn probe_answered(
        &mut self,
        answer: &HelloResponse,
        round_trip: Duration,
        received: u64,
        now: Instant,
    ) {
        let outcome = self
            .is_reachable()
            .then_some(round_trip)
            .ok_or("only some of the connections work");
        self.probes.record(outcome, received, now);
        self.stopping.take_if(|it| *it != answer.process);
        self.last_probe = Some(LastProbe {
            round_trip: Some(round_trip),
            last_log: answer.last_log,
        });
        self.measured(round_trip, answer.report.clone(), now);
        self.answered(now);
        self.set_disk(answer.disk());
    }

    pub(super) fn set_disk(&mut self, disk: Disk) {
        if let Some(contact) = &mut self.contact {
            contact.disk = disk;
        }
    }

    pub(super) fn probe_failed(&mut self, why: &str, received: u64, now: Instant) {
        self.probes.record(Err(why), received, now);
        if let Some(last_probe) = &mut self.last_probe {
            last_probe.round_trip = None;
        }
    }

    /// Adds `connection` to the connections that [`Self::is_reachable`] checks.
    pub(super) fn include(&mut self, connection: &Arc<LinkHealth>) {
        self.kept_open.retain(|health| health.strong_count() > 0);
        self.kept_open.push(Arc::downgrade(connection));
    }

    /// Undoes [`Self::include`] for a connection that has been replaced.
    pub(super) fn exclude(&mut self, connection: &Arc<LinkHealth>) {
        self.kept_open
            .retain(|it| it.as_ptr() != Arc::as_ptr(connection));
    }

    pub(super) fn doubt(&self) {
        let kept = self.kept_open.iter().filter_map(Weak::upgrade);
        kept.for_each(|health| health.doubt());
    }

    pub(super) fn is_responding(&self, now: Instant) -> bool {
        self.contact.is_some_and(|it| now - it.last <= self.gap)
    }

    pub(super) fn connected_for(&self, now: Instant) -> Option<Duration> {
        let contact = self.contact?;
        (now - contact.last <= SILENCE_MAX.max(self.gap)).then(|| now - contact.since)
    }

    pub(super) fn is_reachable(&self) -> bool {
        let mut kept = self.kept_open.iter().filter_map(Weak::upgrade);
        kept.all(|health| health.get() == LinkState::Working)
    }

    pub(super) fn disk(&self) -> Option<Disk> {
        self.contact.map(|it| it.disk)
    }

    pub(super) fn report(&self, age_max: Duration, now: Instant) -> Option<MemberReport> {
        let (report, arrived) = self.report.as_ref()?;
        (now - *arrived <= age_max).then(|| report.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_connection_ends_the_allowance_for_one_slow_response_but_not_for_distance() {
        let (mut state, now) = (PeerState::default(), Instant::now());
        let [distance, slow] = [80, 900].map(Duration::from_millis);
        for round_trip in [distance, distance, distance, slow] {
            state.measured(round_trip, None, now);
        }
        assert_eq!(state.round_trip.estimate(now), slow);
        state.hung_up();
        assert_eq!(state.round_trip.estimate(now), distance);
    }

    #[test]
    fn peer_is_gone_from_a_refusal_after_it_hung_up_until_its_next_sign_of_life() {
        let (hung_up, refused) = (PeerState::hung_up, PeerState::refused);
        let heartbeat = PeerState::called;
        let answered = |state: &mut PeerState| state.answered(Instant::now());
        let is_gone = |events: &[fn(&mut PeerState)]| {
            let mut state = PeerState::default();
            events.iter().for_each(|event| event(&mut state));
            state.is_gone()
        };
        assert!(is_gone(&[hung_up, refused]));
        assert!(is_gone(&[hung_up, refused, hung_up]));
        assert!(is_gone(&[hung_up, heartbeat, refused]));
        assert!(!is_gone(&[hung_up, answered, refused]));
        assert!(!is_gone(&[hung_up]));
        assert!(!is_gone(&[refused]));
        assert!(!is_gone(&[hung_up, refused, heartbeat, refused]));
        assert!(!is_gone(&[hung_up, refused, answered]));
    }

    #[test]
    fn long_silence_counts_as_a_disconnect_but_a_pause_does_not() {
        let mut state = PeerState::new(Duration::from_millis(600));
        let begun = Instant::now();
        let at = |tenths: u32| begun + Duration::from_millis(100) * tenths;
        let seconds = |tenths: u32| Some(Duration::from_millis(100) * tenths);
        assert_eq!(state.connected_for(at(0)), None);
        (0..60).for_each(|tenths| state.answered(at(tenths)));
        assert_eq!(state.connected_for(at(60)), seconds(60));
        // The peer was paused for 4.9 s.
        assert_eq!(state.connected_for(at(108)), seconds(108));
        state.answered(at(108));
        assert_eq!(state.connected_for(at(109)), seconds(109));
        assert_eq!(state.connected_for(at(159)), None);
        state.answered(at(159));
        assert_eq!(state.connected_for(at(159)), seconds(0));
    }
}
