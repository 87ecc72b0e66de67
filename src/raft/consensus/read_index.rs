//! The read index: the log position that a member must apply before it serves a linearizable read. Only the leader
//! knows it, and only while a quorum follows that leader.
//!
//! The position must be committed, not just in the leader's log, because a follower passes it to its own openraft as
//! committed and applies everything up to it. openraft's read index is at least the leader's first entry, which might
//! not be on a quorum yet. So a leader responds only once that entry is committed (Raft dissertation, 6.4).
//!
//! A follower sends its last vote with the request, so the leader can count it toward the quorum without asking. The
//! follower may vote for another candidate before the leader picks the position, but that is harmless, because it sent
//! this vote after its read began. Any newer leader that was elected before the read began has a vote from some member
//! of every quorum, so the check would fail. And the read doesn't have to see writes that were acknowledged after it
//! began. A replica's vote counts for nothing, because only the current voters make up a quorum.

use super::facade::Consensus;
use super::quorum_round::QuorumRound;
use crate::type_config::{Vote, position_of, vote_of};
use crate::wire;
use openraft::LinearizerOption;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use quorate_base::canary::{Canary, planted};
use quorate_base::env::tasks::spawn_on;
use quorate_base::types::{NodeId, Position};
use quorate_proto::peer;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// How long a round waits for the fastest voters before asking the rest, so a dead voter delays one round by this much.
/// It is longer than a round trip between data centers in one region, but too short for a client to notice.
const HEAD_START: Duration = Duration::from_millis(10);

/// Why no read index was confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFailure {
    NotLeader,
    /// A quorum did not respond in time.
    NoQuorum,
    Stopped,
}

/// A member, and the last vote that it had when it sent a request.
#[derive(Clone, Copy, Debug)]
pub struct Asker(NodeId, Vote);

impl Asker {
    pub(crate) fn of(node: NodeId, vote: Option<peer::Vote>) -> Option<Self> {
        Some(Self(node, wire::vote_from_proto(vote).ok()?))
    }
}

impl Consensus {
    /// Confirms leadership with a quorum, and returns the position that a read must wait for.
    pub async fn read_index(&self) -> Result<Position, ReadFailure> {
        self.read_index_for(None).await
    }

    /// Like `read_index`, but on behalf of the member `asker`, which sent its last vote after its read began.
    pub async fn read_index_for(&self, asker: Option<Asker>) -> Result<Position, ReadFailure> {
        // Run on Raft's runtime, with openraft and the connections, so that there is only one thread hop each way.
        let this = self.clone();
        let confirmed = spawn_on(&self.inner.runtime, async move {
            // The order matters: read the vote, then the position, then ask the quorum. A member that still follows
            // this vote afterward cannot have followed a newer leader when the position was read.
            // This member counts itself, because `read_position` fails unless openraft still leads, and the term is
            // compared below.
            let wait_max = this.election_duration();
            let round = timeout(wait_max, this.quorum_round(asker)).await;
            let round = round.map_err(|_| ReadFailure::NoQuorum)??;
            let inner = &this.inner;
            // Planted bug: a member that was once the leader assumes that it still is.
            let is_replica = |it| {
                round
                    .membership
                    .get_node(&it)
                    .is_some_and(|it| it.is_replica)
            };
            if planted(Canary::LeaseReadWithoutBound)
                || (planted(Canary::ReplicaConfirmsRead) && round.asker.is_some_and(is_replica))
            {
                let committed = inner.raft.metrics().borrow_watched().cluster_committed;
                return committed
                    .as_ref()
                    .map(position_of)
                    .ok_or(ReadFailure::NoQuorum);
            }
            let position = this.read_position().await?;
            // The terms differ if this member was reelected in the meantime.
            let same_term = position.term == round.vote.leader_id.term;
            if same_term && round.confirmed(&inner.links, &inner.asking_order).await {
                Ok(position)
            } else {
                Err(ReadFailure::NoQuorum)
            }
        });
        confirmed.await.unwrap_or(Err(ReadFailure::Stopped))
    }

    /// Asks `nodes` whether they follow this leader, and returns as soon as `needed` of them do. This member can be one of
    /// them. Returns false if it doesn't lead, or if too few answer within `limit`.
    pub async fn is_followed_by(
        &self,
        nodes: BTreeSet<NodeId>,
        needed: usize,
        limit: Duration,
    ) -> bool {
        let this = self.clone();
        let answered = spawn_on(
            &self.inner.runtime,
            timeout(limit, async move {
                let Ok(mut round) = this.quorum_round(None).await else {
                    return false;
                };
                round.deadline = limit;
                round
                    .gets_answers_from(&nodes, needed, &this.inner.links)
                    .await
            }),
        );
        matches!(answered.await, Ok(Ok(true)))
    }

    /// This member's last vote, from its log. A new vote reaches the log before it is sent to any other member.
    pub(crate) fn last_vote(&self) -> Option<Vote> {
        let vote = self.inner.log.state().vote;
        vote.map(|vote| vote_of(vote.term, vote.node, vote.committed))
    }

    /// The request that this member sends to the leader.
    pub fn read_index_request(&self) -> peer::ReadIndexRequest {
        let vote = self.last_vote();
        peer::ReadIndexRequest {
            vote: vote.as_ref().map(wire::vote_to_proto),
        }
    }

    /// Waits until an entry of this leader's own term is committed, then prepares the quorum round.
    async fn quorum_round(&self, asker: Option<Asker>) -> Result<QuorumRound, ReadFailure> {
        let mut watched = self.inner.raft.metrics();
        loop {
            {
                let metrics = watched.borrow_watched();
                let vote = metrics.vote;
                if !vote.committed
                    || vote.leader_id.term <= self.inner.stored_term
                    || vote.leader_id.voted_for != metrics.id
                {
                    return Err(ReadFailure::NotLeader);
                }
                let committed = metrics.cluster_committed.as_ref();
                if committed.is_some_and(|last| last.leader_id.term == vote.leader_id.term) {
                    return Ok(QuorumRound {
                        vote,
                        membership: metrics.membership_config.membership().clone(),
                        asker: asker.filter(|it| it.1 == vote).map(|it| it.0),
                        head_start: HEAD_START,
                        deadline: self.election_timeout(),
                    });
                }
            }
            let changed = watched.changed().await;
            changed.map_err(|_| ReadFailure::Stopped)?;
        }
    }

    /// The last committed position, at least this leader's first entry.
    async fn read_position(&self) -> Result<Position, ReadFailure> {
        // Fail early. A quorum round would fail too, but its requests would make the reachable minority believe that it
        // still has a leader.
        if self.leads_alone() {
            return Err(ReadFailure::NoQuorum);
        }
        // openraft returns immediately without asking the voters, because its leader lease is longer than our election
        // timeout.
        let option = LinearizerOption::new(None, true);
        match self.inner.raft.get_read_linearizer(option).await {
            Ok(linearizer) => Ok(position_of(linearizer.read_log_id().log_id())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(ReadFailure::NotLeader)
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadFailure::NoQuorum)
            }
            Err(RaftError::Fatal(_)) => Err(ReadFailure::Stopped),
        }
    }
}
