//! When a member counts as stalled, and when its disk counts as slow. Both take a while, so that warnings don't flicker.

const STALLED_AFTER_MS: u64 = 5_000;
/// The 99th percentile of log syncs in one second.
const SLOW_SYNC_MS: f64 = 25.0;
const SLOW_AFTER_MS: u64 = 10_000;
const SLOW_KEPT_MS: u64 = 30_000;

/// Follows a member's position in the log.
#[derive(Default)]
pub(super) struct Progress {
    /// The position at which it has been waiting, and since when.
    waiting: Option<(u64, u64)>,
}

impl Progress {
    pub(super) fn note(&mut self, t: u64, position: u64, is_behind: bool) {
        let unchanged = self.waiting.filter(|(at, _)| *at == position);
        self.waiting = is_behind.then(|| unchanged.unwrap_or((position, t)));
    }

    /// The member itself knows how long its disk has been hanging, even if the page was opened just now.
    pub(super) fn note_log(&mut self, t: u64, pending_ms: u64) {
        if pending_ms >= STALLED_AFTER_MS {
            self.waiting = Some((u64::MAX, t.saturating_sub(pending_ms)));
        }
    }

    /// 0 if the member isn't stalled.
    pub(super) fn stalled_since(&self, t: u64) -> u64 {
        let since = self.waiting.map(|(_, since)| since);
        let since = since.filter(|since| t.saturating_sub(*since) >= STALLED_AFTER_MS);
        since.unwrap_or(0)
    }
}

#[derive(Default)]
pub(super) struct SlowDisk {
    slow_since: Option<u64>,
    noted: u64,
    shown_until: u64,
}

impl SlowDisk {
    /// Call it only for seconds in which the log was synced.
    pub(super) fn note(&mut self, t: u64, p99_ms: f64) {
        // Two slow seconds that are far apart say nothing about the time in between.
        if t.saturating_sub(std::mem::replace(&mut self.noted, t)) >= SLOW_AFTER_MS / 2 {
            self.slow_since = None;
        }
        if p99_ms < SLOW_SYNC_MS {
            self.slow_since = None;
        } else if t.saturating_sub(*self.slow_since.get_or_insert(t)) >= SLOW_AFTER_MS {
            self.shown_until = t + SLOW_KEPT_MS;
        }
    }

    pub(super) fn is_slow(&self, t: u64) -> bool {
        t < self.shown_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_disk_is_reported_after_ten_seconds_and_for_thirty_more() {
        let mut disk = SlowDisk::default();
        let reported = (0..70).filter(|second| {
            let is_slow = (2..5).contains(second) || (10..=25).contains(second);
            disk.note(1000 * second, if is_slow { 140.0 } else { 0.6 });
            disk.is_slow(1000 * second)
        });
        assert_eq!(reported.collect::<Vec<_>>(), (20..55).collect::<Vec<_>>());
    }
}
