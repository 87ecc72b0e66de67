//! Estimates the round trip to a peer. Timeouts are extended in proportion to it.
//!
//! The estimate must rise with the first slow response, or a congested link would cause an election. But one slow
//! response can also mean that a partition has healed, and then the next failover must not be slow. So a single sample
//! counts immediately but fades quickly, and a delay persists only if several samples show it. Several quick responses
//! cancel a slow one, whether they follow it or have overtaken it.

use std::time::Duration;
use tokio::time::Instant;

/// A delay counts as persistent once this many consecutive samples have shown it.
const SAMPLES: usize = 4;
/// The distance to a peer is the shortest of this many samples. On a busy machine most samples include a wait for a
/// processor, but at least one of these won't.
const DISTANCE_SAMPLES: usize = 32;
/// A single sample counts as no more than this.
const PEAK_MAX: Duration = Duration::from_secs(1);
/// Samples expire when the peer has been silent for this long.
const LIFETIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct RoundTrip {
    /// Newest first.
    recent: [Option<Duration>; DISTANCE_SAMPLES],
    /// When the newest samples arrived, newest first.
    arrivals: [Option<Instant>; SAMPLES],
    /// The fading peak of recent samples, as of the last arrival.
    peak: Duration,
}

impl RoundTrip {
    pub(super) fn record(&mut self, sample: Duration, now: Instant) {
        let was_overtaken = self.arrivals[SAMPLES - 1].is_some_and(|at| now - at < sample);
        if was_overtaken {
            return;
        }
        self.peak = self.faded_peak(now).max(sample.min(PEAK_MAX));
        self.recent.rotate_right(1);
        self.recent[0] = Some(sample);
        self.arrivals.rotate_right(1);
        self.arrivals[0] = Some(now);
    }

    /// Keeps only a delay that several samples have shown.
    pub(super) fn forget_peak(&mut self) {
        self.peak = Duration::ZERO;
    }

    pub(super) fn estimate(&self, now: Instant) -> Duration {
        let newest = || self.recent.into_iter().take(SAMPLES);
        let lasting = newest().min().flatten();
        let lasting = lasting.filter(|_| self.age(now) < LIFETIME);
        let slowest = newest().max().flatten().unwrap_or_default();
        let passing = self.faded_peak(now).min(slowest);
        passing.max(lasting.unwrap_or_default())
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
        self.arrivals[0].map_or(LIFETIME, |at| now - at)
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
    fn slow_response_counts_unless_several_quick_ones_have_overtaken_it() {
        for (overtakers, expected) in [(3, ms(900)), (4, ms(1))] {
            let (mut round_trip, start) = (RoundTrip::default(), Instant::now());
            (0..SAMPLES).for_each(|_| round_trip.record(ms(1), start));
            let sent = start + ms(50);
            (1..=overtakers).for_each(|it| round_trip.record(ms(1), sent + ms(50) * it));
            round_trip.record(ms(900), sent + ms(900));
            assert_eq!(round_trip.estimate(sent + ms(900)), expected);
        }
    }

    #[test]
    fn slow_response_counts_until_several_quick_ones_have_followed_it() {
        let (mut round_trip, start) = (RoundTrip::default(), Instant::now());
        round_trip.record(ms(900), start);
        let estimates = [1, 2, 3, 4].map(|count| {
            let now = start + ms(50) * count;
            round_trip.record(ms(1), now);
            round_trip.estimate(now)
        });
        assert_eq!(estimates, [875, 850, 825, 1].map(ms));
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
