//! The fill levels of the request queues, which `docs/overload.md` lists.

use super::Node;
use super::meters::LONG_READS_MAX;
use quorate_raft::FORWARDS_MAX;

pub struct QueueLevel {
    pub name: &'static str,
    /// Requests beyond this limit are rejected with "too many requests".
    pub limit: usize,
    pub waiting: usize,
}

impl Node {
    pub fn queues(&self) -> [QueueLevel; 6] {
        let level = |name, (waiting, limit)| QueueLevel {
            name,
            limit,
            waiting,
        };
        let counted = |waiting: u64| usize::try_from(waiting).unwrap_or(usize::MAX);
        let long_reads = counted(self.replica.meters.long_reads_pending.value());
        let forwarded = counted(self.peer_meters().forwarded.value());
        [
            level("proposals", self.writes.proposer.waiting()),
            level("reads", self.availability.barrier.waiting()),
            level("long_reads", (long_reads, counted(LONG_READS_MAX))),
            level("lease_questions", self.leases.waiting()),
            level("forwarded_batches", (forwarded, FORWARDS_MAX)),
            level("backups", self.backups.waiting()),
        ]
    }
}
