//! Rate-limits log lines, so that a persistent fault can't fill the disk.
//!
//! A failing operation can be retried for hours, and log every attempt. So each call site can log a short burst, and
//! then one line per minute, which reports how many were suppressed. Twenty call sites that log continuously write
//! about 15 MB a day.

use parking_lot::Mutex;
use std::collections::HashMap;

/// The target for lines that are never suppressed. It is for changes of state, where a missing line would mislead,
/// and for lines that have their own limit.
pub const UNLIMITED: &str = "quorate::state";
/// The number of lines that a call site can log in a burst.
const BURST_LINES: u32 = 10;
/// The interval at which a call site is allowed one more line.
const REFILL_MS: u64 = 60_000;

/// The file and line of a call site.
type CallSite = (&'static str, u32);

/// A token bucket for each call site.
#[derive(Default)]
pub(super) struct Repetition {
    places: Mutex<HashMap<CallSite, Bucket>>,
}

struct Bucket {
    /// The number of lines that the call site can log right now.
    left: u32,
    /// When `left` last increased, or was last at its maximum.
    since_ms: u64,
    left_out: u64,
}

impl Repetition {
    /// Returns `None` if the line should be suppressed, and otherwise the number of lines suppressed before it.
    pub(super) fn admits(&self, place: CallSite, now_ms: u64) -> Option<u64> {
        let mut places = self.places.lock();
        let place = places.entry(place).or_insert(Bucket {
            left: BURST_LINES,
            since_ms: now_ms,
            left_out: 0,
        });
        // If the clock was set back, restart the interval.
        let pauses = now_ms.checked_sub(place.since_ms).map(|ms| ms / REFILL_MS);
        let earned = u32::try_from(pauses.unwrap_or(0)).unwrap_or(u32::MAX);
        place.left = place.left.saturating_add(earned).min(BURST_LINES);
        if place.left == BURST_LINES || pauses.is_none() {
            place.since_ms = now_ms;
        } else {
            place.since_ms += u64::from(earned) * REFILL_MS;
        }
        if place.left == 0 {
            place.left_out += 1;
            return None;
        }
        place.left -= 1;
        Some(std::mem::take(&mut place.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_line_is_logged_once_a_minute() {
        let repetition = Repetition::default();
        let admits = |ms| repetition.admits(("here.rs", 7), ms);
        let begun = 1_000_000;
        let day = 24 * 60 * 60 * 1000;
        let logged = (0..day).step_by(50).filter_map(|ms| admits(begun + ms));
        let logged: Vec<u64> = logged.collect();
        assert_eq!(logged[..11], [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1190]);
        assert_eq!(logged.len(), 10 + 24 * 60 - 1);
        let left_out = logged.iter().sum::<u64>();
        assert!(left_out > 1_700_000, "{left_out} were counted");
        // After a long time without logging, a full burst is allowed again.
        let later = begun + 2 * day;
        assert!(admits(later).is_some_and(|left_out| left_out > 0));
        assert_eq!((1..10).filter_map(|ms| admits(later + ms)).count(), 9);
        assert_eq!(admits(later + 20), None);
        assert_eq!(admits(begun), None, "the clock was set back");
        assert_eq!(admits(begun + REFILL_MS), Some(2));
    }
}
