//! A leader with a stalled disk or broken connections transfers leadership to a healthier member.
//!
//! Such a leader would otherwise never be replaced, because its heartbeats need neither a disk nor the connections that
//! followers dial. If no member is healthier, the leader stays, because an election on slow disks or links would only
//! stop writes altogether.

use crate::membership::successor;
use crate::schedule::{Check, Facts};
use quorate_base::canary::{Canary, planted};
use quorate_base::mark::reached;
use quorate_base::types::{HexId, NodeId, Position};
use quorate_proto::peer::MemberReport;
use quorate_raft::{Consensus, Role, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A leader gives up leadership if its commit or apply index is stuck for this many election timeouts.
const STANDSTILL_TIMEOUTS_MAX: u32 = 4;
/// A large range delete takes seconds on every member, so the leader's apply timeout grows by one second per 16 MiB
/// being deleted.
const DELETED_PER_SECOND: u64 = 16 << 20;
/// Another member's disk counts as better if it is this many times as fast.
const DISK_ADVANTAGE: u32 = 4;
/// The round trips that reconnecting takes after a reset. One connection is opened first and the others follow, each
/// with TCP's and TLS's handshakes. Then the followers' reports must arrive.
const RECONNECTION_ROUND_TRIPS: u32 = 12;
/// The longest wait for reconnecting. If the links stay broken, a successor must take over before clients' leases
/// expire.
const RECONNECTION_MAX: Duration = Duration::from_secs(3);

pub(super) struct StalledLeader<'a> {
    consensus: &'a Consensus,
    last_handover: Option<Instant>,
    unapplied: Standstill,
    uncommitted: Standstill,
    /// How long a majority has been unable to call this leader.
    unreachable: Duration,
    lossy: LossyLinks,
}

/// The voters' reports, including the leader's own.
#[derive(Clone)]
struct Voters<'a> {
    all: &'a [NodeId],
    reports: BTreeMap<NodeId, MemberReport>,
}

impl Check for StalledLeader<'_> {
    async fn check(&mut self, facts: &Facts) {
        let (consensus, status, passed) = (self.consensus, &*facts.status, facts.passed);
        // A deposed leader keeps its role until its disk has saved the new vote.
        let is_deposed = status.leader.is_some_and(|it| it != status.id);
        if status.role != Role::Leader || is_deposed {
            (
                self.unapplied,
                self.uncommitted,
                self.unreachable,
                self.lossy,
            ) = Default::default();
            refresh_write_delay(consensus, status);
            return;
        }
        let Some((stalled, better)) = self.diagnose(consensus, status, passed) else {
            return;
        };
        let pause = consensus.election_duration() * 4;
        let is_better = |node| better.contains(&node);
        if self.last_handover.is_none_or(|at| at.elapsed() > pause)
            && let Some(successor) = successor(status, consensus, is_better)
        {
            tracing::warn!(
                successor = %HexId(successor),
                name = consensus.name_of(successor),
                stalled,
                "leader is stalled; giving up leadership"
            );
            reached("stalled-leader-hands-over");
            self.last_handover = Some(Instant::now());
            // This fails only while consensus stops.
            consensus.transfer_leadership(successor).await.ok();
        }
    }

    fn patience(&self) -> Duration {
        match self.unreachable {
            Duration::ZERO => Duration::MAX,
            _ => Duration::ZERO,
        }
    }
}

impl<'a> StalledLeader<'a> {
    pub(super) fn new(consensus: &'a Consensus) -> Self {
        Self {
            consensus,
            last_handover: None,
            unapplied: Standstill::default(),
            uncommitted: Standstill::default(),
            unreachable: Duration::ZERO,
            lossy: LossyLinks::default(),
        }
    }

