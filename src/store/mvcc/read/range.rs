//! etcd's Range: order of operations, limit, sort, filters and their quirks
//! (etcd `server/etcdserver/txn/range.go`).
//!
//! 1. `count` is the number of live keys in the range at the revision. It ignores the limit and the filters.
//! 2. Keys are filtered, sorted, and truncated to the limit. `more` reports whether any were truncated.
//!
//! Only sorting needs to scan all keys, unless [`by_age`] has the answer. Otherwise the scan stops at one key past the limit, and the count comes
//! from the index. We keep one of etcd's quirks: with no sort order and a sort target other than the key, it sorts
//! only the first limit + 1 keys in key order.

use super::by_age;
use super::large_values::MissingValues;
use super::state_cursor::{At, StateCursor};
use crate::mvcc::count::at_revision::CountedSource;
use crate::mvcc::store::row::Meta;
use crate::mvcc::{Error, Head, Refusal};
use crate::storage::Scan;
use bytes::{BufMut, Bytes, BytesMut};
use quorate_base::memory::Allowance;
use quorate_base::types::{
    KeyValue, RangeEnd, RangeQuery, RangeResult, Revision, SortOrder, SortTarget,
};

/// Checks that `revision` is neither compacted nor in the future. Zero or less means the latest.
pub fn check_revision(head: &Head, revision: Revision) -> Result<(), Refusal> {
    check_since(head.compacted, head, revision)
}

/// Like `check_revision`, with `oldest` as the oldest readable revision.
pub(super) fn check_since(
    oldest: Revision,
    head: &Head,
    revision: Revision,
) -> Result<(), Refusal> {
    if revision <= 0 {
        return Ok(());
    }
    if revision > head.revision {
        return Err(Refusal::FutureRevision);
    }
    if revision < oldest {
        return Err(Refusal::Compacted);
    }
    Ok(())
}

/// Like [`check_revision`], but inside a transaction. There etcd also compares negative revisions with the
/// compacted revision, which is -1 before the first compaction, and rejects lower ones as compacted (etcd
/// `apply.go`, `checkRange`).
pub fn check_revision_in_txn(head: &Head, revision: Revision) -> Result<(), Refusal> {
    if revision < 0 && revision < head.compacted {
        return Err(Refusal::Compacted);
    }
    check_revision(head, revision)
}

/// Opening a cursor, and counting a range with the index, take about as long as scanning this many keys.
const CURSOR_KEYS: usize = 8;
const COUNT_KEYS: usize = 128;

/// Size of one allocation that several rows share.
const ARENA_BYTES: usize = 64 << 10;

/// Copies keys and values out of the engine, packing many into one allocation.
#[derive(Default)]
pub(super) struct Arena {
    space: BytesMut,
    many: bool,
}

impl Arena {
    pub(super) fn copy(&mut self, key: &[u8], value: &[u8]) -> (Bytes, Bytes) {
        let need = key.len() + value.len();
        if self.space.capacity() < need {
            let size = if self.many && need < ARENA_BYTES / 4 {
                ARENA_BYTES
            } else {
                need
            };
            self.space = BytesMut::with_capacity(size);
            self.many = true;
        }
        self.space.put_slice(key);
        self.space.put_slice(value);
        let mut key_value = self.space.split().freeze();
        let value = key_value.split_off(key.len());
        (key_value, value)
    }
}

/// A query's revision filters.
struct Filters {
    modified: (Revision, Revision),
    create: (Revision, Revision),
    /// Whether the query set no filter. A filter that matches everything still counts as set.
    is_off: bool,
}

impl Filters {
    fn new(query: &RangeQuery) -> Self {
        let or_max = |max: Revision| if max == 0 { Revision::MAX } else { max };
        let or_min = |min: Revision| if min == 0 { Revision::MIN } else { min };
        Self {
            modified: (
                or_min(query.min_mod_revision),
                or_max(query.max_mod_revision),
            ),
            create: (
                or_min(query.min_create_revision),
                or_max(query.max_create_revision),
            ),
            is_off: [
                query.min_mod_revision,
                query.max_mod_revision,
                query.min_create_revision,
                query.max_create_revision,
            ] == [0; 4],
        }
    }

    fn pass(&self, meta: &Meta) -> bool {
        let within = |(min, max): (Revision, Revision), it| min <= it && it <= max;
        within(self.modified, meta.modified) && within(self.create, meta.create)
    }
}

