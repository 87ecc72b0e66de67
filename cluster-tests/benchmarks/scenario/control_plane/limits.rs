//! The latencies of a run, and the limits that they must meet in every minute. Times count from when a request was due.

use super::requests::Resource;
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::time::Duration;

/// The limit for the slowest request or event. An API server waits this long for its cache to catch up.
pub(super) const SLOWEST: Duration = Duration::from_secs(3);
pub(super) const LIST: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Measure {
    Write,
    /// Includes the wait for the watch cache, and so up to 100 ms before the API server even asks for progress.
    Get,
    /// From a write to its event.
    Event,
}

impl Measure {
    fn p99_max(self) -> Duration {
        Duration::from_millis(if self == Self::Write { 100 } else { 250 })
    }
}

#[derive(Default)]
pub(super) struct Latencies {
    minute: BTreeMap<(Measure, Resource), Vec<Duration>>,
    /// How many requests took longer than the p99 limit, keyed by the second of the run in which they were due.
    slow: BTreeMap<u64, u32>,
    /// The highest p99 of any resource in any judged minute.
    pub(super) worst: BTreeMap<Measure, Duration>,
}

impl Latencies {
    pub(super) fn record(
        &mut self,
        measure: Measure,
        resource: Resource,
        due: Duration,
        now: Duration,
    ) {
        let took = now.saturating_sub(due);
        if took > measure.p99_max() {
            *self.slow.entry(due.as_secs()).or_default() += 1;
        }
        self.minute
            .entry((measure, resource))
            .or_default()
            .push(took);
    }

    /// Judges what was recorded since the last call.
    pub(super) fn end_minute(&mut self) -> Result<()> {
        let mut misses = Vec::new();
        for ((measure, resource), mut times) in std::mem::take(&mut self.minute) {
            times.sort_unstable();
            let (p99, slowest) = (
                times[(times.len() * 99).div_ceil(100) - 1],
                times[times.len() - 1],
            );
            let worst = self.worst.entry(measure).or_default();
            *worst = p99.max(*worst);
            if p99 > measure.p99_max() || slowest > SLOWEST {
                misses.push(format!(
                    "{measure:?} of {resource:?}: p99 {p99:.0?}, slowest {slowest:.0?}"
                ));
            }
        }
        let slow = std::mem::take(&mut self.slow);
        ensure!(
            misses.is_empty(),
            "{}; slow requests by second: {slow:?}",
            misses.join("; ")
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quick_leases_do_not_hide_slow_pods_or_one_long_stall() {
        let passes = |resource, millis| {
            let mut all = Latencies::default();
            (0..1000).for_each(|_| {
                all.record(
                    Measure::Write,
                    Resource::Leases,
                    Duration::ZERO,
                    Duration::ZERO,
                );
            });
            all.record(
                Measure::Write,
                resource,
                Duration::ZERO,
                Duration::from_millis(millis),
            );
            all.end_minute().is_ok()
        };
        assert!(passes(Resource::Leases, 3000) && passes(Resource::Pods, 100));
        assert!(!passes(Resource::Leases, 3001) && !passes(Resource::Pods, 101));
    }
}
