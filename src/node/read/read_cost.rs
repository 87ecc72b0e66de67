//! Decides which reads are short enough to run on the thread that received them.

use super::queue::{LIST_COST, PAGE_COST};
use quorate_base::types::{RangeEnd, RangeQuery, SortOrder, SortTarget};

/// The largest `limit` for which a range read counts as short. It is small because a value can be several megabytes.
const SHORT_LIST_PAIRS_MAX: i64 = 16;
/// Kubernetes lists in pages of this size.
const PAGE_PAIRS_MAX: i64 = 500;

/// Whether a query is cheap regardless of the size of the store and its history. Reading a single key is always cheap,
/// because even an old version takes about twenty lookups at most. Counts are cheap once the store has counted its
/// keys, which `is_counted` reports.
///
/// Short reads run inline. All others go to the readers' thread, because they would delay other requests, and also
/// heartbeats on Raft's loop.
pub(super) fn is_short(query: &RangeQuery, is_counted: impl FnOnce() -> bool) -> bool {
    if query.range.end == RangeEnd::Single {
        return true;
    }
    if query.revision > 0 || !is_counted() {
        // A range or count at an old revision needs a scan. So does any count just after the store was opened.
        return false;
    }
    query.count_only || is_short_list(query)
}

/// The cost with which a long read is queued.
pub(super) fn estimate(query: &RangeQuery) -> usize {
    match query.range.end == RangeEnd::Single || (1..=PAGE_PAIRS_MAX).contains(&query.limit) {
        true => PAGE_COST,
        false => LIST_COST,
    }
}

/// Whether a list has a small limit, and no filter or sort order that makes it scan more keys than it returns.
fn is_short_list(query: &RangeQuery) -> bool {
    (1..=SHORT_LIST_PAIRS_MAX).contains(&query.limit)
        && query.sort_order != SortOrder::Descend
        && query.sort_target == SortTarget::Key
        && !has_filter(query)
}

pub(super) fn has_filter(query: &RangeQuery) -> bool {
    [
        query.min_mod_revision,
        query.max_mod_revision,
        query.min_create_revision,
        query.max_create_revision,
    ] != [0; 4]
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::types::KeyRange;

    fn list(change: impl FnOnce(&mut RangeQuery)) -> RangeQuery {
        let mut query = RangeQuery {
            limit: 1,
            ..RangeQuery::latest(KeyRange::from_wire("a".into(), "z".into()))
        };
        change(&mut query);
        query
    }

    #[test]
    fn read_is_short_only_if_it_needs_no_scan() {
        let short = [
            list(|_| {}),
            list(|query| query.limit = SHORT_LIST_PAIRS_MAX),
            list(|query| query.sort_order = SortOrder::Ascend),
            list(|query| (query.limit, query.count_only) = (0, true)),
            list(|query| {
                query.range = KeyRange::from_wire("a".into(), "".into());
                (query.limit, query.revision) = (0, 7);
            }),
        ];
        for query in short {
            assert!(is_short(&query, || true), "{query:?}");
            let single = query.range.end == RangeEnd::Single;
            assert_eq!(is_short(&query, || false), single, "{query:?}");
        }
        let long = [
            list(|query| query.limit = 0),
            list(|query| query.limit = -1),
            list(|query| query.limit = SHORT_LIST_PAIRS_MAX + 1),
            list(|query| query.sort_order = SortOrder::Descend),
            list(|query| query.sort_target = SortTarget::Mod),
            list(|query| query.min_mod_revision = 9),
            list(|query| query.max_mod_revision = 9),
            list(|query| query.min_create_revision = 9),
            list(|query| query.max_create_revision = 9),
            list(|query| query.revision = 7),
            list(|query| (query.revision, query.count_only) = (7, true)),
        ];
        for query in long {
            assert!(!is_short(&query, || true), "{query:?}");
        }
    }
}
