//! Remembers what each peer has acknowledged to this leader, to notice a peer that lost a part of
//! its log.
//!
//! Damage to the last group of a log looks like a torn write. The member cuts it off and starts,
//! and has lost entries that it had acknowledged, and perhaps its last vote. Raft has no answer to
//! that: such a member may help to elect a leader that lacks committed entries, so it must never
//! vote again. Only the leader that got the acknowledgement can tell.
//!
//! So every append tells the peer how far it has acknowledged this leader's entries. A peer whose
//! log is shorter stops for good ([`crate::raft::peer::service`]), as etcd's does ("was the raft
//! log corrupted, truncated, or lost?"), and must be removed and added again. If a peer
//! nevertheless answers that it lacks an acknowledged entry, the answer is not passed on.
//! The leader must keep running: it is healthy and may be the last member with that entry.

use crate::raft::type_config::{LogId, TypeConfig, Vote};
use crate::types::NodeId;
use openraft::raft::StreamAppendError;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// One record per peer. Clones share them.
#[derive(Clone, Default)]
pub(in crate::raft::peer) struct AcknowledgedByPeer {
    peers: Arc<Mutex<HashMap<NodeId, Acknowledged>>>,
}

impl AcknowledgedByPeer {
    pub(in crate::raft::peer) fn of(&self, node: NodeId) -> Acknowledged {
        self.peers.lock().entry(node).or_default().clone()
    }
}

/// What one peer has acknowledged. Clones share it.
#[derive(Clone, Default)]
pub(in crate::raft::peer) struct Acknowledged(Arc<Mutex<InTerm>>);

/// Counts for one term only: the log of another leader may lack the entries of this one's.
#[derive(Default)]
struct InTerm {
    term: u64,
    last: Option<LogId>,
}

/// A peer lacks entries that it had acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "its log differs at entry {conflict}, although it had acknowledged entries up to \
     {acknowledged}; remove it from the cluster and add it again with an empty data directory"
)]
pub(in crate::raft::peer) struct LostEntries {
    conflict: u64,
    acknowledged: u64,
}

impl Acknowledged {
    /// The last entry that the peer has acknowledged to the leader of `vote`.
    pub(super) fn last(&self, vote: &Vote) -> Option<LogId> {
        self.in_term(vote, |record| record.last)?
    }

    /// Takes note that the peer has everything up to `last`.
    pub(in crate::raft::peer) fn matched(&self, vote: &Vote, last: Option<LogId>) {
        self.in_term(vote, |record| {
            record.last = record.last.max(last);
        });
    }

    /// Takes note of an answer to an append.
    ///
    /// # Errors
    /// It contradicts an earlier one.
    pub(super) fn answered(
        &self,
        vote: &Vote,
        answer: &Result<Option<LogId>, StreamAppendError<TypeConfig>>,
    ) -> Result<(), LostEntries> {
        match answer {
            Ok(last) => self.matched(vote, *last),
            Err(StreamAppendError::Conflict(at)) => {
                if let Some(last) = self.last(vote).filter(|last| last.index >= at.index) {
                    return Err(LostEntries {
                        conflict: at.index,
                        acknowledged: last.index,
                    });
                }
            }
            Err(StreamAppendError::HigherVote(_)) => {}
        }
        Ok(())
    }

    /// `None` for a term that has passed.
    fn in_term<T>(&self, vote: &Vote, work: impl FnOnce(&mut InTerm) -> T) -> Option<T> {
        let mut record = self.0.lock();
        let term = vote.leader_id.term;
        if term > record.term {
            *record = InTerm { term, last: None };
        }
        (term == record.term).then(|| work(&mut record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::type_config::{log_id_of, vote_of};
    use crate::types::Position;

    fn at(term: u64, index: u64) -> LogId {
        log_id_of(Position { term, index })
    }

    #[test]
    fn a_peer_that_lacks_what_it_acknowledged_has_lost_it() {
        let acknowledged = AcknowledgedByPeer::default().of(2);
        let vote = vote_of(4, 1, true);
        let conflict = |index| Err(StreamAppendError::Conflict(at(3, index)));
        // Nothing is known yet: a new leader searches for the last entry that both logs have.
        assert_eq!(acknowledged.answered(&vote, &conflict(90)), Ok(()));
        assert_eq!(acknowledged.answered(&vote, &Ok(Some(at(3, 50)))), Ok(()));
        assert_eq!(acknowledged.last(&vote), Some(at(3, 50)));
        assert_eq!(acknowledged.answered(&vote, &conflict(51)), Ok(()));
        let lost = LostEntries {
            conflict: 50,
            acknowledged: 50,
        };
        assert_eq!(acknowledged.answered(&vote, &conflict(50)), Err(lost));
        // An older answer that arrives late changes nothing.
        assert_eq!(acknowledged.answered(&vote, &Ok(Some(at(3, 7)))), Ok(()));
        assert_eq!(acknowledged.last(&vote), Some(at(3, 50)));
    }

    #[test]
    fn every_term_has_its_own_record() {
        let acknowledged = AcknowledgedByPeer::default().of(2);
        let (old, new) = (vote_of(4, 1, true), vote_of(6, 1, true));
        acknowledged.matched(&old, Some(at(4, 50)));
        assert_eq!(acknowledged.last(&new), None, "another leader, another log");
        acknowledged.matched(&old, Some(at(4, 60)));
        assert_eq!(acknowledged.last(&old), None, "it leads no longer");
        assert_eq!(acknowledged.last(&new), None);
        acknowledged.matched(&new, Some(at(6, 40)));
        assert_eq!(acknowledged.last(&new), Some(at(6, 40)));
    }
}
