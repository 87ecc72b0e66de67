//! Caches the count for the next page of a paginated list.
//!
//! A client reads all pages at the revision of the first, and each page includes the count of its remaining range.
//! Counting at an old revision means reading every event since that revision. But each page already knows how many keys
//! follow it, and old revisions never change. So we cache that number for the next request, which starts right after
//! the page's last key. If a client spreads its requests over all members, its next request to this member starts a few
//! pages later. Then only the keys of the skipped pages have to be counted.

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::types::{KeyRange, RangeEnd, Revision};
use std::collections::VecDeque;

/// Maximum number of cached counts.
const PAGES_MAX: usize = 256;
/// Ranges with longer keys are not cached.
const KEY_BYTES_MAX: usize = 1024;

struct NextPage {
    revision: Revision,
    range: KeyRange,
    keys: i64,
}

#[derive(Default)]
pub struct NextPages(Mutex<VecDeque<NextPage>>);

impl NextPages {
    /// Records that at `revision`, there are `keys` keys after `last` and before `end`.
    pub fn remember(&self, revision: Revision, last: &[u8], end: &RangeEnd, keys: i64) {
        let end = match end {
            RangeEnd::Before(end) if end.len() > KEY_BYTES_MAX => return,
            // Copy the end key, because a slice would keep the whole request in memory.
            RangeEnd::Before(end) => RangeEnd::Before(Bytes::copy_from_slice(end)),
            RangeEnd::Single | RangeEnd::Unbounded => end.clone(),
        };
        if last.len() > KEY_BYTES_MAX {
            return;
        }
        let start = [last, &[0]].concat().into();
        let range = KeyRange { start, end };
        let mut pages = self.0.lock();
        if pages.len() == PAGES_MAX {
            pages.pop_front();
        }
        pages.push_back(NextPage {
            revision,
            range,
            keys,
        });
    }

    /// The start and the count of the smallest cached range that contains `range`, and has the same end.
    pub fn around(&self, revision: Revision, range: &KeyRange) -> Option<(Bytes, i64)> {
        let pages = self.0.lock();
        let fitting = pages.iter().filter(|it| {
            it.revision == revision && it.range.end == range.end && it.range.contains(&range.start)
        });
        let nearest = fitting.max_by_key(|it| &it.range.start)?;
        Some((nearest.range.start.clone(), nearest.keys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{StoreOptions, Writer};
    use quorate_base::types::{Position, RangeQuery, SortTarget};

    fn behind(last: &[u8]) -> KeyRange {
        KeyRange {
            start: [last, &[0]].concat().into(),
            end: RangeEnd::Before(Bytes::from_static(b"z")),
        }
    }

    fn keys(pages: &NextPages, revision: Revision, last: &[u8]) -> Option<i64> {
        pages.around(revision, &behind(last)).map(|(_, keys)| keys)
    }

    #[test]
    fn page_is_counted_correctly_after_pages_that_other_members_served() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(dir.path(), &StoreOptions::default()).unwrap();
        let key = |number: u64| Bytes::from(format!("k{number:03}"));
        // All even keys exist at revision 2. Later, every fourth key is deleted and the odd ones are created.
        for index in 1..=2 {
            let mut txn = writer.begin();
            txn.begin_entry(Position { term: 1, index }).unwrap();
            for number in (index - 1..200).step_by(2) {
                txn.put(key(number), "v".into(), 0, false).unwrap();
                if number % 4 == 1 {
                    let deleted = KeyRange::single(key(number - 1));
                    txn.delete_range(&deleted, false, None).unwrap();
                }
            }
            txn.finish_command();
            txn.commit().unwrap();
        }
        let view = writer.store().view().unwrap();
        for last in [0, 10, 40, 41, 170, 20] {
            let query = RangeQuery {
                limit: 5,
                revision: 2,
                ..RangeQuery::latest(behind(&key(last)))
            };
            let count = view.range(&query).unwrap().count;
            assert_eq!(count.cast_unsigned(), 99 - last / 2, "after {last}");
        }
    }

    #[test]
    fn count_is_cached_only_for_pages_in_key_order() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(dir.path(), &StoreOptions::default()).unwrap();
        // "a" is put twice and has the highest version, so a page of two keys sorted by version ends with "c".
        for (key, index) in ["a", "a", "b", "c", "d"].into_iter().zip(1..) {
            let mut txn = writer.begin();
            txn.begin_entry(Position { term: 1, index }).unwrap();
            txn.put(key.into(), Bytes::new(), 0, false).unwrap();
            txn.finish_command();
            txn.commit().unwrap();
        }
        let view = writer.store().view().unwrap();
        let everything = KeyRange {
            start: Bytes::from_static(b"a"),
            end: RangeEnd::Before(Bytes::from_static(b"z")),
        };
        let revision = view.revision();
        let query = RangeQuery {
            limit: 2,
            sort_target: SortTarget::Version,
            ..RangeQuery::latest(everything.clone())
        };
        let page = view.range(&query).unwrap();
        assert!(page.more && page.kvs[1].key == "c");
        assert_eq!(keys(view.pages(), revision, b"c"), None);
        let sort_target = SortTarget::Key;
        let page = view
            .range(&RangeQuery {
                sort_target,
                ..query
            })
            .unwrap();
        assert!(page.more && page.kvs[1].key == "b");
        assert_eq!(keys(view.pages(), revision, b"b"), Some(2));
    }

    #[test]
    fn cached_count_is_used_only_for_the_same_revision_and_end() {
        let pages = NextPages::default();
        let end = behind(b"").end;
        pages.remember(7, b"k", &end, 30);
        pages.remember(8, b"k", &end, 31);
        pages.remember(8, b"k", &RangeEnd::Unbounded, 32);
        assert_eq!(keys(&pages, 7, b"k"), Some(30));
        assert_eq!(keys(&pages, 8, b"k"), Some(31));
        assert_eq!(keys(&pages, 9, b"k"), None);
        assert_eq!(keys(&pages, 8, b"j"), None);
        assert_eq!(keys(&pages, 8, b"z"), None, "the range is empty");
        // Memory is bounded: long keys are skipped, and old entries are evicted.
        let long = [b'k'; KEY_BYTES_MAX + 1];
        pages.remember(8, &long, &end, 33);
        assert_eq!(keys(&pages, 8, &long), Some(31));
        (0..PAGES_MAX).for_each(|_| pages.remember(10, b"k", &end, 1));
        assert_eq!(keys(&pages, 8, b"k"), None);
    }
}
