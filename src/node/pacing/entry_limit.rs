//! Finds how large a log entry can be and still commit quickly.
//!
//! An entry's latency has a fixed part, for a sync and a round trip. Smaller entries don't shorten that part, but pay
//! it more often. So the target latency is a multiple of the fixed time, which is measured now and then by a probe with
//! the smallest possible entries.

use std::time::Duration;

const LIMIT_MIN: usize = 16 << 10;
/// At this limit, even the followers' batches are full.
const LIMIT_MAX: usize = 8 << 20;
const TARGET_MIN: Duration = Duration::from_millis(6);
/// The target latency, as a multiple of the fixed part of an entry's latency. This leaves a flood about half of its
/// throughput, not counting the pauses from `rest_after`.
const TARGET_PER_FIXED_TIME: u32 = 2;
/// The limit is at least `LIMIT_MIN` for every this many milliseconds of fixed time. So even on a slow and uneven disk,
/// a flood still gets 4 MB/s.
const MILLIS_PER_LIMIT_MIN: u128 = 4;
/// A probe of the fixed time ends after this many entries or this long. One entry isn't enough, because the first also
/// waits for the larger entries before it.
const PROBE_ENTRIES: usize = 10;
const PROBE_TIME: Duration = Duration::from_millis(80);
/// The time between probes, as a multiple of their length.
const PAUSE_PER_PROBE: u32 = 24;
/// The longest time between probes, so that a measurement that a stall has distorted doesn't stay in use for long.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// After an entry that took longer than the target latency, a flood must wait for this multiple of the excess.
const REST_PER_EXCESS: u32 = 2;
const REST_MAX: Duration = Duration::from_millis(30);
/// A follower has four batches in flight.
const BATCHES_PER_ENTRY: usize = 4;

pub(super) struct EntryLimit {
    limit: usize,
    /// The total time of the entries before the next probe.
    until_probe: Duration,
    samples: Vec<Duration>,
    /// The fixed time according to the last two probes, newest first.
    fixed: [Duration; 2],
}

impl Default for EntryLimit {
    fn default() -> Self {
        Self {
            limit: 4 * LIMIT_MIN,
            until_probe: Duration::ZERO,
            samples: Vec::new(),
            fixed: [Duration::ZERO; 2],
        }
    }
}

impl EntryLimit {
    pub(super) fn next(&self) -> usize {
        if self.until_probe.is_zero() {
            1
        } else {
            self.limit
        }
    }

    pub(super) fn for_followers(&self) -> usize {
        self.limit / BATCHES_PER_ENTRY
    }

    fn target(&self) -> Duration {
        TARGET_MIN.max(self.fixed[0].min(self.fixed[1]) * TARGET_PER_FIXED_TIME)
    }

    /// How long flooding writers must wait after an entry, so that the followers and the disks can catch up.
    ///
    /// The size limit alone isn't enough, because it adapts slowly and can't split a large write.
    pub(super) fn rest_after(&self, cost: usize, took: Duration) -> Duration {
        match cost > self.limit / 2 {
            true => (took.saturating_sub(self.target()) * REST_PER_EXCESS).min(REST_MAX),
            false => Duration::ZERO,
        }
    }

    pub(super) fn measure(&mut self, cost: usize, took: Duration) {
        if self.until_probe.is_zero() {
            return self.probe(took);
        }
        self.until_probe = self
            .until_probe
            .saturating_sub(took.min(PAUSE_MAX / PAUSE_PER_PROBE));
        let target = self.target();
        // The steps are small, so that one slow sync changes little.
        if took > target && cost > LIMIT_MIN {
            self.limit -= self.limit / if took > target * 2 { 4 } else { 10 };
        } else if took <= target && cost > self.for_followers() / 2 {
            self.limit += self.limit / 16;
        }
        let slowness =
            usize::try_from(self.fixed[0].as_millis() / MILLIS_PER_LIMIT_MIN).unwrap_or(1);
        self.limit = self
            .limit
            .max(LIMIT_MIN * slowness)
            .clamp(LIMIT_MIN, LIMIT_MAX);
    }

    fn probe(&mut self, took: Duration) {
        self.samples.push(took);
        let length: Duration = self.samples.iter().sum();
        if self.samples.len() < PROBE_ENTRIES && length < PROBE_TIME {
            return;
        }
        // Take the 20th percentile rather than the minimum, because one lucky sync would set a target that no entry can
        // meet.
        self.samples.sort_unstable();
        self.fixed = [
            self.samples[self.samples.len().div_ceil(5).min(self.samples.len() - 1)],
            self.fixed[0],
        ];
        self.until_probe = (length * PAUSE_PER_PROBE).clamp(PROBE_TIME, PAUSE_MAX);
        self.samples.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = 1 << 20;

    /// Simulates a flood until the limit has settled. Returns the latency of the slowest entry after that, in
    /// microseconds, and the flood's throughput as a percentage of its throughput without a limit.
    fn flood(limit: &mut EntryLimit, fixed_micros: usize, full_micros: usize) -> (usize, usize) {
        let (mut slowest, mut costs, mut micros) = (0, 0, 0);
        for number in 0..2000 {
            let cost = limit.next().min(FULL);
            let is_lucky = number % 7 == 0;
            let took = fixed_micros / if is_lucky { 10 } else { 1 } + full_micros * cost / FULL;
            limit.measure(cost, Duration::from_micros(took as u64));
            if number >= 1000 {
                (slowest, costs, micros) = (slowest.max(took), costs + cost, micros + took);
            }
        }
        (
            slowest,
            100 * costs * (fixed_micros + full_micros) / micros / FULL,
        )
    }

    #[test]
    fn entries_stay_quick_and_the_flood_keeps_moving_as_the_disk_changes() {
        let mut limit = EntryLimit::default();
        for full in [2_000, 20_000, 100_000] {
            for fixed in [300, 100_000, 1_000, 10_000, 2_000] {
                let (slowest, left) = flood(&mut limit, fixed, full);
                assert!(
                    slowest < 4 * fixed + 9_000 && left >= 45,
                    "{fixed} + {full}: {slowest} µs, {left}%"
                );
            }
        }
    }

    #[test]
    fn flood_rests_only_after_a_full_entry_that_was_slower_than_the_disk() {
        let (mut limit, millis) = (EntryLimit::default(), Duration::from_millis);
        let rests = [(FULL, 6), (FULL, 10), (FULL, 5000), (100, 10)]
            .map(|(cost, took)| limit.rest_after(cost, millis(took)));
        assert_eq!(rests, [0, 8, 30, 0].map(millis));
        flood(&mut limit, 100_000, 20_000);
        assert_eq!(limit.rest_after(LIMIT_MAX, millis(120)), Duration::ZERO);
    }

    #[test]
    fn distant_members_keep_full_entries() {
        assert!(flood(&mut EntryLimit::default(), 100_000, 20_000).1 >= 95);
    }
}