    /// If this leader is stalled, returns the name of the stalled component and the members that are healthier.
    fn diagnose(
        &mut self,
        consensus: &Consensus,
        status: &Status,
        passed: Duration,
    ) -> Option<(&'static str, Vec<NodeId>)> {
        let (me, limit) = (status.id, consensus.election_timeout());
        let voters = Voters::of(consensus, me, &status.voters);
        let index = |at: Option<Position>| at.map_or(0, |at| at.index);
        let (applied, committed) = (index(status.applied), index(status.committed));
        let last = status.last_log_index.unwrap_or(0);
        let unapplied = self.unapplied.age(applied, committed, passed);
        let uncommitted = self.uncommitted.age(committed, last, passed);
        // While commits are stuck, the leader appends nothing, so it wouldn't notice that its own disk hangs. That matters
        // if the followers are waiting for a snapshot from that disk.
        if uncommitted > limit * STANDSTILL_TIMEOUTS_MAX {
            consensus.log().probe_disk();
        }
        let has_more = |node| {
            status
                .matched
                .get(&node)
                .is_some_and(|at| index(*at) > committed)
        };
        let is_stuck = !uncommitted.is_zero() && !planted(Canary::UnreachableLeaderStays);
        let unaffected = self
            .lossy
            .update(&voters, me, |node| is_stuck && !has_more(node), passed);
        let distances = status
            .voters
            .iter()
            .map(|it| consensus.peers().last_distance(*it));
        let reconnection = reconnection_time(distances.collect());
        if !unaffected.is_empty()
            && self.lossy.waited > consensus.election_duration().max(reconnection)
        {
            return Some(("connections", unaffected));
        }
        let pending = consensus.log().oldest_pending().unwrap_or_default();
        // Planted bug: ignore whether the followers can call the leader.
        let is_reachable = voters.has_majority(me) || planted(Canary::UnreachableLeaderStays);
        self.unreachable = match is_reachable {
            true => Duration::ZERO,
            false => self.unreachable + passed,
        };
        // Finds the members that could commit without waiting for a slow disk. Returns `None` if there are none, or if
        // this leader is one of them.
        let faster_disks = |stall| {
            let is_fast = |report: &MemberReport| {
                Duration::from_millis(report.write_delay_ms.into()) * DISK_ADVANTAGE < stall
            };
            let able = voters.able_to_lead(|node| voters.reports.get(&node).map(is_fast));
            (!able.is_empty() && !able.contains(&me)).then_some(able)
        };
        if pending > limit
            && let Some(better) = faster_disks(pending)
        {
            reached("leader-log-stalled");
            return Some(("log", better));
        }
        // A follower whose disk hangs still answers heartbeats, so the leader can keep its majority and yet commit
        // nothing.
        if uncommitted > limit * STANDSTILL_TIMEOUTS_MAX
            && let Some(better) = faster_disks(uncommitted)
        {
            reached("leader-commits-stalled");
            return Some(("commits", better));
        }
        // RocksDB blocks writes when the disk can't keep up, so applying can stall while the log still works. Require
        // only the successor to have applied more than this leader, not a majority. The other members may be behind
        // only because they are waiting for this leader's snapshot.
        if unapplied > limit * STANDSTILL_TIMEOUTS_MAX + deletion(consensus) {
            let is_ahead = |node| {
                voters
                    .reports
                    .get(&node)
                    .is_some_and(|it| it.applied > applied)
            };
            let better = voters.others(me, |node| {
                is_ahead(node) && voters.reaches_majority(node, |_| true)
            });
            if !better.is_empty() {
                return Some(("state", better));
            }
        }
        let reachable = || voters.others(me, |node| voters.has_majority(node));
        (self.unreachable > limit.max(reconnection)).then(|| ("connections", reachable()))
    }
}

impl<'a> Voters<'a> {
    fn of(consensus: &Consensus, me: NodeId, all: &'a [NodeId]) -> Self {
        let report = |node: &NodeId| match *node == me {
            true => Some((me, consensus.report())),
            false => Some((*node, consensus.current_report(*node)?)),
        };
        let reports = all.iter().filter_map(report).collect();
        Self { all, reports }
    }

    fn others(&self, me: NodeId, wanted: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let voters = self.all.iter().copied();
        voters.filter(|node| *node != me && wanted(*node)).collect()
    }

    /// Whether this member has reported, and is connected to a majority.
    fn has_majority(&self, node: NodeId) -> bool {
        self.reports.contains_key(&node) && self.reaches_majority(node, |_| true)
    }

