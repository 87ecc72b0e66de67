//! Decides when a member stops chasing the leader. A distant member learns of each leader late, so while leadership keeps
//! moving, its calls may never reach one in time. Its clients are then better served by another member.

use quorate_raft::LeaderHint;

/// A member gives up after missing this many leaders in a row. An ordinary failover can account for two: the old
/// leader, and a new one that isn't ready yet.
const MISSED_MAX: u32 = 3;

/// Counts the consecutive leaders that didn't answer this member.
#[derive(Clone, Copy, Default)]
pub(super) struct MissedLeaders {
    count: u32,
    last_term: Option<u64>,
}

impl MissedLeaders {
    /// Records a failed call, and returns whether it was counted. Only calls to another member count, once per term.
    pub(super) fn note(&mut self, leader: &LeaderHint, term: u64) -> bool {
        let counts =
            matches!(leader, LeaderHint::Other(..)) && self.last_term.replace(term) != Some(term);
        self.count = self.count.saturating_add(counts.into());
        counts
    }

    pub(super) fn is_any(self) -> bool {
        self.count > 0
    }

    pub(super) fn are_too_many(self) -> bool {
        self.count >= MISSED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::MemberNode;

    #[test]
    fn third_leader_is_too_many_however_often_each_was_tried() {
        let (mut missed, other) = (
            MissedLeaders::default(),
            LeaderHint::Other(2, MemberNode::default()),
        );
        for term in [5, 6] {
            assert!(!missed.note(&LeaderHint::Unknown, term));
            assert!(missed.note(&other, term));
            assert!(!missed.note(&other, term));
        }
        assert!(!missed.note(&LeaderHint::Me, 7));
        assert!(missed.is_any() && !missed.are_too_many());
        assert!(missed.note(&other, 8) && missed.are_too_many());
    }
}