/// Executes `query`. The caller must have checked its revision.
pub fn range(state: &CountedSource<'_>, query: &RangeQuery) -> Result<RangeResult, Error> {
    range_within(state, query, &mut Allowance::default())
}

/// Like [`range`], but the caller must discard the result if `allowance` then reports a shortfall.
pub(crate) fn range_within(
    state: &CountedSource<'_>,
    query: &RangeQuery,
    allowance: &mut Allowance<'_>,
) -> Result<RangeResult, Error> {
    let at = match query.revision {
        revision if revision <= 0 || revision == state.revision => At::Latest,
        revision => At::Revision(revision),
    };
    // A list or a count at an old revision also reads the changes since then.
    let follows_history = at != At::Latest && query.range.end != RangeEnd::Single;
    if allowance.has_given_up() || (follows_history && !allowance.take_long_scan()) {
        return Ok(RangeResult::default());
    }
    if query.count_only {
        let count = count_within(state, query, at, allowance)?;
        return Ok(RangeResult {
            kvs: Vec::new(),
            more: false,
            count,
        });
    }
    let filters = Filters::new(query);
    if at == At::Latest && matches!(query.range.end, RangeEnd::Single) {
        let mut found = single(state, query, &filters)?;
        found
            .kvs
            .retain(|kv| allowance.take(pair_bytes(&kv.key, &kv.value)));
        return Ok(found);
    }
    let Some(ages) = state
        .ages
        .filter(|_| at == At::Latest && by_age::fits(query))
    else {
        return list(state, query, at, &filters, allowance);
    };
    if let Some(found) = ages.find(state.source, query, allowance)? {
        return Ok(found);
    }
    let found = list(state, query, at, &filters, allowance)?;
    ages.note_scan(&query.range, found.count);
    Ok(found)
}

/// The number of keys in the query's range, or 0 if `allowance` refuses the scan.
fn count_within(
    state: &CountedSource<'_>,
    query: &RangeQuery,
    at: At,
    allowance: &mut Allowance<'_>,
) -> Result<i64, Error> {
    let is_allowed = match state.index {
        _ if query.range.end == RangeEnd::Single => true,
        Some(_) => allowance.take_scan(COUNT_KEYS),
        None => allowance.take_long_scan(),
    };
    match is_allowed {
        true => state.count(&query.range, at),
        false => Ok(0),
    }
}

/// Estimates a pair's memory, including an allowance for spare capacity in the result's vector and in the arena.
pub(crate) fn pair_bytes(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + size_of::<KeyValue>() / 2 * 3
}

/// Which of the pairs that pass the filters a scan keeps.
#[derive(Clone, Copy)]
enum Wanted {
    /// The first ones in key order.
    First(usize),
    /// At least the first ones in the query's order.
    Top(usize),
}

fn list(
    state: &CountedSource<'_>,
    query: &RangeQuery,
    at: At,
    filters: &Filters,
    allowance: &mut Allowance<'_>,
) -> Result<RangeResult, Error> {
    let limit = usize::try_from(query.limit).unwrap_or(0);
    let by_key = query.sort_target == SortTarget::Key;
    let needs_all = match query.sort_order {
        SortOrder::Ascend => !by_key,
        SortOrder::Descend => true,
        // etcd's quirk: truncate in key order before sorting, but only if there is no filter.
        SortOrder::None => !by_key && !filters.is_off,
    };
    let wanted = match limit {
        0 => Wanted::First(usize::MAX),
        _ if needs_all => Wanted::Top(limit.saturating_add(1)),
        _ => Wanted::First(limit.saturating_add(1)),
    };
    let (mut kvs, all) = collect(state, query, at, filters, wanted, allowance)?;
    if allowance.shortfall().is_some() {
        return Ok(RangeResult::default());
    }
    let count = match all {
        Some(count) => count,
        None => count_within(state, query, at, allowance)?,
    };
    sort(&mut kvs, query.sort_order, query.sort_target);
    let more = limit > 0 && kvs.len() > limit;
    if more {
        kvs.truncate(limit);
        // The page is in key order and unfiltered, so all the remaining keys of the range come after it.
        if by_key
            && !needs_all
            && filters.is_off
            && let (Some(pages), Some(last)) = (state.pages, kvs.last())
        {
            let revision = match at {
                At::Latest => state.revision,
                At::Revision(revision) => revision,
            };
            let left = count - i64::try_from(kvs.len()).unwrap_or(0);
            pages.remember(revision, &last.key, &query.range.end, left);
        }
    }
    if query.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }
    Ok(RangeResult { kvs, more, count })
}

