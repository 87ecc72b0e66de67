//! The state of a member's consensus: role, term, leader and log positions.

use crate::log::Vote as LogVote;
use crate::type_config::{LogId, Membership, TypeConfig, position_of};
use openraft::{RaftMetrics, ServerState};
use quorate_base::types::{NodeId, Position};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
    Stopped,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Status {
    pub role: Role,
    /// The leader, unless it has been silent for too long.
    pub leader: Option<NodeId>,
    /// The term that `leader` leads. It is later than `term` if only heartbeats have announced that leader so far.
    pub leader_term: u64,
    pub id: NodeId,
    /// The newest term that this member knows. It can be later than that of `saved_vote`.
    pub term: u64,
    /// The last vote that is on disk. Never combine its parts with `term`: that could name a leader that nobody elected.
    pub saved_vote: LogVote,
    pub last_log_index: Option<u64>,
    pub committed: Option<Position>,
    /// The commit position that the leader last reported. This member's log can end before it.
    pub cluster_committed: Option<Position>,
    pub applied: Option<Position>,
    pub purged: Option<Position>,
    pub snapshot: Option<Position>,
    pub membership: Membership,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// On a leader: the last entry that each follower's log shares with the leader's.
    pub matched: BTreeMap<NodeId, Option<Position>>,
}

impl Status {
    pub fn is_replica(&self, node: NodeId) -> bool {
        self.membership
            .get_node(&node)
            .is_some_and(|it| it.is_replica)
    }

    /// The members that clients see as voters, but that are still learners in Raft.
    pub fn added_voters(&self) -> impl Iterator<Item = NodeId> {
        let members = self.membership.nodes();
        let waiting = members.filter(|(id, node)| node.votes && !self.voters.contains(id));
        waiting.map(|(id, _)| *id)
    }

    pub(super) fn from_metrics(metrics: &RaftMetrics<TypeConfig>) -> Self {
        let position = |log_id: &Option<LogId>| log_id.as_ref().map(position_of);
        let membership = metrics.membership_config.membership().clone();
        let role = match (&metrics.running_state, metrics.state) {
            (Err(_), _) | (_, ServerState::Shutdown) => Role::Stopped,
            (Ok(()), ServerState::Leader) => Role::Leader,
            (Ok(()), ServerState::Follower) => Role::Follower,
            (Ok(()), ServerState::Candidate) => Role::Candidate,
            (Ok(()), ServerState::Learner) => Role::Learner,
        };
        let matched = metrics.replication.iter().flatten();
        Self {
            role,
            leader: metrics.current_leader,
            leader_term: metrics.current_term,
            term: metrics.current_term,
            id: metrics.id,
            saved_vote: LogVote {
                term: metrics.vote.leader_id.term,
                node: metrics.vote.leader_id.voted_for,
                committed: metrics.vote.committed,
            },
            last_log_index: metrics.last_log_index,
            committed: position(&metrics.local_committed),
            cluster_committed: position(&metrics.cluster_committed),
            applied: position(&metrics.last_applied),
            purged: position(&metrics.purged),
            snapshot: position(&metrics.snapshot),
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            matched: matched
                .map(|(node, log_id)| (*node, position(log_id)))
                .collect(),
            membership,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_config::vote_of;

    #[test]
    fn new_term_is_not_attributed_to_the_leader_of_the_last_saved_vote() {
        let mut metrics = RaftMetrics::<TypeConfig>::new_initial(1);
        (metrics.current_term, metrics.vote) = (5, vote_of(4, 2, true));
        let status = Status::from_metrics(&metrics);
        let LogVote { term, node, .. } = status.saved_vote;
        assert_eq!((status.term, term, node), (5, 4, 2));
    }
}
