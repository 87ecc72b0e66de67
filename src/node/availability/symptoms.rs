//! Measures how long this member has been leaderless, lagging or unable to commit.

use std::collections::VecDeque;
use std::time::Duration;

/// Time in which bytes arrive is multiplied by this factor and subtracted from the time spent starved.
const ARRIVAL_WEIGHT: u32 = 3;
/// The maximum number of targets that a `Wait` tracks. By the time it has this many, it has exceeded every time limit.
const TARGETS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leader {
    Unknown,
    /// The leader's heartbeats arrive, but this member's own connections to it fail.
    OnlyHeard,
    Connected,
    Me,
}

impl Leader {
    pub(super) fn takes_calls(self) -> bool {
        matches!(self, Self::Connected | Self::Me)
    }
}

/// How far this member's log has come. Missing indexes are 0.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    pub(super) term: u64,
    pub(super) last: u64,
    pub(super) committed: u64,
    pub(super) cluster_committed: u64,
    pub(super) applied: u64,
    pub(super) leader_applied: u64,
    /// Rises whenever bytes of entries arrive.
    pub(super) arrivals: u64,
    pub(super) is_writing: bool,
    /// Whether this member is in the middle of applying a delete.
    pub(super) is_deleting: bool,
}

#[derive(Default)]
pub(super) struct Symptoms {
    /// The time without a leader that this member can call.
    pub(super) leaderless: Duration,
    /// How long this member has waited to apply an entry that the leader has already applied.
    pub(super) lag: Wait,
    /// Like `lag`, but it also counts while no leader is known.
    pub(super) missed: Wait,
    /// The wait for an entry in this member's log to be committed.
    pub(super) commit: Wait,
    /// The time spent behind the leader with nothing to write or apply, and nothing arriving.
    pub(super) starved: Duration,
    /// How long this member has been applying the current delete. Reset to zero while there is no leader.
    pub(super) delete: Wait,
    /// Whether a leader has kept committing entries while this member has been unable to call any leader.
    pub(super) is_left_behind: bool,
    /// The last log index and the arrival counter, as of the previous update.
    intake: (u64, u64),
    /// The term and the leader's commit index, as of the previous update.
    reported: Option<(u64, u64)>,
    /// The applied index of the leader that was lost. It is cleared once this member has caught up with that index.
    lost_leader_at: Option<u64>,
}

impl Symptoms {
    pub(super) fn are_absent(&self) -> bool {
        self.leaderless.is_zero() && self.missed.targets.is_empty()
    }

    pub(super) fn update(&mut self, passed: Duration, log: &Progress, leader: Leader) {
        self.missed.update(log.applied, log.leader_applied, passed);
        self.lost_leader_at
            .take_if(|at| log.applied >= log.leader_applied.min(*at));
        let reported = (log.term, log.cluster_committed);
        let (term, cluster_committed) = self.reported.replace(reported).unwrap_or(reported);
        // Reset the lag, so that a dead leader's silence doesn't count against its successor. Reset it only once until
        // this member has caught up, or the member would never notice its lag while leaders keep changing.
        if (leader == Leader::Unknown || log.term != term) && self.lost_leader_at.is_none() {
            self.lost_leader_at = Some(log.leader_applied);
            (self.lag, self.starved) = Default::default();
        }
        if leader.takes_calls() {
            (self.leaderless, self.is_left_behind) = (Duration::ZERO, false);
            let committed = log.cluster_committed.max(log.committed);
            self.commit.update(committed, log.last, passed);
            let deleted = log.applied + u64::from(log.is_deleting);
            self.delete.update(log.applied, deleted, passed);
        } else {
            // Don't set `is_left_behind` at the first update without a leader. The commit index may have risen just
            // before the leader died.
            self.is_left_behind |=
                !self.leaderless.is_zero() && log.cluster_committed > cluster_committed;
            self.leaderless += passed;
            (self.commit, self.delete) = Default::default();
        }
        // Measure the lag even if this member can't call the leader, because entries arrive over connections that the
        // leader opens. If this member's own connections flap, `leaderless` keeps being reset, and only the lag shows a
        // problem.
        if leader != Leader::Unknown {
            self.update_lag(passed, log);
        }
    }

