//! Decides when a replica takes a failed voter's vote. It reads no clock and does no I/O.
//!
//! A wrong decision is safe, because a swap is two ordinary membership changes and removes no member. The waits here
//! only avoid needless swaps.

use super::rules::quorum;
use quorate_base::types::NodeId;
use quorate_raft::LostVote;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a member must have been healthy to be trusted, unless `--replace-after` is shorter.
const PROBATION: Duration = Duration::from_secs(10);
/// The factor for that wait if one of the two members in a swap has failed recently.
const PROBATION_FACTOR: u32 = 3;
/// How long the loss of a vote counts as recent.
const LOSS_REMEMBERED: Duration = Duration::from_hours(1);
/// A member that is expected back gets this many times `--replace-after`.
const AWAY_FACTOR: u32 = 10;

/// How many members can fail without stopping the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tolerance {
    pub at_once: usize,
    /// With enough time between two failures for a swap.
    pub in_turn: usize,
}

/// `spares` are the healthy replicas that may take a vote. Returns `None` if there is no quorum.
pub fn tolerance(voters: usize, healthy_voters: usize, spares: usize) -> Option<Tolerance> {
    let at_once = healthy_voters.checked_sub(quorum(voters))?;
    // A swap needs a quorum, which fewer than three voters lose with their first failure.
    let usable = if voters > quorum(voters) { spares } else { 0 };
    Some(Tolerance {
        at_once,
        in_turn: at_once + usable,
    })
}

/// Whether a member has lost its vote through a failure within the hour. No swap begins by itself between two such members.
pub fn has_failed_recently(lost_vote: Option<LostVote>, now_ms: u64) -> bool {
    // The loss has another member's time, which can be ahead of this one's.
    let age = |it: LostVote| Duration::from_millis(now_ms.abs_diff(it.at_ms));
    lost_vote.is_some_and(|it| it.is_automatic && age(it) < LOSS_REMEMBERED)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Voter,
    /// It got a vote in a swap whose second entry is still missing.
    Chosen,
    Replica,
    /// A learner, or an added voter that has never started. Only an operator changes these.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// It could take a vote right now.
    Fit,
    /// It works as a voter, but is behind, short of disk space or damaged.
    Working,
    /// It has stopped cleanly, or is starting.
    Away,
    /// It is repairing its files, and has got this far.
    Repairing(u64),
    /// It is silent, or its disk hangs.
    Down,
}

impl Health {
    fn works(self) -> bool {
        matches!(self, Self::Fit | Self::Working)
    }
}

/// Another member, as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    pub id: NodeId,
    pub role: Role,
    pub health: Health,
    pub lost_vote: Option<LostVote>,
    /// The round-trip time from the leader.
    pub distance: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    /// The time that counts toward `--replace-after`. A short recovery doesn't reset it, or a member that crashes in a
    /// loop would keep its vote.
    failed: Duration,
    /// The furthest that a repair has got since the member last worked. Repeating earlier work is no progress.
    repaired: u64,
    /// These two are the lengths of the current periods.
    working: Duration,
    fit: Duration,
}

/// What one leader has observed in its term.
pub(super) struct Spares {
    replace_after: Duration,
    records: BTreeMap<NodeId, (Seen, Record)>,
}

impl Spares {
    pub(super) fn new(replace_after: Duration) -> Self {
        Self {
            replace_after,
            records: BTreeMap::new(),
        }
    }

    fn probation(&self) -> Duration {
        PROBATION.min(self.replace_after)
    }

    /// `passed` is how long this process has run since the last call.
    pub(super) fn observe(&mut self, members: &[Seen], passed: Duration) {
        let probation = self.probation();
        let advance = |member: &Seen| {
            let (before, mut record) = *self.records.get(&member.id)?;
            // The change can have happened a moment ago, and no wait may end early.
            let passed = if before.health == member.health {
                passed
            } else {
                Duration::ZERO
            };
            // Don't hold what happened to a replica against the voter that it has become.
            if before.role != member.role {
                record.failed = Duration::ZERO;
            }
            let lasted = |holds, since| {
                if holds {
                    since + passed
                } else {
                    Duration::ZERO
                }
            };
            record.working = lasted(member.health.works(), record.working);
            record.fit = lasted(member.health == Health::Fit, record.fit);
            match member.health {
                _ if member.role == Role::Chosen => record.failed += passed,
                Health::Repairing(progress) if progress > record.repaired => {
                    (record.failed, record.repaired) = (Duration::ZERO, progress);
                }
                Health::Down | Health::Repairing(_) => record.failed += passed,
                Health::Away => record.failed += passed / AWAY_FACTOR,
                _ if record.working >= probation => {
                    (record.failed, record.repaired) = Default::default();
                }
                _ => {}
            }
            Some(record)
        };
        let advanced = |it: &Seen| (it.id, (*it, advance(it).unwrap_or_default()));
        self.records = members.iter().map(advanced).collect();
    }

