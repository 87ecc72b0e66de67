//! Caches the count for the next page of a paginated list.
//!
//! A client reads all pages at the revision of the first, and each page includes the count of its remaining range.
//! Counting at an old revision means reading every event since that revision. But each page already knows how many keys
//! follow it, and old revisions never change. So we cache that number for the next request, which starts right after
//! the page's last key.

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

    /// The cached number of keys in `range` at `revision`, if `range` starts right after the last key of a recent page.
    pub fn keys_in(&self, revision: Revision, range: &KeyRange) -> Option<i64> {
        let pages = self.0.lock();
        let mut newest_first = pages.iter().rev();
        let found = newest_first.find(|next| next.revision == revision && next.range == *range);
        found.map(|next| next.keys)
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
        assert_eq!(view.pages().keys_in(revision, &behind(b"c")), None);
        let sort_target = SortTarget::Key;
        let page = view
            .range(&RangeQuery {
                sort_target,
                ..query
            })
            .unwrap();
        assert!(page.more && page.kvs[1].key == "b");
        assert_eq!(view.pages().keys_in(revision, &behind(b"b")), Some(2));
    }

    #[test]
    fn cached_count_is_used_only_for_the_same_revision_and_range() {
        let pages = NextPages::default();
        let end = behind(b"").end;
        pages.remember(7, b"k", &end, 30);
        pages.remember(8, b"k", &end, 31);
        pages.remember(8, b"k", &RangeEnd::Unbounded, 32);
        assert_eq!(pages.keys_in(7, &behind(b"k")), Some(30));
        assert_eq!(pages.keys_in(8, &behind(b"k")), Some(31));
        assert_eq!(pages.keys_in(9, &behind(b"k")), None);
        assert_eq!(pages.keys_in(8, &behind(b"j")), None);
        // Memory is bounded: long keys are skipped, and old entries are evicted.
        let long = [b'k'; KEY_BYTES_MAX + 1];
        pages.remember(8, &long, &end, 33);
        assert_eq!(pages.keys_in(8, &behind(&long)), None);
        (0..PAGES_MAX).for_each(|_| pages.remember(10, b"k", &end, 1));
        assert_eq!(pages.keys_in(8, &behind(b"k")), None);
    }
}
