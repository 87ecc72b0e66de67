//! Notices when the same list is requested again and again. Only such a list is slowed down while the queue is short.
//!
//! A restarted API server reads each page once, so it never counts, however many lists it makes.

use quorate_base::types::KeyRange;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// A list counts as repeated from this many requests on. A member has fewer API servers than that.
const REQUESTS_MIN: u32 = 8;
/// After this long without a request, the count starts again.
const GAP_MAX: Duration = Duration::from_secs(2);
const REMEMBERED_MAX: usize = 4096;

/// The number of requests and the time of the last one, by the hash of the list's first key.
#[derive(Default)]
pub(super) struct Repeats(BTreeMap<u64, (u32, Instant)>);

impl Repeats {
    /// Counts a request, and returns whether its list is a repeated one.
    pub(super) fn count(&mut self, range: &KeyRange, now: Instant) -> bool {
        if self.0.len() >= REMEMBERED_MAX {
            self.0.clear();
        }
        let (requests, last) = self.0.entry(xxh3_64(&range.start)).or_insert((0, now));
        if now - *last > GAP_MAX {
            *requests = 0;
        }
        (*requests, *last) = (requests.saturating_add(1), now);
        *requests >= REQUESTS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_and_slow_polls_are_not_repeats() {
        let (mut repeats, now) = (Repeats::default(), Instant::now());
        let mut count = |page: u32, at| {
            repeats.count(
                &KeyRange::from_wire(page.to_string().into(), "z".into()),
                at,
            )
        };
        assert!(
            !(0..500).any(|call| count(call / 5, now)),
            "five API servers"
        );
        assert_eq!((0..20).position(|_| count(1000, now)), Some(7));
        assert!(!(1..20).any(|poll| count(1000, now + 2 * GAP_MAX * poll)));
    }
}