    fn record(&self, member: &Seen) -> Record {
        self.records
            .get(&member.id)
            .map_or_else(Record::default, |it| it.1)
    }

    /// The member whose vote should move. Raft is a voter short while a swap is unfinished, so that comes first.
    pub(super) fn failed<'a>(&self, members: &'a [Seen]) -> Option<&'a Seen> {
        if self.replace_after.is_zero() {
            return None;
        }
        if let Some(chosen) = members.iter().find(|it| it.role == Role::Chosen) {
            let is_late = self.record(chosen).failed >= self.probation();
            return (is_late && chosen.health != Health::Fit).then_some(chosen);
        }
        let is_out = |it: &&Seen| it.role == Role::Voter && !it.health.works();
        let overdue = members
            .iter()
            .filter(is_out)
            .filter(|it| self.record(it).failed >= self.replace_after);
        // Prefer the member with the cleanest record, because the fewest spares are barred from replacing it.
        overdue.min_by_key(|it| it.lost_vote.map(|it| it.at_ms))
    }

    /// The replica that should take the vote of `old`: preferably one that hasn't failed recently, and then the nearest.
    ///
    /// If both members have lost a vote within the hour, they are probably taking turns to fail, so the vote stays. An
    /// unfinished swap is exempt, because Raft is a voter short until it ends.
    pub(super) fn spare_for(&self, old: &Seen, members: &[Seen], now_ms: u64) -> Option<NodeId> {
        let has_failed = |it: &Seen| has_failed_recently(it.lost_vote, now_ms);
        let is_trusted = |new: &&Seen| match (has_failed(old), has_failed(new)) {
            (false, false) => self.record(new).fit >= self.probation(),
            (true, true) if old.role != Role::Chosen => false,
            _ => self.record(new).fit >= self.probation() * PROBATION_FACTOR,
        };
        let replicas = members
            .iter()
            .filter(|it| it.role == Role::Replica && it.health == Health::Fit);
        let best = replicas
            .filter(is_trusted)
            .min_by_key(|it| (has_failed(it), it.distance));
        best.map(|it| it.id)
    }
}

#[cfg(test)]
mod tests {
    use super::Health::{Away, Down, Fit, Repairing, Working};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    /// Member 1 leads, 2 and 3 vote, and the rest are replicas.
    struct Cluster {
        spares: Spares,
        members: Vec<Seen>,
        seconds: u64,
    }

    impl Cluster {
        fn with_replicas(count: u64) -> Self {
            let member = |id| Seen {
                id,
                role: if id <= 3 { Role::Voter } else { Role::Replica },
                health: Fit,
                lost_vote: None,
                distance: Duration::from_millis(id),
            };
            let mut cluster = Self {
                spares: Spares::new(MINUTE),
                members: (2..=3 + count).map(member).collect(),
                seconds: 0,
            };
            cluster.run(1, &[]);
            cluster
        }

        fn member(&mut self, id: NodeId) -> &mut Seen {
            self.members.iter_mut().find(|it| it.id == id).unwrap()
        }

        /// Lets time pass in which all members but `unfit` are fit. Returns the swaps, each after how many seconds.
        fn run(&mut self, seconds: u64, unfit: &[(NodeId, Health)]) -> Vec<(u64, NodeId, NodeId)> {
            for member in &mut self.members {
                member.health = unfit
                    .iter()
                    .find(|it| it.0 == member.id)
                    .map_or(Fit, |it| it.1);
            }
            self.spares.observe(&self.members, Duration::ZERO);
            let swap = |second| {
                self.seconds += 1;
                let at_ms = self.seconds * 1000;
                self.spares.observe(&self.members, SECOND);
                let old = *self.spares.failed(&self.members)?;
                let to = self.spares.spare_for(&old, &self.members, at_ms)?;
                self.member(to).role = Role::Voter;
                let demoted = self.member(old.id);
                demoted.role = Role::Replica;
                demoted.lost_vote = Some(LostVote {
                    to,
                    at_ms,
                    is_automatic: true,
                });
                Some((second, old.id, to))
            };
            (1..=seconds).filter_map(swap).collect()
        }
    }

    #[test]
    fn the_nearest_fit_replica_takes_the_vote_after_the_timeout() {
        assert_eq!(
            Cluster::with_replicas(3).run(99, &[(3, Down), (4, Working)]),
            [(60, 3, 5)]
        );
        assert_eq!(Cluster::with_replicas(1).run(999, &[(3, Working)]), []);
        assert_eq!(Cluster::with_replicas(0).run(999, &[(3, Down)]), []);
        let mut off = Cluster::with_replicas(1);
        off.spares = Spares::new(Duration::ZERO);
        assert_eq!(off.run(999, &[(3, Down)]), []);
        let mut late = Cluster::with_replicas(1);
        assert_eq!(late.run(99, &[(3, Down), (4, Working)]), []);
        assert_eq!(late.run(99, &[(3, Down)]), [(10, 3, 4)]);
    }

