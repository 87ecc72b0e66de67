//! The health reports that members send in their responses to heartbeats and probes. A leader uses them to find a
//! healthier member, and every member uses them to estimate how long an election takes.

use super::facade::Consensus;
use quorate_base::types::NodeId;
use quorate_proto::peer::MemberReport;
use std::time::Duration;

/// How long a report stays valid. Followers get each other's reports only once a second, from their probes.
pub(super) const REPORT_LIFETIME: Duration = Duration::from_secs(3);
/// A member whose log writes take this long is as useless to a quorum as an offline one.
pub const HUNG_AFTER: Duration = Duration::from_secs(3);

impl Consensus {
    /// This member's own report.
    pub fn report(&self) -> MemberReport {
        let write_delay = self.log().write_delay();
        MemberReport {
            unreachable: self.peers().unreachable(),
            write_delay_ms: u32::try_from(write_delay.as_millis()).unwrap_or(u32::MAX),
            applied: *self.applied().borrow(),
            has_leader: self.has_leader(),
            has_unusable_state: self.is_stuck(),
            is_unwatched: !self.inner.hub.has_watchers(),
            // The peer service fills in this field.
            knows_damage: false,
            leader_priority: self.leader_priority(),
        }
    }

    pub fn leader_priority(&self) -> i32 {
        self.inner.leader_priority
    }

    /// The priority that another member has recently reported.
    pub fn leader_priority_of(&self, node: NodeId) -> Option<i32> {
        let report = self.links().peers().of(node).report(REPORT_LIFETIME);
        report.map(|it| it.leader_priority)
    }

    /// Whether another member has recently reported that it can't serve from its state.
    pub fn has_unusable_state(&self, node: NodeId) -> bool {
        let report = self.links().peers().of(node).report(REPORT_LIFETIME);
        report.is_some_and(|it| it.has_unusable_state)
    }

    /// Whether another member has recently reported damage. It can then stop for a repair at any moment.
    pub fn knows_damage(&self, node: NodeId) -> bool {
        let report = self.links().peers().of(node).report(REPORT_LIFETIME);
        report.is_some_and(|it| it.knows_damage)
    }

    /// The report of a follower that is currently responding to heartbeats.
    pub fn current_report(&self, node: NodeId) -> Option<MemberReport> {
        let links = self.links();
        links.peers().of(node).report(links.election_timeout(node))
    }

    /// The log write delay that another member recently reported. It keeps growing while its disk hangs.
    pub fn write_delay_of(&self, node: NodeId) -> Option<Duration> {
        let report = self.links().peers().of(node).report(REPORT_LIFETIME)?;
        Some(Duration::from_millis(report.write_delay_ms.into()))
    }

    pub fn has_hung_disk(&self, node: NodeId) -> bool {
        self.write_delay_of(node) > Some(HUNG_AFTER)
    }

    /// The other members that have reported within this time that they have a leader.
    pub fn peers_with_leader(&self, within: Duration) -> Vec<(NodeId, MemberReport)> {
        if within.is_zero() {
            return Vec::new();
        }
        let meters = self.links().peers().all().into_iter();
        let reports =
            meters.filter_map(|(node, it)| Some((node, it.report(within.min(REPORT_LIFETIME))?)));
        reports.filter(|(_, report)| report.has_leader).collect()
    }

    /// Estimates how long a write through this member travels on the network: one round trip to the leader, and one to
    /// the nearest majority. It is zero if either doesn't respond.
    pub fn write_distance(&self) -> Duration {
        let status = self.status();
        let distance = |node| match node == status.id {
            true => Some(Duration::ZERO),
            false => self.peers().distance(node),
        };
        let mut voters = Vec::from_iter(status.voters.iter().copied().filter_map(distance));
        voters.sort_unstable();
        let legs = status
            .leader
            .and_then(distance)
            .zip(voters.get(status.voters.len() / 2));
        legs.map_or(Duration::ZERO, |(leader, majority)| leader + *majority)
    }

    /// The log write delay of the fastest majority of voters, which extends the time allowed for an election.
    ///
    /// It is zero if recent delays aren't known for a majority. This member may be partitioned then, and shouldn't
    /// allow extra time for an election that can't happen.
    pub(super) fn majority_write_delay(&self, voters: &[NodeId]) -> Duration {
        let links = self.links();
        let delays = voters.iter().filter_map(|node| {
            if *node == links.me().node {
                return Some(self.log().write_delay());
            }
            self.write_delay_of(*node)
        });
        let mut delays = Vec::from_iter(delays);
        delays.sort_unstable();
        delays.get(voters.len() / 2).copied().unwrap_or_default()
    }
}
