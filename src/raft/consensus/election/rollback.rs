//! A member whose disk was rolled back has lost entries without knowing it. Together with a lagging member, it could
//! elect a leader that lacks committed entries. So no member supports a candidate whose log ends before an entry that a
//! voter has applied.
//!
//! With intact disks such a candidate can't win anyway, so this rule delays no election.

use crate::consensus::facade::Consensus;
use crate::consensus::reports::REPORT_LIFETIME;
use quorate_base::types::Position;
use quorate_proto::peer::MemberReport;

impl Consensus {
    /// The recent reports of the voters that have applied entries beyond `last`. Voters with a full or hung disk are
    /// left out. They can't win an election, so waiting for them would leave the cluster leaderless until their disks
    /// recover.
    pub(super) fn voters_beyond(&self, last: Option<Position>) -> Vec<MemberReport> {
        let (peers, membership) = (self.peers(), self.effective_membership().membership);
        let voters = membership
            .voter_ids()
            .filter(|it| *it != self.links().me().node);
        voters
            .filter(|it| !peers.is_on_standby(*it) && !self.has_hung_disk(*it))
            .filter_map(|it| peers.of(it).report(REPORT_LIFETIME))
            .filter(|it| it.applied > last.map_or(0, |last| last.index))
            .collect()
    }
}
