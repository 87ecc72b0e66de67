//! The vote with which a member rejects a deposed leader's snapshot, and how that leader handles it.

use crate::type_config::{Vote, vote_of};

/// Returns the receiver's vote if it is from a later term than the sender's, so that a deposed leader can't disrupt the
/// new leader's transfer.
///
/// `own` must be a vote exactly as the log has it. A term and a node from different sources could name a leader that
/// nobody elected.
pub(crate) fn higher_vote(own: Option<Vote>, sender: &Vote) -> Option<Vote> {
    own.filter(|own| own.leader_id.term > sender.leader_id.term)
}

/// The vote that the sender passes to openraft after a rejection, or `None` if it must offer the snapshot again.
///
/// The result is never marked as committed, because openraft would then accept that leader without an election. A vote
/// that isn't higher gives `None`, because openraft would mistake it for a successful install. So does a vote for the
/// sender itself, which would leave the sender leading its old term and fail an assertion in openraft.
pub(super) fn vote_to_adopt(sent: &Vote, answer: &Vote) -> Option<Vote> {
    let higher = higher_vote(Some(*answer), sent)?.leader_id;
    let is_for_sender = higher.voted_for == sent.leader_id.voted_for;
    (!is_for_sender).then(|| vote_of(higher.term, higher.voted_for, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_term_rejects_a_snapshot() {
        let sender = vote_of(4, 1, true);
        for own in [vote_of(3, 2, true), vote_of(4, 2, false), sender] {
            assert_eq!(higher_vote(Some(own), &sender), None);
        }
        assert_eq!(higher_vote(None, &sender), None);
        let later = Some(vote_of(5, 2, false));
        assert_eq!(higher_vote(later, &sender), later);
    }

    #[test]
    fn rejection_elects_no_leader() {
        let sent = vote_of(4, 1, true);
        let adopted = |leader| vote_to_adopt(&sent, &vote_of(5, leader, true));
        assert_eq!(adopted(1), None);
        assert_eq!(adopted(2), Some(vote_of(5, 2, false)));
    }

    #[test]
    fn rejection_never_counts_as_an_installed_snapshot() {
        let sent = vote_of(4, 1, true);
        for answer in [vote_of(4, 2, true), sent, vote_of(3, 2, true)] {
            assert_eq!(vote_to_adopt(&sent, &answer), None);
        }
    }
}
