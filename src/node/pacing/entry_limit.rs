//! Finds how much a log entry can hold and still be quick.
//!
//! An entry's time has a fixed part, for a sync and a round trip. Smaller entries don't shorten that part, but pay it more
//! often. So the target is a multiple of it, and one entry in each period is as small as possible to measure it.

use std::time::Duration;

const LIMIT_MIN: usize = 16 << 10;
/// At this limit, even the followers' batches are full.
const LIMIT_MAX: usize = 8 << 20;
const TARGET_MIN: Duration = Duration::from_millis(6);
/// This leaves a flood about two thirds of its throughput, at worst.
const TARGET_PER_FIXED_TIME: u32 = 3;
const ENTRIES_PER_PERIOD: u32 = 32;
/// A follower has four batches in flight.
const BATCHES_PER_ENTRY: usize = 4;

pub(super) struct EntryLimit {
    limit: usize,
    entries: u32,
    /// The quickest entry of the last period, and of this one.
    quickest: [Duration; 2],
}

impl Default for EntryLimit {
    fn default() -> Self {
        Self {
            limit: 4 * LIMIT_MIN,
            entries: 1,
            quickest: [Duration::MAX; 2],
        }
    }
}

impl EntryLimit {
    pub(super) fn next(&self) -> usize {
        if self.entries == 0 {
            LIMIT_MIN
        } else {
            self.limit
        }
    }

    pub(super) fn for_followers(&self) -> usize {
        self.limit / BATCHES_PER_ENTRY
    }

    pub(super) fn measure(&mut self, cost: usize, took: Duration) {
        self.quickest[1] = self.quickest[1].min(took);
        let fixed = self.quickest[0].min(self.quickest[1]);
        let target = TARGET_MIN.max(fixed * TARGET_PER_FIXED_TIME);
        // The steps are small, so that one slow sync changes little.
        if took > target && cost > LIMIT_MIN {
            self.limit = self.limit.min(cost * BATCHES_PER_ENTRY) / 8 * 7;
        } else if took <= target && cost > self.for_followers() / 2 {
            self.limit += self.limit / if took < target / 2 { 3 } else { 16 };
        }
        self.limit = self.limit.clamp(LIMIT_MIN, LIMIT_MAX);
        self.entries = (self.entries + 1) % ENTRIES_PER_PERIOD;
        if self.entries == 0 {
            self.quickest = [self.quickest[1], Duration::MAX];
        }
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
            let took = fixed_micros + full_micros * cost / FULL;
            limit.measure(cost, Duration::from_micros(took as u64));
            if number >= 100 {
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
                    slowest < 4 * fixed + 8_000 && left >= 65,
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
