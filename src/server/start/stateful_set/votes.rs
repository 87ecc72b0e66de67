//! Keeps as many votes in the cluster as the StatefulSet asks for.
//!
//! All pods found the cluster as voters, and the leader then demotes the read replicas. Only the number of votes is
//! fixed: a vote that has moved to a read replica stays there until that pod is scaled away.

use super::pods::Pods;
use super::size::Size;
use quorate_base::types::NodeId;
use quorate_node::{Node, Reconfiguration};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Voter,
    /// It gets its vote once it has caught up.
    AddedVoter,
    Replica,
    Learner,
}

pub(super) struct Seat {
    id: NodeId,
    /// `None` for a member outside the set.
    pod: Option<u32>,
    role: Role,
    /// Only the leader knows this for a replica.
    is_connected: bool,
}

pub(super) fn seats(node: &Node, pods: &Pods) -> Vec<Seat> {
    let (me, voters) = (
        node.replica.identity.member_id,
        node.replica.raft_status().voters,
    );
    let seats = node.replica.members().into_iter().map(|member| Seat {
        id: member.id,
        pod: pods.ordinal(&member.peer_urls),
        role: match (member.is_replica, member.is_learner) {
            (true, _) => Role::Replica,
            (false, true) => Role::Learner,
            _ if voters.contains(&member.id) => Role::Voter,
            _ => Role::AddedVoter,
        },
        is_connected: member.id == me || node.membership.is_connected(member.id),
    });
    seats.collect()
}

impl Seat {
    fn has_vote(&self) -> bool {
        matches!(self.role, Role::Voter | Role::AddedVoter)
    }

    fn is_among(&self, pods: &std::ops::Range<u32>) -> bool {
        self.pod.is_some_and(|pod| pods.contains(&pod))
    }
}

fn votes(seats: &[Seat]) -> usize {
    seats.iter().filter(|it| it.has_vote()).count()
}

/// The replicas that can take over the vote of the scaled-down member `me`, best first. Empty if the cluster doesn't need
/// that vote.
pub(super) fn heirs(me: NodeId, seats: &[Seat], size: &Size) -> Vec<NodeId> {
    let is_needed =
        votes(seats) <= size.voters().len() && seats.iter().any(|it| it.id == me && it.has_vote());
    let can_inherit =
        |it: &&Seat| is_needed && it.role == Role::Replica && it.is_among(&size.wanted);
    let mut heirs = Vec::from_iter(seats.iter().filter(can_inherit));
    heirs.sort_by_key(|it| it.pod);
    heirs.iter().map(|it| it.id).collect()
}

/// The leader's next step toward the right number of votes.
pub(super) fn correction(seats: &[Seat], size: &Size) -> Option<Reconfiguration> {
    let home = size.voters();
    if votes(seats) < home.len() {
        // A pod that hasn't joined yet brings its own vote.
        let is_ready =
            |it: &&Seat| it.role == Role::Replica && it.is_connected && it.is_among(&home);
        return Some(Reconfiguration::Promote {
            id: seats.iter().find(is_ready)?.id,
        });
    }
    // Without read replicas, an extra voter was added by hand. A scaled-down pod takes its vote with it.
    let is_settled = |it: &Seat| {
        it.role != Role::AddedVoter
            && (!it.has_vote() || it.pod.is_none() || it.is_among(&size.wanted))
    };
    if size.votes.is_none() || votes(seats) == home.len() || !seats.iter().all(is_settled) {
        return None;
    }
    let extra = seats
        .iter()
        .filter(|it| it.has_vote() && it.pod.is_some() && !it.is_among(&home));
    let id = extra.max_by_key(|it| (!it.is_connected, it.pod))?.id;
    Some(Reconfiguration::Demote { id })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each pod: a voter, an added voter or a replica. It is in upper case if the pod is down.
    fn seats(roles: &str) -> Vec<Seat> {
        let seat = |(pod, letter): (u32, char)| Seat {
            id: pod.into(),
            pod: Some(pod),
            role: match letter.to_ascii_lowercase() {
                'v' => Role::Voter,
                'a' => Role::AddedVoter,
                _ => Role::Replica,
            },
            is_connected: letter.is_lowercase(),
        };
        (0..).zip(roles.chars()).map(seat).collect()
    }

    fn size(pods: u32, votes: Option<u32>) -> Size {
        Size {
            wanted: 0..pods,
            pods,
            votes,
        }
    }

    #[test]
    fn scaled_down_pod_hands_back_only_a_vote_that_is_needed() {
        assert_eq!(heirs(4, &seats("vrvrv"), &size(4, Some(3))), [1, 3]);
        assert_eq!(heirs(4, &seats("vrvrv"), &size(3, None)), [1]);
        assert_eq!(heirs(3, &seats("vrvrv"), &size(3, None)), [0; 0]);
        assert_eq!(heirs(4, &seats("vrvrv"), &size(2, None)), [0; 0]);
    }

    #[test]
    fn leader_corrects_only_the_number_of_votes() {
        let (promote, demote) = (
            |id| Some(Reconfiguration::Promote { id }),
            |id| Some(Reconfiguration::Demote { id }),
        );
        for (roles, pods, votes, expected) in [
            ("vvvvv", 5, Some(3), demote(4)),
            ("vvvVv", 5, Some(3), demote(3)),
            ("vrvvr", 5, Some(3), None),
            ("vavvr", 5, Some(3), None),
            ("vvvvv", 4, Some(3), None),
            ("vvvvv", 0, Some(3), None),
            ("vvvrr", 5, None, promote(3)),
            ("vRvrr", 5, Some(3), None),
            ("vrvrr", 5, Some(3), promote(1)),
        ] {
            assert_eq!(
                correction(&seats(roles), &size(pods, votes)),
                expected,
                "{roles}"
            );
        }
    }
}
