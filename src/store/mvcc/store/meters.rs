//! The store's metrics. They carry over when a snapshot replaces the store.

use quorate_base::telemetry::metrics::{Buckets, Counter, Durations, Gauge};

/// etcd's histogram buckets for commit durations: 1 ms to 8.2 s.
const COMMIT_BUCKETS: Buckets = Buckets::Doubling {
    micros: 1000,
    count: 14,
};

/// Totals since this member started. They measure this member's work, not the cluster's, so replayed and replicated
/// writes count too.
#[derive(Debug)]
pub struct StoreMeters {
    /// Time to write a batch to the engine. This includes no disk sync, because durability comes from the log.
    pub commits: Durations,
    pub puts: Counter,
    /// Total size of the keys and values of all puts.
    pub put_bytes: Counter,
    /// Number of delete operations, not of deleted keys.
    pub deletes: Counter,
    pub ranges: Counter,
    /// Number of commands with more than one operation.
    pub txns: Counter,
    pub leases_granted: Counter,
    pub leases_revoked: Counter,
    pub lease_ttls: LeaseTtls,
    /// Views held open by streaming range reads, and by transactions' long reads.
    pub held_views: Gauge,
}

impl Default for StoreMeters {
    fn default() -> Self {
        Self {
            commits: Durations::new(COMMIT_BUCKETS),
            puts: Counter::new(),
            put_bytes: Counter::new(),
            deletes: Counter::new(),
            ranges: Counter::new(),
            txns: Counter::new(),
            leases_granted: Counter::new(),
            leases_revoked: Counter::new(),
            lease_ttls: LeaseTtls::default(),
            held_views: Gauge::default(),
        }
    }
}

/// Histogram of granted TTLs in seconds, with etcd's buckets: 1, 2, 4 and so on, plus an overflow bucket.
#[derive(Debug, Default)]
pub struct LeaseTtls {
    counts: [Counter; Self::BOUNDS + 1],
    pub seconds: Counter,
}

impl LeaseTtls {
    const BOUNDS: usize = 24;

    pub fn observe(&self, ttl: i64) {
        let ttl = u64::try_from(ttl).unwrap_or(0);
        let doublings = ttl.max(1).next_power_of_two().trailing_zeros();
        let bucket = usize::try_from(doublings).unwrap_or(Self::BOUNDS);
        self.counts[bucket.min(Self::BOUNDS)].increment();
        self.seconds.add(ttl);
    }

    /// Each bucket's upper bound and cumulative count. The last bucket is unbounded.
    pub fn cumulative(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        let mut sum = 0;
        self.counts.iter().enumerate().map(move |(bucket, count)| {
            sum += count.value();
            ((bucket < Self::BOUNDS).then_some(1 << bucket), sum)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ttl_is_counted_in_the_smallest_histogram_bucket_that_fits() {
        let ttls = LeaseTtls::default();
        for ttl in [1, 2, 3, 4, 8_388_608, 8_388_609, 9_000_000_000] {
            ttls.observe(ttl);
        }
        let seen: Vec<_> = ttls.cumulative().collect();
        assert_eq!(seen[..3], [(Some(1), 1), (Some(2), 2), (Some(4), 4)]);
        assert_eq!(
            seen[22..],
            [(Some(1 << 22), 4), (Some(1 << 23), 5), (None, 7)]
        );
        assert_eq!(ttls.seconds.value(), 10 + 2 * 8_388_608 + 1 + 9_000_000_000);
    }
}