/// Returns the wanted pairs. Also returns the number of keys in the range if the scan reached its end.
fn collect(
    state: &CountedSource<'_>,
    query: &RangeQuery,
    at: At,
    filters: &Filters,
    wanted: Wanted,
    allowance: &mut Allowance<'_>,
) -> Result<(Vec<KeyValue>, Option<i64>), Error> {
    let scan = if matches!(query.range.end, RangeEnd::Single) {
        Scan::Short
    } else {
        allowance.take_scan(CURSOR_KEYS);
        Scan::List
    };
    let mut cursor = StateCursor::new(state.source, &query.range, at, scan)?;
    let with_value = !query.keys_only || query.sort_target == SortTarget::Value;
    let mut arena = Arena::default();
    let mut kvs = Vec::new();
    let (mut missing, mut count) = (MissingValues::default(), None);
    let (mut seen, mut passed) = (0i64, 0);
    while !allowance.has_given_up() {
        let Some(found) = cursor.next_live()? else {
            count = Some(seen);
            break;
        };
        seen += 1;
        if !allowance.take_scan(1) {
            break;
        }
        if !filters.pass(&found.meta) {
            continue;
        }
        let mut keep = |value: &[u8]| {
            let fits = allowance.take(pair_bytes(found.key, value));
            fits.then(|| arena.copy(found.key, value))
        };
        let kept = match with_value {
            true if found.is_large() && matches!(wanted, Wanted::First(_)) => {
                let bytes = state.source.value_bytes(&found)?;
                missing.add(&found.meta, bytes, kvs.len());
                let fits = allowance.take(pair_bytes(found.key, &[]) + bytes);
                fits.then(|| (Bytes::copy_from_slice(found.key), Bytes::new()))
            }
            true => state.source.with_value(&found, keep)?,
            false => keep(&[]),
        };
        kvs.extend(kept.map(|(key, value)| found.meta.key_value(key, value)));
        passed += 1;
        match wanted {
            Wanted::First(first) if passed >= first => break,
            Wanted::First(_) => {}
            // The memory has run short, so the scan continues only to estimate how much is needed. It never holds more
            // than `2 * top` pairs, so that many are enough.
            Wanted::Top(top) if passed / 2 >= top && allowance.shortfall().is_some() => break,
            Wanted::Top(top) => {
                // Give each pair its own allocation. If pairs shared one, a pair that is kept would keep the dropped
                // ones in memory.
                arena = Arena::default();
                if kvs.len() / 2 >= top {
                    sort(&mut kvs, query.sort_order, query.sort_target);
                    let dropped = kvs.drain(top..).map(|kv| pair_bytes(&kv.key, &kv.value));
                    allowance.give_back(dropped.sum());
                    passed = top;
                }
            }
        }
    }
    if allowance.shortfall().is_none() {
        missing.fill(state.source.view, &mut kvs)?;
    }
    Ok((kvs, count))
}

/// Fast path without a cursor for a single key, the most common request.
fn single(
    state: &CountedSource<'_>,
    query: &RangeQuery,
    filters: &Filters,
) -> Result<RangeResult, Error> {
    let found = match query.keys_only {
        true => state
            .source
            .get_meta(&query.range.start)?
            .zip(Some(Bytes::new())),
        false => state.source.get(&query.range.start)?,
    };
    let Some((meta, value)) = found else {
        return Ok(RangeResult::default());
    };
    let key = query.range.start.clone();
    let kvs = if filters.pass(&meta) {
        vec![meta.key_value(key, value)]
    } else {
        Vec::new()
    };
    Ok(RangeResult {
        kvs,
        more: false,
        count: 1,
    })
}

/// A stable sort: ties stay in key order, even when descending.
fn sort(kvs: &mut [KeyValue], order: SortOrder, target: SortTarget) {
    if order != SortOrder::Descend && target == SortTarget::Key {
        return;
    }
    kvs.sort_by(|a, b| {
        let ascending = match target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if order == SortOrder::Descend {
            ascending.reverse()
        } else {
            ascending
        }
    });
}
