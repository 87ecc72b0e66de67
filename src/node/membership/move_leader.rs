//! Transfers leadership to a member that a client chose.

use super::api::Membership;
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use quorate_raft::{LeaderHint, MemberNode};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How often a transfer is requested in one term. It is repeated because openraft's transfer can fail silently. But a
/// transfer stops heartbeats for the rest of the term, and each repeat postpones the election that follows a failure.
const ASKS_PER_TERM: u32 = 2;
/// The time that the target gets to catch up, or the duration of one election if that is longer. etcd waits as long.
const LAG_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why leadership did not move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveFailure {
    #[error("not leader")]
    NotLeader,
    /// The target is not a voter of this cluster.
    #[error("bad leader transferee")]
    BadTransferee,
    /// The target may stop for a repair at any moment.
    #[error("the transferee has damaged files")]
    Damaged,
    #[error("request timed out, leader transfer took too long")]
    TookTooLong,
}

impl Membership {
    /// Transfers leadership to a voter and waits until it leads. Does nothing if `to` is this member.
    ///
    /// A voter is asked only once it responds and keeps up, because the cluster would otherwise have no leader until the
    /// next election.
    pub async fn move_leader(&self, to: NodeId, deadline: Instant) -> Result<(), MoveFailure> {
        let consensus = &self.replica.consensus;
        let me = self.replica.identity.member_id;
        let status = consensus.status();
        if status.leader != Some(me) {
            return Err(MoveFailure::NotLeader);
        }
        let member = status.membership.get_node(&to).cloned();
        let member = member.filter(|_| status.voters.contains(&to));
        let member = member.ok_or(MoveFailure::BadTransferee)?;
        if to == me {
            return Ok(());
        }
        let time_limit = consensus.election_duration();
        let mut leaders = consensus.leader_watch();
        let mut asked: Option<Instant> = None;
        let (mut term, mut asks) = (status.term, 0);
        loop {
            let current = consensus.status().term;
            if current != term {
                (term, asks) = (current, 0);
            }
            match leaders.hint() {
                LeaderHint::Other(leader, _) if leader == to => return Ok(()),
                // Another member was elected meanwhile.
                LeaderHint::Other(..) => return Err(MoveFailure::TookTooLong),
                LeaderHint::Me
                    if asks < ASKS_PER_TERM
                        && asked.is_none_or(|at| at.elapsed() >= time_limit) =>
                {
                    asked = Some(Instant::now());
                    let lag_max = time_limit.max(LAG_MAX).min(deadline - Instant::now());
                    if timeout(lag_max, self.catches_up(to)).await.is_ok()
                        && let Some(answer) = self.answer(to, &member, time_limit).await
                    {
                        let report = answer.report.unwrap_or_default();
                        if report.knows_damage || report.has_unusable_state {
                            return Err(MoveFailure::Damaged);
                        }
                        (asked, asks) = (Some(Instant::now()), asks + 1);
                        tracing::info!(to = %HexId(to), name = consensus.name_of(to), "moving leadership");
                        if let Err(error) = consensus.transfer_leadership(to).await {
                            tracing::warn!(%error, "cannot move leadership");
                            return Err(MoveFailure::TookTooLong);
                        }
                    }
                }
                LeaderHint::Me | LeaderHint::Unknown => {}
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(MoveFailure::TookTooLong);
            }
            leaders.changed(time_limit.min(left)).await;
        }
    }

    /// Returns once `node` has saved all that is in the log now.
    async fn catches_up(&self, node: NodeId) {
        let consensus = &self.replica.consensus;
        let last = consensus.status().last_log_index;
        let matched = || Some((*consensus.status().matched.get(&node)?)?.index);
        while matched() < last {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn answer(
        &self,
        node: NodeId,
        member: &MemberNode,
        time_limit: Duration,
    ) -> Option<peer::HelloResponse> {
        let mut control = self.links.to(node, member).ok()?.control;
        let hello = control.hello(peer::HelloRequest::default());
        Some(timeout(time_limit, hello).await.ok()?.ok()?.into_inner())
    }
}