    /// The healthy members that are connected to a majority of members not known to be unhealthy. `is_well` returns
    /// `None` for a member that the leader has no contact with.
    fn able_to_lead(&self, is_well: impl Fn(NodeId) -> Option<bool>) -> Vec<NodeId> {
        let counts = |node| is_well(node) != Some(false);
        let is_able =
            |node: &NodeId| is_well(*node) == Some(true) && self.reaches_majority(*node, counts);
        self.all.iter().copied().filter(is_able).collect()
    }

    /// Whether a majority of the voters pass `counts`, and have working connections with `node` in both directions.
    fn reaches_majority(&self, node: NodeId, counts: impl Fn(NodeId) -> bool) -> bool {
        let fails = |from, to| {
            let report = self.reports.get(&from);
            report.is_some_and(|report| report.unreachable.contains(&to))
        };
        let voters = self.all.iter().copied();
        let connected = voters.filter(|other| !fails(node, *other) && !fails(*other, node));
        connected.filter(|other| counts(*other)).count() > self.all.len() / 2
    }
}

/// Tracks the leader's links that have failed while commits are stuck. A link that loses large packets seems to work
/// after each new dial, so such links may never all be down at the same moment. A link therefore counts as failed until
/// its follower has accepted an entry.
#[derive(Default)]
struct LossyLinks {
    failed: BTreeSet<NodeId>,
    /// How long the failed links have denied the leader a majority, while other members have had one.
    waited: Duration,
}

impl LossyLinks {
    /// Returns the members that can reach a majority while the leader can't. `is_awaited` says whether a stuck commit
    /// waits for a follower.
    ///
    /// The result is empty unless one of the `failed` links is down right now, because a link that has stayed up since
    /// its failure may just be slow.
    fn update(
        &mut self,
        voters: &Voters<'_>,
        me: NodeId,
        is_awaited: impl Fn(NodeId) -> bool,
        passed: Duration,
    ) -> Vec<NodeId> {
        let mut voters = voters.clone();
        let own = &mut voters.reports.entry(me).or_default().unreachable;
        self.failed.extend(own.iter());
        self.failed.retain(|node| is_awaited(*node));
        let is_failing = own.iter().any(|node| self.failed.contains(node));
        own.extend(&self.failed);
        let is_blocked = !self.failed.is_empty() && !voters.has_majority(me);
        let able = voters.others(me, |node| is_blocked && voters.has_majority(node));
        self.waited = if able.is_empty() {
            Duration::ZERO
        } else {
            self.waited + passed
        };
        if is_failing { able } else { Vec::new() }
    }
}

/// How long the nearest majority needs to reconnect after a reset. `distances` has each voter's round trip, and zero for the leader.
fn reconnection_time(mut distances: Vec<Duration>) -> Duration {
    distances.sort_unstable();
    let distance = distances
        .get(distances.len() / 2)
        .copied()
        .unwrap_or_default();
    distance
        .saturating_mul(RECONNECTION_ROUND_TRIPS)
        .min(RECONNECTION_MAX)
}

/// Probes a follower's disk to refresh its write delay. A follower that waits for a snapshot writes nothing, so it
/// would keep reporting a hang that has ended. A stalled leader would then see no healthy majority to hand over to.
fn refresh_write_delay(consensus: &Consensus, status: &Status) {
    let lacks_entries = status.cluster_committed.map(|at| at.index) > status.last_log_index;
    if lacks_entries && consensus.log().write_delay() > consensus.election_timeout() {
        consensus.log().probe_disk();
    }
}

/// How long the range delete that is being applied may take.
fn deletion(consensus: &Consensus) -> Duration {
    Duration::from_secs(consensus.store().load().in_hand() / DELETED_PER_SECOND)
}

/// A log index, and how long it has been stuck while there were entries to process.
#[derive(Default)]
struct Standstill(u64, Duration);

