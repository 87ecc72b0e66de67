//! Graceful leadership transfer.

use quorate_base::mark::reached;
use quorate_base::types::{HexId, NodeId, Position};
use quorate_raft::{Consensus, LeaderHint, Role, Status, position_from_proto};
use std::time::Duration;
use tokio::time::Instant;

/// The longest wait for a successor, however long an election may take.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// If this member leads, asks the most up-to-date voter to take over once it has caught up, and waits at most as long
/// as two elections take. The request is repeated, because openraft's transfer can fail silently.
pub(crate) async fn hand_over(consensus: &Consensus) {
    hand_over_among(consensus, |_| true).await;
}

/// [`hand_over`] for a member whose state is unusable. It skips voters that are silent, are on standby or have an
/// unusable state too, and keeps leading if no voter is left.
///
/// Such a successor would just hand leadership back.
pub(crate) async fn hand_over_to_intact(consensus: &Consensus) {
    let peers = consensus.peers();
    hand_over_among(consensus, |node| {
        (peers.is_responding(node) || consensus.current_report(node).is_some())
            && !consensus.has_unusable_state(node)
            && !peers.is_on_standby(node)
    })
    .await;
}

async fn hand_over_among(consensus: &Consensus, is_able: impl Fn(NodeId) -> bool) {
    let time_limit = (consensus.election_duration() * 2).min(WAIT_MAX);
    let until = Instant::now() + time_limit;
    let mut leaders = consensus.leader_watch();
    let (mut asked, committed) = (false, consensus.status().committed);
    while Instant::now() < until {
        let status = consensus.status();
        if status.role != Role::Leader || matches!(leaders.hint(), LeaderHint::Other(..)) {
            if asked && matches!(leaders.hint(), LeaderHint::Unknown) {
                // An election is in progress, so wait for its outcome.
                leaders.changed(time_limit / 10).await;
                continue;
            }
            return;
        }
        // The transfer ends this leader's heartbeats, and a member that lags can't win the election. So wait up to half
        // of `time_limit` for the best successor to catch up. After that, choose only among those that have.
        let is_caught_up = |node| status.matched.get(&node).copied().flatten() >= committed;
        let is_eligible = |node| is_caught_up(node) || Instant::now() + time_limit / 2 < until;
        let Some(to) = successor(&status, consensus, |it| is_able(it) && is_eligible(it)) else {
            return;
        };
        if !asked && !is_caught_up(to) {
            leaders.changed(time_limit / 50).await;
            continue;
        }
        if !std::mem::replace(&mut asked, true) {
            reached("leader-hands-over");
            tracing::info!(to = %HexId(to), name = consensus.name_of(to), "handing over leadership");
        }
        if let Err(error) = consensus.transfer_leadership(to).await {
            tracing::warn!(%error, "cannot hand over leadership");
            return;
        }
        leaders.changed(time_limit / 10).await;
    }
    tracing::warn!("leadership handover timed out");
}

/// What a leader knows about a voter that could succeed it. A greater value is a better candidate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    has_space: bool,
    can_write: bool,
    answers: bool,
    has_usable_state: bool,
    matched: Option<Position>,
    /// The end of the voter's log, according to probes. A new leader has no `matched` for a follower until an entry
    /// gets through, which never happens on a broken link.
    probed: Option<Position>,
    /// The priority only breaks ties, because a member that lacks entries can lose the election and so prolong it.
    priority: Option<i32>,
    knows_damage: bool,
}

/// The best of the eligible voters, other than this leader.
pub(crate) fn successor(
    status: &Status,
    consensus: &Consensus,
    is_eligible: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let peers = consensus.peers();
    let candidate = |(&node, &matched): (&NodeId, &Option<Position>)| {
        let answers = peers.is_responding(node);
        let probed = peers.of(node).last_probe().and_then(|it| it.last_log);
        let can_write = answers && !consensus.has_hung_disk(node);
        let facts = Candidate {
            has_space: can_write && peers.has_disk_space(node),
            can_write,
            answers,
            has_usable_state: !consensus.has_unusable_state(node),
            matched,
            probed: probed.map(position_from_proto).max(matched),
            priority: consensus.leader_priority_of(node),
            knows_damage: consensus.knows_damage(node),
        };
        (node, facts)
    };
    let voters = (status.matched.iter())
        .filter(|(node, _)| Some(**node) != leader_itself(status) && status.voters.contains(node));
    best(voters.filter(|it| is_eligible(*it.0)).map(candidate))
}

/// A damaged member is never chosen. It would stop for its repair, and the quorum may need its vote.
fn best(candidates: impl Iterator<Item = (NodeId, Candidate)>) -> Option<NodeId> {
    candidates
        .filter(|(_, it)| !it.knows_damage && (it.matched.is_some() || it.answers))
        .max_by_key(|(_, it)| *it)
        .map(|(node, _)| node)
}

fn leader_itself(status: &Status) -> Option<NodeId> {
    (status.role == Role::Leader).then_some(status.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(index: u64) -> Candidate {
        Candidate {
            has_space: true,
            can_write: true,
            answers: true,
            has_usable_state: true,
            matched: Some(Position { term: 1, index }),
            ..Candidate::default()
        }
    }

    #[test]
    fn successor_is_the_healthiest_voter_and_never_a_damaged_one() {
        let chosen = |all: &[Candidate]| best((1..).zip(all.iter().copied()));
        let damaged = Candidate {
            knows_damage: true,
            ..healthy(9)
        };
        let full = Candidate {
            has_space: false,
            ..healthy(9)
        };
        assert_eq!(chosen(&[healthy(8), healthy(7)]), Some(1));
        assert_eq!(chosen(&[full, healthy(7)]), Some(2));
        assert_eq!(chosen(&[damaged, full]), Some(2));
        assert_eq!(chosen(&[damaged, Candidate::default()]), None);
    }

    #[test]
    fn priority_decides_only_between_equally_good_successors() {
        let against_healthy = |it| {
            best(
                [
                    (
                        1,
                        Candidate {
                            priority: Some(9),
                            ..it
                        },
                    ),
                    (2, healthy(7)),
                ]
                .into_iter(),
            )
        };
        assert_eq!(against_healthy(healthy(7)), Some(1));
        assert_eq!(against_healthy(healthy(6)), Some(2));
        assert_eq!(
            against_healthy(Candidate {
                has_space: false,
                ..healthy(7)
            }),
            Some(2)
        );
        assert_eq!(
            against_healthy(Candidate {
                knows_damage: true,
                ..healthy(7)
            }),
            Some(2)
        );
    }
}
