//! Estimates the round trip to a peer. Timeouts are extended in proportion to it.
//!
//! The estimate must rise with the first slow response, or a congested link would cause an election. But one slow
//! response can also mean that a partition has healed, and then the next failover must not be slow. So a single sample
//! counts immediately but fades quickly, and a delay persists only if several samples show it.

use std::time::Duration;
use tokio::time::Instant;

/// A delay counts as persistent once this many consecutive samples have shown it.
const SAMPLES: usize = 4;
/// On a busy machine most samples include a wait for a processor, but not this many in a row.
const DISTANCE_SAMPLES: usize = 32;
/// A single sample counts as no more than this.
const PEAK_MAX: Duration = Duration::from_secs(1);
/// Samples expire when the peer has been silent for this long.
const LIFETIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct RoundTrip {
    /// Newest first.
    recent: [Option<Duration>; DISTANCE_SAMPLES],
    /// The fading peak of recent samples, as of `updated`.
    peak: Duration,
    updated: Option<Instant>,
}

impl RoundTrip {
    pub(super) fn record(&mut self, sample: Duration, now: Instant) {
        self.peak = self.faded_peak(now).max(sample.min(PEAK_MAX));
        self.recent.rotate_right(1);
        self.recent[0] = Some(sample);
        self.updated = Some(now);
    }

    /// Keeps only a delay that several samples have shown.
    pub(super) fn forget_peak(&mut self) {
        self.peak = Duration::ZERO;
    }

    pub(super) fn estimate(&self, now: Instant) -> Duration {
        let lasting = self.recent.into_iter().take(SAMPLES).min().flatten();
        let lasting = lasting.filter(|_| self.age(now) < LIFETIME);
        self.faded_peak(now).max(lasting.unwrap_or_default())
    }

    /// The part of the round trip that is spent on the wire, and not in queues. It is zero until that is known.
    pub(super) fn distance(&self) -> Duration {
        let shortest = self.recent.into_iter().flatten().min();
        self.recent[SAMPLES - 1].and(shortest).unwrap_or_default()
    }

    fn faded_peak(&self, now: Instant) -> Duration {
        self.peak.saturating_sub(self.age(now) / 2)
    }

    fn age(&self, now: Instant) -> Duration {
        self.updated.map_or(LIFETIME, |updated| now - updated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn one_slow_response_raises_the_round_trip_estimate_only_briefly() {
        let (mut round_trip, start) = (RoundTrip::default(), Instant::now());
        round_trip.record(ms(9000), start);
        assert_eq!(round_trip.estimate(start), PEAK_MAX);
        assert_eq!(round_trip.estimate(start + ms(2000)), Duration::ZERO);
    }

    #[test]
    fn persistent_delay_counts_until_the_link_recovers_or_the_samples_expire() {
        let (mut round_trip, start) = (RoundTrip::default(), Instant::now());
        (0..SAMPLES).for_each(|_| round_trip.record(ms(400), start));
        assert_eq!(round_trip.estimate(start + ms(5000)), ms(400));
        assert_eq!(round_trip.estimate(start + LIFETIME), Duration::ZERO);
        round_trip.record(ms(1), start + ms(5000));
        assert_eq!(round_trip.estimate(start + ms(5000)), ms(1));
    }
}
