//! Finds the oldest or the newest key of a range without scanning it.
//!
//! Every contender for a lock asks for these keys, whether it uses the Lock service or a client's recipe. Keys are stored
//! by name, so each such query would scan the whole queue. Instead, a range that has needed one long scan gets an index in
//! memory, which later queries bring up to date from the events since then. An index holds only committed state, and
//! never changes a result.

use super::events::EventCursor;
use super::range::pair_bytes;
use super::state_cursor::{At, Source, StateCursor};
use crate::mvcc::store::row::Change;
use crate::mvcc::{Error, Head};
use crate::storage::Scan;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::memory::Allowance;
use quorate_base::types::{
    KeyRange, RangeEnd, RangeQuery, RangeResult, Revision, SortOrder, SortTarget,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A shorter range is scanned.
const KEYS_MIN: usize = 16;
/// The memory of all indexes together, which is enough for about 25,000 waiters.
const BYTES_MAX: usize = 4 << 20;
/// An estimate of an indexed key's memory, without the key itself.
const ENTRY_BYTES: usize = 128;
const RANGES_MAX: usize = 256;
/// Building an index costs about as much for each key as reading this many events.
const EVENTS_PER_KEY: usize = 8;
/// An update can always read this many events, and never more than the maximum, because it can delay the apply thread.
const EVENTS_MIN: usize = 256;
const EVENTS_MAX: usize = 16_384;
/// A large event counts as one more event for each this many bytes.
const EVENT_BYTES: usize = 256;

/// Whether an index can answer this query at the latest revision.
pub(super) fn fits(query: &RangeQuery) -> bool {
    query.limit == 1
        && query.sort_target == SortTarget::Create
        && query.sort_order != SortOrder::None
        && [
            query.min_mod_revision,
            query.max_mod_revision,
            query.min_create_revision,
        ] == [0; 3]
}

/// The long ranges, with the most recently used one last. A range has no index until it is queried again.
#[derive(Default)]
pub(in crate::mvcc) struct AgeIndexes(Mutex<VecDeque<(KeyRange, Option<Index>)>>);

/// The indexes, for a reader of the committed state that `head` describes.
#[derive(Clone, Copy)]
pub(in crate::mvcc) struct Ages<'a> {
    indexes: &'a AgeIndexes,
    revision: Revision,
    compacted: Revision,
}

impl AgeIndexes {
    pub(in crate::mvcc) fn at(&self, head: &Head) -> Ages<'_> {
        Ages {
            indexes: self,
            revision: head.revision,
            compacted: head.compacted,
        }
    }

    /// Makes this the most recently used range, and drops others if they take too much memory.
    fn keep(&self, range: &KeyRange, index: Option<Index>) {
        let mut all = self.0.lock();
        all.retain(|it| it.0 != *range);
        // Copy the bounds, because a slice would keep the whole request in memory.
        let end = match &range.end {
            RangeEnd::Before(end) => RangeEnd::Before(Bytes::copy_from_slice(end)),
            RangeEnd::Single | RangeEnd::Unbounded => range.end.clone(),
        };
        let start = Bytes::copy_from_slice(&range.start);
        all.push_back((KeyRange { start, end }, index));
        trim(&mut all);
    }
}

fn trim(all: &mut VecDeque<(KeyRange, Option<Index>)>) {
    let bytes = |(range, index): &(KeyRange, Option<Index>)| {
        let end = match &range.end {
            RangeEnd::Before(end) => end.len(),
            RangeEnd::Single | RangeEnd::Unbounded => 0,
        };
        range.start.len() + end + index.as_ref().map_or(0, |it| it.bytes)
    };
    let mut total: usize = all.iter().map(bytes).sum();
    while total > BYTES_MAX || all.len() > RANGES_MAX {
        total -= all.pop_front().as_ref().map_or(total, bytes);
    }
}

