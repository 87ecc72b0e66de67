//! A leader hands over to a voter with a higher `--leader-priority`, once that has been healthy and caught up for a while.
//!
//! Elections ignore priorities, so they never wait for a preferred member. A member that keeps losing leadership has to stay
//! healthy for longer each time, so leadership doesn't flap. Every member counts those losses, because any of them may lead next.

use crate::membership::successor;
use crate::schedule::{Check, Facts, SECOND};
use quorate_base::types::{HexId, NodeId, Position};
use quorate_proto::peer::MemberReport;
use quorate_raft::{Consensus, Role, Stopwatch};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How long a member must have been fit to lead.
const WAIT_MIN: Duration = Duration::from_secs(5);
/// Each loss of leadership multiplies the wait by this.
const WAIT_FACTOR: u32 = 3;
const WAIT_MAX: Duration = Duration::from_hours(1);
const LOSSES_FORGOTTEN_AFTER: Duration = Duration::from_hours(2);
/// A member counts as caught up if it has applied what was committed this long ago.
const LAG_MAX: Duration = Duration::from_secs(2);

pub(super) struct PreferredLeader<'a> {
    consensus: &'a Consensus,
    /// Counts idle waits in full, so that losses are forgotten in time.
    stopwatch: Stopwatch,
    probation: Probation,
    /// The commit index at each recent check, oldest first. Empty unless a voter is preferred to this leader.
    commits: VecDeque<(Duration, u64)>,
}

impl Check for PreferredLeader<'_> {
    async fn check(&mut self, facts: &Facts) {
        let (consensus, status) = (self.consensus, &*facts.status);
        self.probation.advance(self.stopwatch.lap(), status.leader);
        let leads = status.role == Role::Leader && status.leader == Some(status.id);
        let others = status.voters.iter().filter(|it| leads && **it != status.id);
        let reports = BTreeMap::from_iter(
            others.filter_map(|it| Some((*it, consensus.current_report(*it)?))),
        );
        let is_preferred =
            |report: &MemberReport| report.leader_priority > consensus.leader_priority();
        if !reports.values().any(is_preferred) {
            self.commits.clear();
            self.probation.choose(&[]);
            return;
        }
        let index = |at: Option<Position>| at.map_or(0, |at| at.index);
        self.note_commit(index(status.committed));
        let (own, timeout) = (consensus.report(), consensus.election_timeout());
        let (peers, settled) = (consensus.peers(), self.committed_before(LAG_MAX));
        let is_fit = |(node, report): &(&NodeId, &MemberReport)| {
            is_preferred(report)
                && is_healthy(**node, report, &own, &reports, timeout)
                && report.applied >= settled
                && peers.has_disk_space(**node)
                && !peers.is_stopping(**node)
        };
        let fit = Vec::from_iter(
            reports
                .iter()
                .filter(is_fit)
                .map(|(node, it)| (*node, it.leader_priority)),
        );
        let chosen = self.probation.choose(&fit);
        // Choose only a successor that is nearly caught up, because writes block from the transfer until it has every
        // entry.
        let recent = self.committed_before(timeout / 2);
        let is_close = |node| {
            status
                .matched
                .get(&node)
                .is_some_and(|it| index(*it) >= recent)
        };
        if let Some(to) = successor(status, consensus, |it| chosen.contains(&it) && is_close(it)) {
            tracing::info!(to = %HexId(to), name = consensus.name_of(to), "handing over leadership to a member with a higher priority");
            self.probation.offer(to);
            // This fails only while consensus stops.
            consensus.transfer_leadership(to).await.ok();
        }
    }

    fn patience(&self) -> Duration {
        self.commits
            .back()
            .map_or(Duration::MAX, |_| Duration::ZERO)
    }
}

impl<'a> PreferredLeader<'a> {
    pub(super) fn new(consensus: &'a Consensus) -> Self {
        Self {
            consensus,
            stopwatch: Stopwatch::start(SECOND),
            probation: Probation::default(),
            commits: VecDeque::new(),
        }
    }

    fn note_commit(&mut self, index: u64) {
        let now = self.probation.now;
        self.commits.push_back((now, index));
        while self.commits.get(1).is_some_and(|it| it.0 + LAG_MAX <= now) {
            self.commits.pop_front();
        }
    }

    /// The commit index as of `age` ago, or else the oldest known one.
    fn committed_before(&self, age: Duration) -> u64 {
        let found = self
            .commits
            .iter()
            .rfind(|it| it.0 + age <= self.probation.now);
        found.or(self.commits.front()).map_or(0, |it| it.1)
    }
}

/// Whether `node` would be at least as healthy a leader as this member, whose report is `own`. If it weren't, the
/// checks for an unhealthy leader would just move leadership again.
fn is_healthy(
    node: NodeId,
    report: &MemberReport,
    own: &MemberReport,
    followers: &BTreeMap<NodeId, MemberReport>,
    election_timeout: Duration,
) -> bool {
    let is_called_by_all = followers
        .values()
        .chain([own])
        .all(|it| !it.unreachable.contains(&node));
    is_called_by_all
        && report
            .unreachable
            .iter()
            .all(|it| own.unreachable.contains(it))
        && report.has_leader
        && !report.knows_damage
        && !report.has_unusable_state
        && Duration::from_millis(report.write_delay_ms.into()) < election_timeout / 2
}

