//! When a member counts as stalled, and when its disk counts as slow. Both conditions must last for a while, so that
//! warnings don't flicker.

use quorate_base::telemetry::metrics::percentile;

pub(super) const STALLED_AFTER_MS: u64 = 5_000;
/// How often a member's lag is compared with its previous lag.
const LAG_INTERVAL_MS: u64 = 5_000;
/// A second counts as slow if the 99th percentile of its log sync times reaches this threshold.
const SLOW_SYNC_MICROS: u64 = 25_000;
/// A disk is slow after this many slow seconds without a fast one, if they span `SLOW_AFTER_MS`.
const SLOW_SECONDS_MIN: u32 = 3;
const SLOW_AFTER_MS: u64 = 10_000;
/// A few syncs of this length are enough to count a disk as slow, so that even a handful of test puts shows the fault.
const VERY_SLOW_SYNC_MICROS: u64 = 100_000;
const VERY_SLOW_SYNCS_MIN: u64 = 4;
const SLOW_KEPT_MS: u64 = 30_000;
/// Without any writes, the last measurement stays valid for this long.
const IDLE_KEPT_MS: u64 = 600_000;

/// Tracks a member's position in the log, to detect when it stalls.
#[derive(Default)]
pub(super) struct Progress {
    /// The log position at which the member is waiting, and when it started waiting.
    waiting: Option<(u64, u64)>,
    /// The member's progress in applying one huge entry, as of its last report.
    applying_bytes: u64,
    /// When its lag was last sampled, and the lag in entries.
    lag: (u64, u64),
    gains: bool,
}

impl Progress {
    pub(super) fn note_lag(&mut self, t: u64, entries: u64) {
        if t.abs_diff(self.lag.0) >= LAG_INTERVAL_MS {
            self.gains = entries < std::mem::replace(&mut self.lag, (t, entries)).1;
        }
    }

    pub(super) fn gains(&self) -> bool {
        self.gains
    }

    pub(super) fn note(&mut self, t: u64, position: u64, is_behind: bool) {
        let unchanged = self.waiting.filter(|(at, _)| *at == position);
        self.waiting = is_behind.then(|| unchanged.unwrap_or((position, t)));
    }

    /// A huge delete keeps the position unchanged for many seconds, so progress within it restarts the wait.
    pub(super) fn note_applying(&mut self, bytes: u64) {
        if std::mem::replace(&mut self.applying_bytes, bytes) != bytes {
            self.waiting = None;
        }
    }

    /// Records how long the member's log write has been pending. The member measures that itself, so a hung disk is
    /// detected even if the observer has just started.
    pub(super) fn note_log(&mut self, t: u64, pending_ms: u64) {
        if pending_ms >= STALLED_AFTER_MS {
            self.waiting = Some((u64::MAX, t.saturating_sub(pending_ms)));
        }
    }

    /// When the member stalled, or 0 if it isn't stalled.
    pub(super) fn stalled_since(&self, t: u64) -> u64 {
        let since = self.waiting.map(|(_, since)| since);
        let since = since.filter(|since| t.saturating_sub(*since) >= STALLED_AFTER_MS);
        since.unwrap_or(0)
    }
}

#[derive(Default)]
pub(super) struct SlowDisk {
    /// When the current run of slow seconds began, and their number. Seconds without a sync don't end a run.
    run: Option<(u64, u32)>,
    very_slow_syncs: u64,
    /// When the disk last counted as slow, and its sync time then.
    last: Option<(u64, u64)>,
    has_recovered: bool,
}

impl SlowDisk {
    /// Records the histogram of one second's log syncs.
    pub(super) fn note(&mut self, t: u64, syncs: &[u64]) {
        let Some((median, p99)) = percentile(syncs, 50).zip(percentile(syncs, 99)) else {
            return;
        };
        self.very_slow_syncs = match median >= VERY_SLOW_SYNC_MICROS {
            true => syncs
                .iter()
                .copied()
                .fold(self.very_slow_syncs, u64::saturating_add),
            false => 0,
        };
        if p99 < SLOW_SYNC_MICROS {
            (self.run, self.has_recovered) = (None, true);
            return;
        }
        let (since, seconds) = self.run.get_or_insert((t, 0));
        *seconds = seconds.saturating_add(1);
        let has_lasted = *seconds >= SLOW_SECONDS_MIN && t.saturating_sub(*since) >= SLOW_AFTER_MS;
        if has_lasted || self.very_slow_syncs >= VERY_SLOW_SYNCS_MIN {
            (self.last, self.has_recovered) = (Some((t, p99)), false);
        }
    }

    /// The sync time, if the disk counts as slow.
    pub(super) fn slow_micros(&self, t: u64) -> Option<u64> {
        let kept = if self.has_recovered {
            SLOW_KEPT_MS
        } else {
            IDLE_KEPT_MS
        };
        let (at, micros) = self.last?;
        (t.abs_diff(at) < kept).then_some(micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::telemetry::metrics::Latencies;
    use std::time::Duration;

    /// The seconds in which the disk counts as slow. `sync_ms` gives each second's sync, if it has one.
    fn slow_seconds(sync_ms: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let mut disk = SlowDisk::default();
        let slow = (0..1000).filter(|second| {
            let syncs = Latencies::default();
            if let Some(ms) = sync_ms(*second) {
                syncs.observe(Duration::from_millis(ms));
            }
            disk.note(1000 * second, &syncs.counts());
            disk.slow_micros(1000 * second).is_some()
        });
        slow.collect()
    }

    #[test]
    fn slow_disk_warning_starts_after_10_seconds_and_clears_30_seconds_after_recovery() {
        let slow = slow_seconds(|second| match second {
            2..5 => Some(140),
            10..=25 => Some(40),
            _ => Some(1),
        });
        assert_eq!(slow, Vec::from_iter(20..55));
    }

    #[test]
    fn slow_disk_is_found_with_one_write_a_minute_and_does_not_flicker() {
        let slow = slow_seconds(|second| second.is_multiple_of(60).then_some(40));
        assert_eq!(slow, Vec::from_iter(120..1000));
    }

    #[test]
    fn four_very_slow_syncs_are_enough_and_expire_on_an_idle_member() {
        let slow = slow_seconds(|second| (second < 4).then_some(400));
        assert_eq!(slow, Vec::from_iter(3..603));
    }
}
