//! The state that the election task shares with the log and the peer port.

use super::heartbeats::Heard;
use super::timer::ElectionTimer;
use crate::peer::append::heartbeat::Route;
use crate::type_config::{TypeConfig, Vote};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use quorate_base::env::ConnectionTraffic;
use quorate_base::types::{NodeId, Position};
use quorate_proto::peer::LeaderReport;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// If fewer new bytes than this arrive on the leader's entry connection, they are assumed to be pings.
const ENTRY_BYTES_MIN: u64 = 1024;

pub(crate) struct ElectionState {
    pub(super) timer: Mutex<ElectionTimer>,
    /// The highest term with a known leader, so that [`Self::leader_after`] rarely needs the lock.
    led_term: AtomicU64,
    /// Notified when `led_term` grows.
    pub(in crate::consensus) new_leader: Notify,
    /// Notified when a heartbeat needs a response.
    pub(super) heartbeat: Notify,
    pub(super) heard: Mutex<Heard>,
    /// Each member's newest stream of entries. A deposed leader can open one after the current leader has.
    incoming: Mutex<BTreeMap<NodeId, Incoming>>,
    /// This member leads, and a majority has responded within an election timeout, not counting pauses of this process.
    pub(super) is_answered: AtomicBool,
    /// This member leads, but a majority has stopped responding.
    pub(super) lacks_quorum: AtomicBool,
    /// When the election task's next check is due. If that time is long past, the process has just resumed from a
    /// pause.
    pub(super) next_check: Mutex<Instant>,
    /// The timeouts, extended for slow links and disks, as of the last check.
    pub(super) stretched: Mutex<Stretched>,
    /// The number of checks that found an entry partly received.
    pub(super) arrivals: AtomicU64,
    /// The last index that a leader has reported as applied.
    pub(super) leader_applied: AtomicU64,
    /// A candidate's log must reach this far. See [`super::torn_write`].
    pub(super) log_floor: Mutex<Option<Position>>,
}

#[derive(Clone, Copy)]
pub(super) struct Stretched {
    pub(super) network: Duration,
    pub(super) election: Duration,
}

struct Incoming {
    connection: Arc<ConnectionTraffic>,
    /// The connection's byte count at the last check.
    received: u64,
}

impl ElectionState {
    pub(crate) fn new(term: u64, timeout: Duration) -> Self {
        Self {
            timer: Mutex::new(ElectionTimer::new(term, Instant::now())),
            led_term: AtomicU64::new(0),
            new_leader: Notify::new(),
            heartbeat: Notify::new(),
            heard: Mutex::default(),
            incoming: Mutex::default(),
            is_answered: AtomicBool::new(false),
            lacks_quorum: AtomicBool::new(false),
            next_check: Mutex::new(Instant::now()),
            stretched: Mutex::new(Stretched {
                network: timeout,
                election: timeout,
            }),
            arrivals: AtomicU64::new(0),
            leader_applied: AtomicU64::new(0),
            log_floor: Mutex::default(),
        }
    }

    pub(crate) fn at_start(term: u64, timeout: Duration, was_leader: bool) -> Arc<Self> {
        let state = Self::new(term, timeout);
        if was_leader {
            state.timer.lock().yield_to_followers(timeout);
        }
        Arc::new(state)
    }

    /// A heartbeat or entries have arrived from this leader.
    pub(crate) fn renew(&self, leader: &Vote) {
        let (term, node) = (leader.leader_id.term, leader.leader_id.voted_for);
        self.timer.lock().renew(term, node, Instant::now());
        if term > self.led_term.load(Relaxed) {
            self.led_term.fetch_max(term, Relaxed);
            self.new_leader.notify_one();
        }
    }

    /// The leader of a term later than `term`, and that leader's term. openraft reports a new leader only after saving
    /// the vote, so its report is late on a slow disk and never comes on a hung one.
    pub(crate) fn leader_after(&self, term: u64) -> Option<(NodeId, u64)> {
        if self.led_term.load(Relaxed) <= term {
            return None;
        }
        let timer = self.timer.lock();
        Some((timer.leader()?, timer.term()))
    }

    /// Records a call from this leader that is neither a heartbeat nor an append.
    pub(crate) fn record_call(&self, leader: &Vote) {
        let term = leader.leader_id.term;
        self.timer.lock().record_call(term, Instant::now());
    }

    /// This leader is transferring leadership.
    pub(crate) fn release(&self, leader: &Vote, successor: NodeId) {
        let term = leader.leader_id.term;
        self.timer.lock().release(term, successor, Instant::now());
    }

    pub(crate) fn begin_vote(&self, vote: &Vote) {
        let (term, candidate) = (vote.leader_id.term, vote.leader_id.voted_for);
        self.timer.lock().begin_vote(term, candidate);
    }

    pub(crate) fn end_vote(&self) {
        self.timer.lock().end_vote(Instant::now());
    }

    pub(crate) fn lacks_quorum(&self) -> bool {
        self.lacks_quorum.load(Relaxed)
    }

    pub(crate) fn note_leader_report(
        &self,
        heartbeat: &AppendEntriesRequest<TypeConfig>,
        report: LeaderReport,
        route: Route,
    ) {
        self.leader_applied.store(report.applied, Relaxed);
        if route != Route::Unanswered {
            self.heartbeat.notify_one();
        }
        // A deposed leader's heartbeat has lost its commit position, and confirms nothing.
        let commit = heartbeat.leader_commit.map_or(u64::MAX, |it| it.index);
        let mut heard = self.heard.lock();
        heard.note(&heartbeat.vote, commit, report, route, Instant::now());
    }

    /// A member has opened a stream of entries on this connection.
    pub(crate) fn note_stream(&self, from: NodeId, connection: Arc<ConnectionTraffic>) {
        let received = connection.bytes_received();
        let incoming = Incoming {
            connection,
            received,
        };
        self.incoming.lock().insert(from, incoming);
    }

    /// Treats the arrival of part of a large entry as a heartbeat, because on a slow link the real heartbeats are
    /// queued behind that entry. Returns whether anything has arrived.
    pub(super) fn renew_while_receiving(&self) -> bool {
        let mut is_receiving = false;
        for (from, incoming) in &mut *self.incoming.lock() {
            let received = incoming.connection.bytes_received();
            let new_bytes = received - std::mem::replace(&mut incoming.received, received);
            let mut timer = self.timer.lock();
            if new_bytes >= ENTRY_BYTES_MIN && timer.leader() == Some(*from) {
                self.arrivals.fetch_add(1, Relaxed);
                let term = timer.term();
                timer.renew(term, *from, Instant::now());
                is_receiving = true;
            }
        }
        is_receiving
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_config::vote_of;

    #[test]
    fn only_the_current_leaders_bytes_count_even_if_a_deposed_leader_connects_later() {
        let state = ElectionState::new(5, Duration::from_millis(300));
        state.renew(&vote_of(5, 1, true));
        let [current, deposed]: [Arc<ConnectionTraffic>; 2] = Default::default();
        state.note_stream(1, current.clone());
        state.note_stream(2, deposed.clone());
        for (connection, arrivals) in [(deposed, 0), (current, 1)] {
            connection.received(4096);
            state.renew_while_receiving();
            assert_eq!(state.arrivals.load(Relaxed), arrivals);
        }
    }
}