/// Decides which preferred voters have been healthy and caught up for long enough to take over. It reads no clock.
#[derive(Default)]
struct Probation {
    now: Duration,
    /// The last leader that was known.
    leader: Option<NodeId>,
    /// The member that was last asked to lead. The offer is counted as a loss right away, so that a failed transfer
    /// counts too.
    offered: Option<NodeId>,
    fit_since: BTreeMap<NodeId, Duration>,
    /// How often each member has lost leadership or failed to take it, and when it last did.
    losses: BTreeMap<NodeId, (u32, Duration)>,
}

impl Probation {
    fn advance(&mut self, passed: Duration, leader: Option<NodeId>) {
        self.now += passed;
        self.losses
            .retain(|_, it| self.now < it.1 + LOSSES_FORGOTTEN_AFTER);
        if leader.is_some() && leader != self.leader {
            let former = std::mem::replace(&mut self.leader, leader);
            let counted = self.offered.take_if(|it| Some(*it) != leader);
            if let Some(former) = former.filter(|it| Some(*it) != counted) {
                self.note_loss(former);
            }
        }
    }

    fn note_loss(&mut self, node: NodeId) {
        let (count, at) = self.losses.entry(node).or_default();
        (*count, *at) = (count.saturating_add(1), self.now);
    }

    fn offer(&mut self, node: NodeId) {
        self.fit_since.clear();
        self.offered = Some(node);
        self.note_loss(node);
    }

    fn wait(&self, node: NodeId) -> Duration {
        let losses = self.losses.get(&node).map_or(0, |it| it.0);
        WAIT_MIN
            .saturating_mul(WAIT_FACTOR.saturating_pow(losses))
            .min(WAIT_MAX)
    }

    /// `fit` has the members that could take over now, with their priorities. Among those that have been fit for long
    /// enough, returns the ones with the highest priority.
    fn choose(&mut self, fit: &[(NodeId, i32)]) -> Vec<NodeId> {
        let since = |node| self.fit_since.get(&node).copied().unwrap_or(self.now);
        self.fit_since = fit.iter().map(|it| (it.0, since(it.0))).collect();
        let due = || {
            fit.iter()
                .filter(|it| self.now >= self.fit_since[&it.0] + self.wait(it.0))
        };
        let highest = due().map(|it| it.1).max();
        due()
            .filter(|it| Some(it.1) == highest)
            .map(|it| it.0)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The seconds for which member 1 leads until it chooses one of `fit`, and its choice.
    fn next_choice(probation: &mut Probation, fit: &[(NodeId, i32)]) -> (u64, Vec<NodeId>) {
        let mut choices = (0..10_000).map(|seconds| {
            probation.advance(SECOND, Some(1));
            (seconds, probation.choose(fit))
        });
        choices.find(|it| !it.1.is_empty()).unwrap()
    }

    #[test]
    fn the_highest_priority_is_chosen_after_an_unbroken_wait() {
        let mut probation = Probation::default();
        let fit = [(2, 1), (3, 7), (4, 7)];
        assert_eq!(next_choice(&mut probation, &fit), (5, vec![3, 4]));
        assert_eq!(probation.choose(&fit[..1]), [2]);
        assert_eq!(next_choice(&mut probation, &fit[1..]), (5, vec![3, 4]));
    }

    #[test]
    fn a_member_that_keeps_losing_or_refusing_leadership_waits_ever_longer() {
        for winner in [1, 2, 3] {
            let mut probation = Probation::default();
            for wait in [5, 15, 45, 135, 405, 1215, 3600] {
                assert_eq!(next_choice(&mut probation, &[(2, 1)]).0, wait, "{winner}");
                probation.offer(2);
                probation.advance(SECOND, None);
                probation.advance(SECOND, Some(winner));
            }
            probation.advance(SECOND, Some(1));
            probation.advance(LOSSES_FORGOTTEN_AFTER, Some(1));
            assert_eq!(next_choice(&mut probation, &[(2, 1)]).0, 5);
        }
    }

    #[test]
    fn a_member_with_worse_links_or_files_than_the_leader_is_not_healthy() {
        let well = MemberReport {
            has_leader: true,
            ..MemberReport::default()
        };
        let without = |node| MemberReport {
            unreachable: vec![node],
            ..well.clone()
        };
        let check = |report: &MemberReport, own: &MemberReport, third: &MemberReport| {
            is_healthy(2, report, own, &[(3, third.clone())].into(), SECOND)
        };
        assert!(check(&well, &well, &well));
        assert!(check(&without(4), &without(4), &well), "a member is down");
        assert!(!check(&without(3), &well, &well));
        assert!(!check(&well, &well, &without(2)));
        assert!(!check(
            &MemberReport {
                write_delay_ms: 500,
                ..well.clone()
            },
            &well,
            &well
        ));
        assert!(!check(
            &MemberReport {
                knows_damage: true,
                ..well.clone()
            },
            &well,
            &well
        ));
    }
}