impl Ages<'_> {
    /// Records that a query which [`fits`] has scanned this many keys.
    pub(super) fn note_scan(self, range: &KeyRange, keys: i64) {
        let is_long =
            usize::try_from(keys).is_ok_and(|it| (KEYS_MIN..BYTES_MAX / ENTRY_BYTES).contains(&it));
        if is_long && !self.indexes.0.lock().iter().any(|it| it.0 == *range) {
            self.indexes.keep(range, None);
        }
    }

    /// Answers a query that [`fits`]. Returns `None` if the range has to be scanned.
    pub(super) fn find(
        self,
        source: Source<'_>,
        query: &RangeQuery,
        allowance: &mut Allowance<'_>,
    ) -> Result<Option<RangeResult>, Error> {
        let Some((best, more, count)) = self.choose(source, query, allowance)? else {
            return Ok(None);
        };
        let mut kvs = Vec::new();
        if let Some(key) = best {
            let found = match query.keys_only {
                true => source.get_meta(&key)?.zip(Some(Bytes::new())),
                false => source.get(&key)?,
            };
            let Some((meta, value)) = found else {
                return Ok(None);
            };
            if allowance.take(pair_bytes(&key, &value)) {
                kvs.push(meta.key_value(key, value));
            }
        }
        Ok(Some(RangeResult { kvs, more, count }))
    }

    fn choose(
        self,
        source: Source<'_>,
        query: &RangeQuery,
        allowance: &mut Allowance<'_>,
    ) -> Result<Option<Choice>, Error> {
        let mut all = self.indexes.0.lock();
        let is_usable = |(range, index): &(KeyRange, Option<Index>)| {
            *range == query.range && index.as_ref().is_none_or(|it| it.revision <= self.revision)
        };
        let Some((range, index)) = all.iter().position(is_usable).and_then(|at| all.remove(at))
        else {
            return Ok(None);
        };
        if let Some(mut index) = index
            && self.update(&mut index, source, &range)?
        {
            let choice = index.choose(source, query);
            if is_worth_keeping(&choice) {
                all.push_back((range, Some(index)));
                trim(&mut all);
            }
            return Ok(Some(choice));
        }
        // Don't make other threads wait for the scan.
        drop(all);
        let index = self.build(source, &range, allowance)?;
        let choice = index.as_ref().map(|it| it.choose(source, query));
        // After a refused scan, another thread repeats the query, and builds the index.
        if choice.as_ref().is_some_and(is_worth_keeping) || allowance.has_given_up() {
            self.indexes.keep(&range, index);
        }
        Ok(choice)
    }

    /// Returns `None` if the range is too large, or if the allowance refuses its scan.
    fn build(
        self,
        source: Source<'_>,
        range: &KeyRange,
        allowance: &mut Allowance<'_>,
    ) -> Result<Option<Index>, Error> {
        let committed = Source {
            overlay: None,
            ..source
        };
        let mut cursor = StateCursor::new(committed, range, At::Latest, Scan::List)?;
        let mut index = Index::default();
        while let Some(found) = cursor.next_live()? {
            index.set(found.key, Some(found.meta.create));
            if index.bytes > BYTES_MAX || !allowance.take_scan(1) {
                return Ok(None);
            }
        }
        index.revision = self.revision;
        Ok(Some(index))
    }

    /// Applies the events since the index's revision. Returns `false` if it is cheaper to build a new index, or if those
    /// events are compacted.
    fn update(
        self,
        index: &mut Index,
        source: Source<'_>,
        range: &KeyRange,
    ) -> Result<bool, Error> {
        match usize::try_from(self.revision - index.revision) {
            Ok(0) => return Ok(true),
            Ok(revisions) if revisions <= EVENTS_MAX && index.revision >= self.compacted => {}
            Ok(_) | Err(_) => return Ok(false),
        }
        let mut cost = 0;
        let mut events = EventCursor::new(source.view, (index.revision + 1, 0))?;
        while let Some((_, event)) = events.event()?.filter(|it| it.0 <= self.revision) {
            cost += 1 + event.value().len() / EVENT_BYTES;
            if cost > (index.created.len() * EVENTS_PER_KEY).clamp(EVENTS_MIN, EVENTS_MAX) {
                return Ok(false);
            }
            if range.contains(event.key) {
                let create = match event.change {
                    Change::Put { create, .. } => Some(create),
                    Change::Delete => None,
                };
                index.set(event.key, create);
            }
            events.advance()?;
        }
        index.revision = self.revision;
        Ok(true)
    }
}

/// The key that a query returns, whether more keys pass its filter, and the number of keys in its range.
type Choice = (Option<Bytes>, bool, i64);

fn is_worth_keeping((_, _, count): &Choice) -> bool {
    usize::try_from(*count).is_ok_and(|it| it >= KEYS_MIN / 2)
}

/// The keys of one range at one revision.
#[derive(Default)]
struct Index {
    revision: Revision,
    created: BTreeMap<Bytes, Revision>,
    by_age: BTreeSet<(Revision, Bytes)>,
    bytes: usize,
}

impl Index {
    /// `create` is `None` for a deleted key.
    fn set(&mut self, key: &[u8], create: Option<Revision>) {
        if let Some((key, before)) = self.created.remove_entry(key) {
            self.bytes -= ENTRY_BYTES + key.len();
            self.by_age.remove(&(before, key));
        }
        if let Some(create) = create {
            let key = Bytes::copy_from_slice(key);
            self.bytes += ENTRY_BYTES + key.len();
            self.created.insert(key.clone(), create);
            self.by_age.insert((create, key));
        }
    }