impl Standstill {
    fn age(&mut self, reached: u64, wanted: u64, passed: Duration) -> Duration {
        *self = match self.0 == reached && wanted > reached {
            true => Self(reached, self.1 + passed),
            false => Self(reached, Duration::ZERO),
        };
        self.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_stalled_only_if_there_are_entries_to_apply() {
        let mut standstill = Standstill::default();
        let mut age = |applied, committed, seconds| {
            let passed = Duration::from_secs(seconds);
            standstill.age(applied, committed, passed).as_secs()
        };
        assert_eq!(age(7, 7, 0), 0);
        assert_eq!(age(7, 7, 100), 0, "nothing to do");
        assert_eq!(age(7, 9, 1), 1);
        assert_eq!(age(7, 12, 2), 3);
        assert_eq!(age(8, 12, 1), 0, "an entry was applied");
        assert_eq!(age(8, 12, 2), 2);
        assert_eq!(age(12, 12, 1), 0);
    }

    #[test]
    fn leader_waits_longer_for_connections_only_if_its_majority_is_distant() {
        let wait = |millis: [u64; 3]| {
            reconnection_time(millis.map(Duration::from_millis).to_vec()).as_millis()
        };
        assert_eq!(
            [[0, 300, 1], [200, 0, 100], [0, 900, 900]].map(wait),
            [12, 1200, 3000]
        );
    }

    /// Each pair is a member that has reported, and those that it can't call.
    fn voters<'a>(all: &'a [NodeId], reports: &[(NodeId, &[NodeId])]) -> Voters<'a> {
        let report = |unreachable: &[NodeId]| MemberReport {
            unreachable: unreachable.to_vec(),
            ..MemberReport::default()
        };
        let reports = reports.iter().map(|(node, it)| (*node, report(it)));
        let reports = reports.collect();
        Voters { all, reports }
    }

    fn with_majority(reports: &[(NodeId, &[NodeId])]) -> Vec<NodeId> {
        let voters = voters(&[1, 2, 3], reports);
        voters.others(0, |node| voters.has_majority(node))
    }

    #[test]
    fn successor_can_count_on_members_that_the_leader_cannot_reach() {
        let able = |voters: Voters<'_>, hung: &[NodeId]| {
            let is_heard = |node| voters.reports.contains_key(&node);
            voters.able_to_lead(|node| is_heard(node).then(|| !hung.contains(&node)))
        };
        let three = &[1, 2, 3];
        assert_eq!(able(voters(three, &[(1, &[3]), (2, &[])]), &[1]), [2]);
        assert!(able(voters(three, &[(1, &[3]), (2, &[3])]), &[1]).is_empty());
        assert!(able(voters(three, &[(1, &[]), (2, &[]), (3, &[])]), &[1, 3]).is_empty());
        let five = voters(&[1, 2, 3, 4, 5], &[(1, &[4, 5]), (2, &[]), (3, &[])]);
        assert_eq!(able(five, &[3]), [2]);
    }

    #[test]
    fn leadership_requires_two_way_connections_to_a_majority() {
        assert_eq!(with_majority(&[(1, &[]), (2, &[1]), (3, &[1])]), [2, 3]);
        assert_eq!(with_majority(&[(1, &[2, 3]), (2, &[]), (3, &[])]), [2, 3]);
        assert_eq!(with_majority(&[(1, &[]), (2, &[1]), (3, &[])]), [1, 2, 3]);
    }

    #[test]
    fn links_that_fail_in_turn_count_together_until_an_entry_gets_through() {
        let mut lossy = LossyLinks::default();
        let mut see = |failing: &[NodeId], awaited: &[NodeId]| {
            let voters = voters(&[1, 2, 3], &[(1, failing), (2, &[]), (3, &[])]);
            let able = lossy.update(
                &voters,
                1,
                |it| awaited.contains(&it),
                Duration::from_secs(1),
            );
            (able, lossy.waited.as_secs())
        };
        assert_eq!(see(&[2], &[2, 3]), (vec![], 0));
        assert_eq!(see(&[3], &[2, 3]), (vec![2, 3], 1));
        assert_eq!(see(&[], &[2, 3]), (vec![], 2), "the links may be slow");
        assert_eq!(see(&[2], &[2, 3]), (vec![2, 3], 3));
        assert_eq!(see(&[], &[3]), (vec![], 0));
        assert_eq!(see(&[], &[2, 3]), (vec![], 0));
    }

    #[test]
    fn silent_or_isolated_member_is_not_a_successor() {
        assert!(with_majority(&[(1, &[2, 3])]).is_empty());
        assert!(with_majority(&[(1, &[3]), (2, &[1, 3])]).is_empty());
    }
}
