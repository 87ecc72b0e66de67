//! The metrics of a member's requests and checks.

use super::NodeError;
use quorate_base::telemetry::metrics::{Counter, Gauge, GaugeGuard, Latencies};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of long reads that can wait for the readers' thread. Further reads are rejected.
pub(super) const LONG_READS_MAX: u64 = 16_384;

#[derive(Debug, Default)]
pub struct NodeMeters {
    /// Commands whose clients are waiting for a reply.
    pub proposals_pending: Gauge,
    /// Commands that failed or have an unknown outcome.
    pub proposals_failed: Counter,
    /// Linearizable reads that are waiting for a quorum.
    pub reads_pending: Gauge,
    /// Long reads that are queued or running on the readers' thread.
    pub long_reads_pending: Gauge,
    /// Commands and reads that were rejected because a queue was full.
    pub rejected: Counter,
    /// Read rounds that no quorum confirmed.
    pub read_indexes_failed: Counter,
    /// Rounds that took longer than half a second.
    pub slow_read_indexes: Counter,
    /// Reads that took long enough for etcd to log a warning.
    pub slow_reads: Counter,
    /// How many times this member has learned of a new leader.
    pub leader_changes: Arc<Counter>,
    /// Renewals that this member acknowledged as the leader.
    pub leases_renewed: Counter,
    /// Expired leases that this member revoked as the leader.
    pub leases_expired: Counter,
    /// The latency of the writes that succeeded, from arrival to response.
    pub writes: Latencies,
    /// Reads and writes of keys that this member could not serve.
    pub failed_requests: Counter,
    /// Free space on the data directory's disk, or 0 if it is unknown.
    pub free_bytes: Gauge,
    /// How much more free space this member needs before its disk stops counting as full.
    pub missing_bytes: Gauge,
    /// How long the process was paused in the last 30 seconds.
    pub paused_ms: Gauge,
}

impl NodeMeters {
    /// Records the latency of a successful write. Failures can be much faster or slower, and would distort it.
    pub fn time_write(&self, took: Duration, has_succeeded: bool) {
        if has_succeeded {
            self.writes.observe(took);
        }
    }

    /// Reserves a queue slot for a long read. Short reads need none, because they run on the thread that received them.
    pub(super) fn long_read(&self) -> Result<GaugeGuard<'_>, NodeError> {
        let slot = self.long_reads_pending.raised();
        if self.long_reads_pending.value() > LONG_READS_MAX {
            self.rejected.increment();
            return Err(NodeError::TooManyRequests);
        }
        Ok(slot)
    }

    pub(super) fn count_rejected(&self, error: NodeError) {
        if error == NodeError::TooManyRequests {
            self.rejected.increment();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_read_beyond_the_limit_is_rejected() {
        let meters = NodeMeters::default();
        let mut slots = Vec::new();
        for _ in 0..LONG_READS_MAX {
            slots.push(meters.long_read().unwrap());
        }
        let refused = meters.long_read().map(|_| ());
        assert_eq!(refused, Err(NodeError::TooManyRequests));
        assert_eq!(meters.rejected.value(), 1);
        slots.pop();
        assert!(meters.long_read().is_ok());
    }
}
