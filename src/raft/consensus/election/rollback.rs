//! A member whose disk was rolled back has forgotten entries, and can't know that. With a member that was behind, it could elect
//! a leader that lacks committed entries. So nobody supports a candidate whose log ends before an entry that a voter has applied.
//!
//! With intact disks such a candidate can't win anyway, so this delays no election.

use crate::consensus::facade::Consensus;
use crate::consensus::reports::REPORT_LIFETIME;
use quorate_base::types::Position;
use quorate_proto::peer::MemberReport;

impl Consensus {
    /// The recent reports of the voters that have applied more than a log that ends at `last` has. Voters that can't win
    /// themselves are left out, or the cluster would have no leader until their disks recover.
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
