//! Tracks what each peer has acknowledged to this leader, to detect a peer that has lost part of its log.
//!
//! After a power failure, damage to the log's last write can look like a torn write, so the member drops that write and
//! starts. It has then lost entries that it had acknowledged, and possibly its last vote. Raft doesn't tolerate this:
//! such a member could help elect a leader that lacks committed entries, so it must not vote until it is repaired. Only
//! the leader that received the acknowledgment can detect the loss.
//!
//! So every append includes the last entry that the peer has acknowledged to this leader. A peer whose log is shorter
//! stops ([`crate::peer::service`]) and repairs it. If a peer still responds that it lacks an acknowledged entry, the response is not
//! passed to openraft. The leader must keep running, because it is healthy and might be the last member with that
//! entry.

use crate::type_config::{LogId, TypeConfig, Vote};
use openraft::raft::AppendError;
use parking_lot::Mutex;

/// What one peer has acknowledged.
#[derive(Debug, Default)]
pub(in crate::peer) struct Acknowledged(Mutex<InTerm>);

/// A peer's acknowledgments in one term. They don't carry over, because another leader's log might lack this leader's
/// entries.
#[derive(Debug, Default)]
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
pub(in crate::peer) struct LostEntries {
    conflict: u64,
    acknowledged: u64,
}

impl Acknowledged {
    /// The last entry that the peer has acknowledged to the leader of `vote`.
    pub(super) fn last(&self, vote: &Vote) -> Option<LogId> {
        self.in_term(vote, |record| record.last)?
    }

    /// Records that the peer has every entry up to `last`.
    pub(in crate::peer) fn matched(&self, vote: &Vote, last: Option<LogId>) {
        self.in_term(vote, |record| {
            record.last = record.last.max(last);
        });
    }

    /// Records the response to an append. Fails if it contradicts an earlier response.
    pub(super) fn answered(
        &self,
        vote: &Vote,
        answer: &Result<Option<LogId>, AppendError<TypeConfig>>,
    ) -> Result<(), LostEntries> {
        match answer {
            Ok(last) => self.matched(vote, *last),
            Err(AppendError::Conflict { log_id: at, .. }) => {
                if let Some(last) = self.last(vote).filter(|last| last.index >= at.index) {
                    return Err(LostEntries {
                        conflict: at.index,
                        acknowledged: last.index,
                    });
                }
            }
            Err(AppendError::HigherVote(_)) => {}
        }
        Ok(())
    }

    /// Returns `None` for a past term.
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
    use crate::type_config::{log_id_of, vote_of};
    use quorate_base::types::Position;

    fn at(term: u64, index: u64) -> LogId {
        log_id_of(Position { term, index })
    }

    #[test]
    fn conflict_at_an_acknowledged_entry_reports_lost_entries() {
        let acknowledged = Acknowledged::default();
        let vote = vote_of(4, 1, true);
        let conflict = |index| {
            Err(AppendError::Conflict {
                log_id: at(3, index),
                hint: None,
            })
        };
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
        // An older response that arrives late has no effect.
        assert_eq!(acknowledged.answered(&vote, &Ok(Some(at(3, 7)))), Ok(()));
        assert_eq!(acknowledged.last(&vote), Some(at(3, 50)));
    }

    #[test]
    fn acknowledgments_do_not_carry_over_to_a_new_term() {
        let acknowledged = Acknowledged::default();
        let (old, new) = (vote_of(4, 1, true), vote_of(6, 1, true));
        acknowledged.matched(&old, Some(at(4, 50)));
        assert_eq!(acknowledged.last(&new), None, "a new term starts empty");
        acknowledged.matched(&old, Some(at(4, 60)));
        assert_eq!(acknowledged.last(&old), None, "the old term is over");
        assert_eq!(acknowledged.last(&new), None);
        acknowledged.matched(&new, Some(at(6, 40)));
        assert_eq!(acknowledged.last(&new), Some(at(6, 40)));
    }
}