    fn update_lag(&mut self, passed: Duration, log: &Progress) {
        let (last, applied, leader_applied) = (log.last, log.applied, log.leader_applied);
        self.lag.update(applied, leader_applied, passed);
        let intake = (last, log.arrivals);
        let before = std::mem::replace(&mut self.intake, intake);
        // Compare with the commit index too, not just the end of the log. A deposed leader's log ends with uncommitted
        // entries, which it can't apply and keeps until new ones replace them.
        let applicable = log.committed.min(last);
        let is_waiting =
            before.0 == last && (applicable..leader_applied).contains(&applied) && !log.is_writing;
        self.starved = match (is_waiting, before == intake) {
            (true, true) => self.starved + passed,
            // A link that drops large packets still delivers a few bytes each time the leader reconnects. So arrivals
            // count only if they continue.
            (true, false) => self.starved.saturating_sub(passed * ARRIVAL_WEIGHT),
            (false, _) => Duration::ZERO,
        };
    }
}

/// How long one log index has trailed another. For example, if the leader applied entry 10 three seconds ago and this
/// member still hasn't, the wait is three seconds.
///
/// This detects both a complete stall and a growing delay.
#[derive(Default)]
pub(super) struct Wait {
    /// The values not yet reached, in rising order, and when each was first seen.
    ///
    /// One target at a time isn't enough. If the index advances in bursts, that target would always be the last entry
    /// of a burst, which has waited least.
    targets: VecDeque<(u64, Duration)>,
    clock: Duration,
    pub(super) waited: Duration,
}

impl Wait {
    fn update(&mut self, reached: u64, wanted: u64, passed: Duration) {
        self.clock += passed;
        let mut newest = reached;
        self.targets.retain_mut(|(target, _)| {
            // A target can move backward, because a new leader may have applied fewer entries or truncated the log.
            *target = wanted.min(*target);
            let is_ahead = *target > newest;
            newest = newest.max(*target);
            is_ahead
        });
        if wanted > newest && self.targets.len() < TARGETS_MAX {
            self.targets.push_back((wanted, self.clock));
        }
        self.waited = self
            .targets
            .front()
            .map_or(Duration::ZERO, |(_, since)| self.clock - *since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The longest wait in seconds, with one pair of indexes per second.
    fn longest(indexes: impl IntoIterator<Item = (u64, u64)>) -> u64 {
        let mut wait = Wait::default();
        let waits = indexes.into_iter().map(|(reached, wanted)| {
            wait.update(reached, wanted, Duration::from_secs(1));
            wait.waited.as_secs()
        });
        waits.max().unwrap()
    }

    #[test]
    fn an_index_that_keeps_up_does_not_wait() {
        assert_eq!(longest((0..50).map(|_| (7, 7))), 0);
        assert_eq!(longest((0..50).map(|at| (at, at + 1))), 0);
    }

    #[test]
    fn wait_grows_if_the_index_stalls_or_keeps_falling_behind() {
        assert_eq!(longest((0..10).map(|_| (7, 8))), 9);
        assert!(longest((0..50).map(|at| (at, at * 2))) > 10);
    }

    #[test]
    fn index_that_advances_in_bursts_shows_the_wait_of_its_oldest_entry() {
        // Entry 11 misses the burst at second 20, and waits for the one at 30.
        let bursts = (0..99_u64).map(|at| ((at / 10 * 10).saturating_sub(10), at));
        assert_eq!(longest(bursts), 18);
    }

    #[test]
    fn wait_ends_when_the_awaited_entry_is_truncated() {
        assert_eq!(longest([(7, 9), (7, 9), (8, 8), (8, 8), (8, 8)]), 1);
    }
}