    #[test]
    fn the_time_before_a_failure_was_noticed_does_not_count() {
        let mut cluster = Cluster::with_replicas(1);
        cluster.member(3).health = Down;
        cluster.spares.observe(&cluster.members, MINUTE);
        assert_eq!(cluster.run(99, &[(3, Down)]), [(60, 3, 4)]);
    }

    #[test]
    fn a_clean_stop_gets_ten_minutes_and_a_rolling_reboot_moves_no_vote() {
        assert_eq!(
            Cluster::with_replicas(1).run(999, &[(3, Away)]),
            [(600, 3, 4)]
        );
        let mut cluster = Cluster::with_replicas(1);
        for id in [2, 3, 4, 2, 3, 4] {
            assert_eq!(cluster.run(500, &[(id, Away)]), []);
            assert_eq!(cluster.run(2, &[(id, Down)]), []);
            assert_eq!(cluster.run(1, &[]), []);
        }
    }

    #[test]
    fn a_repair_keeps_the_vote_for_as_long_as_it_gets_further() {
        let mut cluster = Cluster::with_replicas(1);
        for progress in 1..100 {
            assert_eq!(cluster.run(50, &[(3, Repairing(progress))]), []);
        }
        assert_eq!(cluster.run(99, &[(3, Repairing(100))]), [(60, 3, 4)]);

        let swaps = |healthy| {
            let mut cluster = Cluster::with_replicas(1);
            let attempt = |_| {
                let copy = [1, 2].map(|it| cluster.run(20, &[(3, Repairing(it))]));
                [copy.concat(), cluster.run(healthy, &[])].concat()
            };
            (0..10).flat_map(attempt).count()
        };
        assert_eq!(
            (swaps(0), swaps(10)),
            (1, 0),
            "only a new repair starts over"
        );
    }

    #[test]
    fn a_crash_loop_counts_as_one_failure_but_separate_outages_do_not() {
        let swaps = |up| {
            let mut cluster = Cluster::with_replicas(1);
            let round = |_| [cluster.run(25, &[(3, Down)]), cluster.run(up, &[])].concat();
            (0..10).flat_map(round).count()
        };
        assert_eq!((swaps(2), swaps(10)), (1, 0));
    }

    #[test]
    fn members_that_take_turns_to_fail_cause_two_swaps_an_hour() {
        for turn in [5, 30, 61, 100, 600] {
            let mut cluster = Cluster::with_replicas(1);
            let turns = (0..3600 / turn).map(|it| 3 + it % 2);
            let swaps = turns
                .flat_map(|id| cluster.run(turn, &[(id, Down)]))
                .count();
            assert!(swaps <= 2, "{swaps} swaps with turns of {turn} s");
        }
        let mut cluster = Cluster::with_replicas(1);
        assert_eq!(cluster.run(60, &[(3, Down)]), [(60, 3, 4)]);
        assert_eq!(cluster.run(60, &[(4, Down)]), [(60, 4, 3)]);
        assert_eq!(cluster.run(9999, &[(3, Down)]), [(3540, 3, 4)]);
    }

    #[test]
    fn an_unfinished_swap_moves_on_to_another_replica_or_back() {
        for (replicas, old, expected) in [(2, Down, (10, 4, 5)), (1, Fit, (30, 4, 3))] {
            let mut cluster = Cluster::with_replicas(replicas);
            assert_eq!(cluster.run(60, &[(3, Down)]), [(60, 3, 4)]);
            cluster.member(4).role = Role::Chosen;
            assert_eq!(cluster.run(99, &[(3, old), (4, Down)]), [expected]);
        }
    }

    #[test]
    fn an_unfinished_swap_goes_back_although_both_members_have_failed_recently() {
        let mut cluster = Cluster::with_replicas(1);
        assert_eq!(cluster.run(60, &[(3, Down)]), [(60, 3, 4)]);
        assert_eq!(cluster.run(60, &[(4, Down)]), [(60, 4, 3)]);
        cluster.member(3).role = Role::Chosen;
        assert_eq!(cluster.run(99, &[(3, Down)]), [(30, 3, 4)]);
    }

    #[test]
    fn spares_add_to_the_failures_in_turn_only_if_a_swap_can_find_a_quorum() {
        let count = |voters, healthy, spares| {
            tolerance(voters, healthy, spares).map(|it| (it.at_once, it.in_turn))
        };
        assert_eq!(count(3, 3, 2), Some((1, 3)));
        assert_eq!(count(3, 2, 1), Some((0, 1)));
        assert_eq!(count(5, 5, 0), Some((2, 2)));
        assert_eq!(count(2, 2, 5), Some((0, 0)));
        assert_eq!(count(3, 1, 5), None);
    }
}
