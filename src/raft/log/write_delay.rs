//! Estimates how long an operation waits until it is durable.

use std::time::Duration;
use tokio::time::Instant;

/// The estimate expires after this long without a write, because it no longer reflects the disk's speed.
const LIFETIME: Duration = Duration::from_secs(30);

/// An estimate of the write delay. It rises immediately but falls by at most half per write, so that one fast write
/// doesn't make a slow disk look fast.
#[derive(Default)]
pub(super) struct WriteDelay(Option<(Duration, Instant)>);

impl WriteDelay {
    pub(super) fn record(&mut self, queued: Instant, now: Instant) {
        let sample = now - queued;
        self.0 = Some((sample.max((self.estimate(now) + sample) / 2), now));
    }

    pub(super) fn estimate(&self, now: Instant) -> Duration {
        let recent = self.0.filter(|(_, at)| now - *at < LIFETIME);
        recent.map_or(Duration::ZERO, |(delay, _)| delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_delay_estimate_rises_immediately_but_falls_gradually() {
        let (mut delay, start) = (WriteDelay::default(), Instant::now());
        let now = start + Duration::from_secs(2);
        delay.record(start, now);
        assert_eq!(delay.estimate(now), Duration::from_secs(2));
        delay.record(now, now);
        assert_eq!(delay.estimate(now), Duration::from_secs(1));
        assert_eq!(delay.estimate(now + LIFETIME), Duration::ZERO);
    }
}
