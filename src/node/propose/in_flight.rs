//! Limits the number of batches in flight.

use quorate_raft::LeaderHint;
use std::future::{Future, pending};
use tokio::task::{JoinError, JoinSet};

/// Maximum number of batches in flight from a follower to the leader. More than one is allowed because commands that
/// wait behind an unanswered batch miss the leader's next entry. With 64 callers, an entry holds 21 commands at a limit
/// of one, and 27 at a limit of four (`docs/decisions.md`).
const FORWARDS_AT_ONCE: usize = 4;
const OVERTAKERS_MAX: usize = 2;
/// Maximum number of batches that can wait for former leaders before new batches are held back.
const FORMER_LEADER_BATCHES_MAX: usize = 16;

/// Counts batches per leader. A former leader responds if it transferred leadership, but never if it was cut off.
/// Either way, its batches keep waiting and don't count against the limit for the new leader.
pub(super) struct InFlight {
    /// The last known leader.
    leader: LeaderHint,
    /// The number of leader changes so far.
    era: u64,
    /// The tasks of all batches. Each returns the era in which it began, unless it is an overtaker.
    batches: JoinSet<Option<u64>>,
    overtakers: usize,
    in_current_era: usize,
    /// Whether this member has just lost leadership, and none of its batches has completed since. Its link may be the
    /// reason. Then every batch behind a lost one would be lost too, whereas queued commands can be rejected safely.
    is_probing: bool,
}

impl Default for InFlight {
    fn default() -> Self {
        Self {
            leader: LeaderHint::Unknown,
            era: 0,
            batches: JoinSet::new(),
            in_current_era: 0,
            overtakers: 0,
            is_probing: false,
        }
    }
}

impl InFlight {
    /// Starts a new era if the leader has changed. An unknown leader is not a change, because the same one may return.
    pub(super) fn follow(&mut self, leader: LeaderHint) {
        if leader != self.leader && leader != LeaderHint::Unknown {
            self.is_probing = self.leader == LeaderHint::Me;
            self.leader = leader;
            self.era += 1;
            self.in_current_era = 0;
        }
    }

    pub(super) fn leads(&self) -> bool {
        self.leader == LeaderHint::Me
    }

    /// Whether another batch can be sent.
    pub(super) fn has_free_slot(&mut self) -> bool {
        while let Some(done) = self.batches.try_join_next() {
            self.count(done);
        }
        let slots = match self.leader {
            LeaderHint::Me | LeaderHint::Unknown => 1,
            LeaderHint::Other(..) if self.is_probing => 1,
            LeaderHint::Other(..) => FORWARDS_AT_ONCE,
        };
        let for_former_leaders = self.batches.len() - self.in_current_era - self.overtakers;
        self.in_current_era < slots && for_former_leaders <= FORMER_LEADER_BATCHES_MAX
    }

    /// Whether a small batch can be sent although all slots are taken.
    pub(super) fn can_overtake(&self) -> bool {
        matches!(self.leader, LeaderHint::Other(..))
            && !self.is_probing
            && self.overtakers < OVERTAKERS_MAX
    }

    /// Whether no batch is in flight to the current leader.
    pub(super) fn is_idle(&self) -> bool {
        self.in_current_era == 0
    }

    pub(super) fn begin(&mut self, carried: impl Future<Output = ()> + Send + 'static) {
        let era = self.era;
        self.in_current_era += 1;
        self.batches.spawn(async move {
            carried.await;
            Some(era)
        });
    }

    /// Takes no regular slot, so that small batches can't keep large ones waiting.
    pub(super) fn overtake(&mut self, carried: impl Future<Output = ()> + Send + 'static) {
        self.overtakers += 1;
        self.batches.spawn(async move {
            carried.await;
            None
        });
    }

    /// Waits until a batch completes. Never returns if none is in flight.
    pub(super) async fn next_completion(&mut self) {
        match self.batches.join_next().await {
            Some(done) => self.count(done),
            None => pending().await,
        }
    }

    fn count(&mut self, done: Result<Option<u64>, JoinError>) {
        match done {
            Ok(None) => self.overtakers -= 1,
            Ok(Some(era)) if era == self.era => {
                self.in_current_era -= 1;
                self.is_probing = false;
            }
            Ok(_) => {}
            // Batch tasks are never aborted, so this one panicked.
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::types::NodeId;
    use quorate_raft::MemberNode;
    use tokio::sync::oneshot;

    fn other(node: NodeId) -> LeaderHint {
        LeaderHint::Other(node, MemberNode::default())
    }

    /// Starts a batch that completes when the returned sender is used or dropped.
    fn begin(in_flight: &mut InFlight) -> oneshot::Sender<()> {
        assert!(in_flight.has_free_slot());
        let (answer, answered) = oneshot::channel();
        in_flight.begin(async { drop(answered.await) });
        answer
    }

    fn fill(in_flight: &mut InFlight) -> Vec<oneshot::Sender<()>> {
        let mut answers = Vec::new();
        while in_flight.has_free_slot() {
            answers.push(begin(in_flight));
        }
        answers
    }

    #[tokio::test]
    async fn former_leader_forwards_one_batch_before_it_pipelines() {
        let mut in_flight = InFlight::default();
        in_flight.follow(LeaderHint::Me);
        in_flight.follow(other(2));
        let first = begin(&mut in_flight);
        assert!(!in_flight.has_free_slot());
        drop(first);
        in_flight.next_completion().await;
        let _pipelined = [(); FORWARDS_AT_ONCE].map(|()| begin(&mut in_flight));
    }

    #[tokio::test]
    async fn leader_has_one_batch_in_flight_and_a_follower_has_several() {
        let mut in_flight = InFlight::default();
        assert_eq!(fill(&mut in_flight).len(), 1, "no leader yet");
        in_flight.follow(LeaderHint::Me);
        let mut own = fill(&mut in_flight);
        assert_eq!(own.len(), 1);
        drop(own.pop());
        while !in_flight.has_free_slot() {
            in_flight.next_completion().await;
        }
        in_flight.follow(other(2));
        in_flight.follow(other(3));
        let mut forwarded = fill(&mut in_flight);
        assert_eq!(forwarded.len(), FORWARDS_AT_ONCE);
        drop(forwarded.pop());
        while !in_flight.has_free_slot() {
            in_flight.next_completion().await;
        }
        assert_eq!(fill(&mut in_flight).len(), 1, "one slot is free again");
    }

    #[tokio::test]
    async fn batches_for_former_leaders_block_new_ones_only_beyond_the_limit() {
        let mut in_flight = InFlight::default();
        let mut answers = Vec::new();
        let mut eras = 0;
        loop {
            eras += 1;
            in_flight.follow(other(eras));
            // Losing the leader starts no new era, because the same leader may return.
            in_flight.follow(LeaderHint::Unknown);
            let more = fill(&mut in_flight);
            if more.is_empty() {
                break;
            }
            answers.extend(more);
        }
        assert!(answers.len() > FORMER_LEADER_BATCHES_MAX);
        assert!(answers.len() <= FORMER_LEADER_BATCHES_MAX + FORWARDS_AT_ONCE);
        assert!(in_flight.is_idle(), "all batches belong to former leaders");
        answers.truncate(FORMER_LEADER_BATCHES_MAX);
        while !in_flight.has_free_slot() {
            in_flight.next_completion().await;
        }
    }
}
