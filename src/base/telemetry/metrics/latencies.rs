//! A histogram that is fine enough to estimate the 99th percentile.
//!
//! [`Durations`](super::Durations) has the bounds that dashboards expect, and on a good disk everything falls into its
//! first bucket. This one has four buckets per doubling, so an estimate is off by at most an eighth.

use super::Counter;
use std::time::Duration;

/// The buckets double this many times, which covers 1 microsecond to about two minutes.
const DOUBLINGS: usize = 27;
const BUCKETS: usize = 4 * DOUBLINGS;

#[derive(Debug)]
pub struct Latencies([Counter; BUCKETS]);

impl Default for Latencies {
    fn default() -> Self {
        Self([const { Counter::new() }; BUCKETS])
    }
}

/// A bucket's lower bound, in microseconds.
fn least(bucket: usize) -> u64 {
    let quarters = 4 + (bucket % 4) as u64;
    (quarters << (bucket / 4)) / 4
}

impl Latencies {
    pub fn observe(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        let doublings = micros.ilog2() as usize;
        // The two bits after the leading 1 bit select one of the four buckets in this doubling.
        let quarter = match doublings {
            0 | 1 => (micros << (2 - doublings)) & 3,
            more => (micros >> (more - 2)) & 3,
        };
        let bucket = 4 * doublings + usize::try_from(quarter).unwrap_or(0);
        self.0[bucket.min(BUCKETS - 1)].increment();
    }

    /// The count in each bucket, without trailing empty buckets.
    pub fn counts(&self) -> Vec<u64> {
        let mut counts: Vec<u64> = self.0.iter().map(Counter::value).collect();
        while counts.last() == Some(&0) {
            counts.pop();
        }
        counts
    }
}

/// The given percentile in microseconds, or `None` if there are no observations. The counts can come from another
/// member.
pub fn percentile(counts: &[u64], percent: u64) -> Option<u64> {
    let total = counts
        .iter()
        .fold(0u64, |sum, count| sum.saturating_add(*count));
    let mut rank = total.saturating_mul(percent).div_ceil(100);
    for (bucket, count) in counts.iter().enumerate().take(BUCKETS) {
        if *count > 0 && rank <= *count {
            let (from, to) = (least(bucket), least(bucket + 1));
            let share = u128::from(to - from) * u128::from(rank) / u128::from(*count);
            return Some(from + u64::try_from(share).unwrap_or(0));
        }
        rank = rank.saturating_sub(*count);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_accurate_at_every_scale() {
        for scale in [1, 7, 100, 5000, 1_000_000] {
            let latencies = Latencies::default();
            for micros in 1..=100 {
                latencies.observe(Duration::from_micros(micros * scale));
            }
            for percent in [50, 99] {
                let seen = percentile(&latencies.counts(), percent).unwrap();
                let expected = percent * scale;
                assert!(
                    seen.abs_diff(expected) <= expected / 7 + 1,
                    "p{percent} is {seen}, expected {expected}"
                );
            }
        }
    }

    #[test]
    fn extreme_counts_and_durations_do_not_panic() {
        assert_eq!(percentile(&[], 99), None);
        assert_eq!(percentile(&[0, 0], 50), None);
        percentile(&[u64::MAX; 200], 99);
        let latencies = Latencies::default();
        latencies.observe(Duration::ZERO);
        latencies.observe(Duration::MAX);
        assert_eq!(latencies.counts().len(), BUCKETS);
    }

    #[test]
    fn bucket_bounds_increase() {
        let bounds: Vec<u64> = (8..=BUCKETS).map(least).collect();
        assert!(
            bounds.windows(2).all(|pair| pair[0] < pair[1]),
            "{bounds:?}"
        );
    }
}