    /// Chooses among the indexed keys and those that the source's batch has changed. Of keys with the same age, the
    /// first in key order wins, in either direction.
    fn choose(&self, source: Source<'_>, query: &RangeQuery) -> Choice {
        let end = match query.max_create_revision {
            0 => Revision::MAX,
            max => max.saturating_add(1),
        };
        let is_current = |it: &&(Revision, Bytes)| {
            source
                .overlay
                .is_none_or(|batch| batch.get(&it.1).is_none())
        };
        let passing = || self.by_age.range(..(end, Bytes::new())).filter(is_current);
        let descends = query.sort_order == SortOrder::Descend;
        let indexed = match descends {
            false => passing().next(),
            true => passing()
                .next_back()
                .and_then(|it| self.by_age.range((it.0, Bytes::new())..).find(is_current)),
        };
        let rank = |create: Revision| if descends { -create } else { create };
        let mut best = indexed.map(|(create, key)| (rank(*create), key));
        let mut passed = passing().take(2).count();
        let mut count = i64::try_from(self.created.len()).unwrap_or(i64::MAX);
        for (key, touched) in source
            .overlay
            .into_iter()
            .flat_map(|it| it.range(&query.range))
        {
            count += i64::from(touched.now.is_some()) - i64::from(touched.was_live);
            if let Some(live) = touched.now.as_ref().filter(|it| it.meta.create < end) {
                let candidate = (rank(live.meta.create), key);
                best = Some(best.map_or(candidate, |it| it.min(candidate)));
                passed += 1;
            }
        }
        (best.map(|it| it.1.clone()), passed > 1, count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{StoreOptions, WriteTxn, Writer};
    use proptest::prelude::*;
    use quorate_base::types::Position;

    fn key(number: u16) -> Bytes {
        format!("q/{number:04}").into()
    }

    fn query(sort_order: SortOrder, max_create_revision: Revision) -> RangeQuery {
        RangeQuery {
            limit: 1,
            sort_order,
            sort_target: SortTarget::Create,
            max_create_revision,
            ..RangeQuery::latest(KeyRange::from_wire("q/".into(), "q0".into()))
        }
    }

    fn batch(writer: &mut Writer, index: u64, commands: impl FnOnce(&mut WriteTxn<'_>)) {
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index }).unwrap();
        commands(&mut txn);
        txn.commit().unwrap();
    }

    fn put(txn: &mut WriteTxn<'_>, numbers: impl IntoIterator<Item = u16>) {
        for number in numbers {
            txn.put(key(number), "v".into(), 0, false).unwrap();
        }
        txn.finish_command();
    }

    /// A filter that passes every key makes the same query scan.
    fn assert_like_a_scan(max: Revision, read: impl Fn(&RangeQuery) -> RangeResult) {
        for order in [SortOrder::Ascend, SortOrder::Descend] {
            for indexed in [query(order, 0), query(order, max)] {
                let scanned = RangeQuery {
                    min_mod_revision: 1,
                    ..indexed.clone()
                };
                assert_eq!(read(&indexed), read(&scanned), "{indexed:?}");
            }
        }
    }

    /// Whether it deletes, the first key, the number of keys, and a maximum create revision to query with.
    type Command = (bool, u16, u16, Revision);

    fn batches() -> impl Strategy<Value = Vec<(Vec<Command>, bool)>> {
        let command = (prop::bool::weighted(0.3), 0..60_u16, 1..12_u16, -1..40_i64);
        let batch = (
            prop::collection::vec(command, 1..5),
            prop::bool::weighted(0.15),
        );
        prop::collection::vec(batch, 4..16)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn index_gives_the_result_of_a_scan_in_batches_and_in_old_views(batches in batches()) {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = Writer::open(dir.path(), &StoreOptions::default()).unwrap();
            let store = writer.store().clone();
            batch(&mut writer, 1, |txn| put(txn, 20..50));
            for ((commands, compacts), index) in batches.into_iter().zip(2..) {
                let old = store.view().unwrap();
                batch(&mut writer, index, |txn| {
                    for (deletes, first, keys, max) in commands {
                        if deletes {
                            let range = KeyRange::from_wire(key(first), key(first + keys));
                            txn.delete_range(&range, false, None).unwrap();
                        }
                        put(txn, (first..first + keys).filter(|_| !deletes));
                        assert_like_a_scan(max, |it| txn.range(it, &mut Allowance::default()).unwrap());
                    }
                    if compacts && txn.revision() > txn.head().compacted {
                        txn.compact(txn.revision()).unwrap();
                        txn.finish_command();
                    }
                });
                for view in [store.view().unwrap(), old] {
                    assert_like_a_scan(view.revision() - 2, |it| view.range(it).unwrap());
                }
            }
        }
    }

    #[test]
    fn joining_a_long_queue_needs_no_scan() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(dir.path(), &StoreOptions::default()).unwrap();
        let newest = query(SortOrder::Descend, 0);
        batch(&mut writer, 1, |txn| put(txn, 0..5000));
        for _ in 0..2 {
            writer.store().view().unwrap().range(&newest).unwrap();
        }
        for (number, index) in (5000..5020).zip(2..) {
            batch(&mut writer, index, |txn| {
                let mut allowance = Allowance::default().without_long_scans();
                let found = txn.range(&newest, &mut allowance).unwrap();
                assert_eq!(
                    (allowance.shortfall(), found.count),
                    (None, i64::from(number))
                );
                assert_eq!(
                    found.kvs[0].key,
                    key(if index == 2 { 0 } else { number - 1 })
                );
                put(txn, [number]);
            });
        }
    }
}
