//! Finds how much a log entry can hold and still be quick.
//!
//! An entry's time has a fixed part, for a sync and a round trip. Smaller entries don't shorten that part, but pay it more
//! often. So the target is a multiple of it, and one entry in each period is as small as possible to measure it.

use std::time::Duration;

const LIMIT_MIN: usize = 16 << 10;
/// At this limit, even the followers' batches are full.
const LIMIT_MAX: usize = 8 << 20;
const TARGET_MIN: Duration = Duration::from_millis(6);
/// This leaves a flood about half of its throughput, at worst.
const TARGET_PER_FIXED_TIME: f64 = 2.5;
const ENTRIES_PER_PERIOD: u32 = 24;
const SAMPLES: usize = 5;
/// A follower has four batches in flight.
const BATCHES_PER_ENTRY: usize = 4;

pub(super) struct EntryLimit {
    limit: usize,
    entries: u32,
    /// The times of the last entries that were as small as possible.
    smallest: [Duration; SAMPLES],
}

impl Default for EntryLimit {
    fn default() -> Self {
        Self {
            limit: 4 * LIMIT_MIN,
            entries: 0,
            smallest: [Duration::ZERO; SAMPLES],
        }
    }
}

impl EntryLimit {
    pub(super) fn next(&self) -> usize {
        if self.entries == 0 { 1 } else { self.limit }
    }

    pub(super) fn for_followers(&self) -> usize {
        self.limit / BATCHES_PER_ENTRY
    }

    pub(super) fn measure(&mut self, cost: usize, took: Duration) {
        if self.entries == 0 || cost <= LIMIT_MIN {
            self.smallest.rotate_right(1);
            self.smallest[0] = took;
        }
        // The median, because an uneven disk's quickest sync would set a target that no entry can meet.
        let mut sorted = self.smallest;
        sorted.sort_unstable();
        let target = TARGET_MIN.max(sorted[SAMPLES / 2].mul_f64(TARGET_PER_FIXED_TIME));
        // The steps are small, so that one slow sync changes little.
        if took > target && cost > LIMIT_MIN {
            self.limit -= self.limit / if took > target * 2 { 4 } else { 10 };
        } else if took <= target && cost > self.for_followers() / 2 {
            self.limit += self.limit / if took < target / 2 { 4 } else { 12 };
        }
        self.limit = self.limit.clamp(LIMIT_MIN, LIMIT_MAX);
        self.entries = (self.entries + 1) % ENTRIES_PER_PERIOD;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = 1 << 20;

    /// Returns the slowest entry's microseconds once the limit has settled, and the percentage of throughput that is left.
    fn flood(limit: &mut EntryLimit, fixed_micros: usize, full_micros: usize) -> (usize, usize) {
        let (mut slowest, mut costs, mut micros) = (0, 0, 0);
        for number in 0..1000 {
            let cost = limit.next().min(FULL);
            let is_lucky = number % 7 == 0;
            let took = fixed_micros / if is_lucky { 10 } else { 1 } + full_micros * cost / FULL;
            limit.measure(cost, Duration::from_micros(took as u64));
            if number >= 200 {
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
                    slowest < 4 * fixed + 9_000 && left >= 50,
                    "{fixed} + {full}: {slowest} µs, {left}%"
                );
            }
        }
    }

    #[test]
    fn distant_members_keep_full_entries() {
        assert!(flood(&mut EntryLimit::default(), 100_000, 20_000).1 >= 95);
    }
}
