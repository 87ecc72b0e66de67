//! The barrier before a linearizable read (Raft's ReadIndex).
//!
//! All waiting reads share one round. In it, a quorum confirms the leader, and this member then waits until it has
//! applied the leader's commit position. A round always begins after its reads arrived, so that position covers every
//! write that was acknowledged before them.
//!
//! A follower asks the leader for the position and serves the data itself. Leader leases are not used for reads,
//! because a restarted follower forgets the lease it granted.

use super::rounds::{Questions, Round, Rounds};
use super::{NodeError, NodeMeters};
use quorate_base::canary::{Canary, planted};
use quorate_base::config::request_timeout;
use quorate_base::types::{NodeId, Position};
use quorate_raft::{Consensus, Lane, LeaderHint, Links, MemberNode, position_from_proto};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Maximum number of reads that can be queued, and that can share a round. Further reads are rejected.
const READS_MAX: usize = 65_536;

/// A round that takes longer counts as slow. This is etcd's retry interval for a read index.
const SLOW_ROUND: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct Barrier {
    questions: Questions<(), Position>,
    meters: Arc<NodeMeters>,
}

impl Barrier {
    /// Creates the barrier and its worker. The caller must run [`Rounds::run`].
    pub(super) fn new(
        consensus: Consensus,
        links: Links,
        meters: Arc<NodeMeters>,
    ) -> (Self, Rounds<ReadIndex>) {
        let round = ReadIndex {
            consensus: consensus.clone(),
            links,
            meters: meters.clone(),
        };
        let (questions, rounds) = Rounds::new(round, consensus, READS_MAX);
        (Self { questions, meters }, rounds)
    }

    /// The number of reads queued for the next round, and the limit.
    pub(super) fn waiting(&self) -> (usize, usize) {
        self.questions.waiting()
    }

    /// Waits until this member's state includes everything that was acknowledged before the call, and returns the read
    /// position.
    ///
    /// The position's term is the term of the leader that a quorum confirmed after the call began, because a leader
    /// never returns a position before its own first entry.
    pub(super) async fn wait(&self, deadline: Instant) -> Result<Position, NodeError> {
        let _slot = self.meters.reads_pending.raised();
        let passed = self.questions.ask((), deadline).await;
        passed.inspect_err(|error| self.meters.count_rejected(*error))
    }
}

/// Raft's read index: the log position that must be applied before a read.
pub(super) struct ReadIndex {
    consensus: Consensus,
    links: Links,
    meters: Arc<NodeMeters>,
}

impl Round for ReadIndex {
    type Question = ();
    type Answer = Position;

    async fn ask(&self, leader: &LeaderHint, reads: &[()]) -> Option<Vec<Position>> {
        let at = self.confirm(leader).await?;
        // A confirmed position stays valid, so wait for it to be applied instead of starting another round. A lagging
        // member would be just as far behind a newer position. Also, passing the position to Raft a second time could
        // count as fresh contact with a leader that has since died.
        let is_applied = self.applied(leader, at).await;
        is_applied.then(|| vec![at; reads.len()])
    }
}

impl ReadIndex {
    /// Runs one quorum round, and returns the position to wait for.
    async fn confirm(&self, leader: &LeaderHint) -> Option<Position> {
        if *leader == LeaderHint::Unknown {
            // Planted bug: ask the local Raft node even though it may have been deposed.
            if planted(Canary::LeaseReadWithoutBound) {
                return self.consensus.read_index().await.ok();
            }
            return None;
        }
        let begun = Instant::now();
        let at = match leader {
            LeaderHint::Me => self.consensus.read_index().await.ok(),
            LeaderHint::Other(leader, member) => self.ask_leader(*leader, member).await,
            LeaderHint::Unknown => None,
        };
        if at.is_none() {
            self.meters.read_indexes_failed.increment();
        }
        if begun.elapsed() > SLOW_ROUND {
            self.meters.slow_read_indexes.increment();
        }
        at
    }

    async fn ask_leader(&self, leader: NodeId, member: &MemberNode) -> Option<Position> {
        let links = self.links.to(leader, member).ok()?;
        let time_limit = request_timeout(self.consensus.timers().election);
        let call = links.call(Lane::Control, self.consensus.read_index_request());
        let answer = timeout(time_limit, call).await.ok()?.ok()?.into_inner();
        // Accept a position only from the leader that was asked.
        let at = answer.position?;
        (answer.leader == leader).then_some(position_from_proto(at))
    }

    /// Waits until this member has applied the leader's commit position `at`. Returns false if it never will.
    async fn applied(&self, leader: &LeaderHint, at: Position) -> bool {
        if let LeaderHint::Other(leader, _) = leader {
            return self.consensus.applied_here(*leader, at).await;
        }
        let mut applied = self.consensus.applied();
        let reached = applied.wait_for(|applied| *applied >= at.index).await;
        reached.is_ok()
    }
}
