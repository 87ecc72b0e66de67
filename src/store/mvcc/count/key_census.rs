//! Scans the live keys after startup, to build the count index and the key filter.
//!
//! The scan takes seconds per gigabyte, so the store opens without it and serves requests while a worker scans
//! ([`KeyCensus::take`]). The worker then catches up on concurrent writes from `events`. The writer applies the last
//! few events and takes over the result (`Writer::adopt`). Until then, counts scan their range and every new key needs
//! a lookup.
//!
//! The scan is repeated when the filter holds mostly deleted keys, so that it grows with the data and not with uptime.
//!
//! Because the scan reads every live key anyway, it also verifies them against the checksum in the head ([`Digest`]).

use super::index::CountIndex;
use crate::mvcc::hash::digest::Digest;
use crate::mvcc::store::row::{read_current, read_event};
use crate::mvcc::store::{Floor, Store};
use crate::mvcc::write::key_filter::KeyFilter;
use crate::mvcc::{Error, Head};
use crate::storage::{Bounds, Family, Scan, View, keys};
use quorate_base::types::Revision;
use std::sync::Arc;

/// Maximum number of revisions left for the writer to catch up on. This takes the writer only milliseconds, unless
/// one of them is a huge delete.
const LEFT_MAX: Revision = 500;
/// A census starts over if the writer would have to catch up on more bytes of events than this. The first census after
/// startup never does.
const LEFT_BYTES_MAX: u64 = 4 << 20;

pub struct KeyCensus {
    store: Arc<Store>,
    index: CountIndex,
    filter: KeyFilter,
    /// The revision that the census has reached.
    revision: Revision,
    /// The total size of the events up to there.
    event_bytes: u64,
    /// Keeps the events after `revision` from being removed.
    floor: Arc<Floor>,
}

impl KeyCensus {
    /// Scans all live keys, concurrently with the writer. Blocks. Returns `None` if `is_wanted` becomes false
    /// during the scan.
    ///
    /// If the keys are unreadable or differ from those written, [`Store::damage`] reports the error too.
    pub fn take(store: &Arc<Store>, is_wanted: impl Fn() -> bool) -> Result<Option<Self>, Error> {
        let taken = Self::scan(store, &is_wanted).and_then(|scanned| {
            let Some(mut census) = scanned else {
                return Ok(None);
            };
            while store.revision() - census.revision > LEFT_MAX && is_wanted() {
                let view = store.view()?;
                census.follow(view.rows(), view.revision())?;
                census.event_bytes = view.head().event_bytes;
                census.floor = Arc::clone(&view.published().floor);
            }
            Ok(Some(census))
        });
        taken.inspect_err(|error| store.record_damage(error))
    }

    fn scan(store: &Arc<Store>, is_wanted: &impl Fn() -> bool) -> Result<Option<Self>, Error> {
        let view = store.view()?;
        let seed = store.hash_seed();
        let mut found = Digest::default();
        let mut filter = KeyFilter::new(seed);
        let index = CountIndex::build(view.rows(), |key, row| {
            let (meta, value) = read_current(row)?;
            found.begin(key, &meta, value.bytes());
            filter.add(key);
            Ok(is_wanted())
        })?;
        let Some(index) = index else {
            return Ok(None);
        };
        if !found.agrees_on_live_keys(&view.head().digest) {
            return Err(Error::Corrupt {
                what: "current: its rows differ from what was written",
            });
        }
        Ok(Some(Self {
            store: Arc::clone(store),
            index,
            filter,
            revision: view.revision(),
            event_bytes: view.head().event_bytes,
            floor: Arc::clone(&view.published().floor),
        }))
    }

    pub(in crate::mvcc) fn is_of(&self, store: &Arc<Store>) -> bool {
        Arc::ptr_eq(&self.store, store)
    }

    pub(in crate::mvcc) fn is_far_behind(&self, head: &Head) -> bool {
        head.event_bytes.saturating_sub(self.event_bytes) > LEFT_BYTES_MAX
    }

    pub(in crate::mvcc) fn into_parts(self) -> (CountIndex, KeyFilter) {
        (self.index, self.filter)
    }

    /// Applies the events up to `revision`, which must be the revision of `view`.
    pub(in crate::mvcc) fn follow(
        &mut self,
        view: &View<'_>,
        revision: Revision,
    ) -> Result<(), Error> {
        let lower = keys::event(self.revision + 1, 0).to_vec();
        let bounds = Bounds { lower, upper: None };
        let mut events = view.cursor(Family::Events, bounds, Scan::List)?;
        while let Some((_, row)) = events.row() {
            let (event, _) = read_event(row)?;
            match event.keys_added() {
                0 => {}
                added if added > 0 => {
                    self.filter.add(event.key);
                    self.index.add(event.key);
                }
                _ => self.index.remove(event.key)?,
            }
            events.advance()?;
        }
        self.index.split_long_segments(view)?;
        self.revision = revision;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{StoreOptions, Writer};
    use crate::storage::EngineOptions;
    use bytes::Bytes;
    use quorate_base::types::{KeyRange, Position, RangeEnd};

    fn open(dir: &std::path::Path) -> Writer {
        let options = StoreOptions {
            engine: EngineOptions::small(),
            hash_seed: 7,
            ..StoreOptions::default()
        };
        Writer::open(dir, &options).unwrap()
    }

    fn key(number: u64) -> Bytes {
        format!("{number:05}").into()
    }

    /// Applies one log entry with the puts and then the deletes, each in its own revision.
    fn write(
        writer: &mut Writer,
        puts: impl Iterator<Item = u64>,
        deletes: impl Iterator<Item = u64>,
    ) {
        let index = writer.head().applied.map_or(1, |at| at.index + 1);
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index }).unwrap();
        for number in puts {
            txn.put(key(number), "v".into(), 0, false).unwrap();
            txn.finish_command();
        }
        for number in deletes {
            txn.delete_range(&KeyRange::single(key(number)), false, None)
                .unwrap();
            txn.finish_command();
        }
        txn.commit().unwrap();
    }

    /// Checks the writer's index against the stored keys, and returns its total.
    fn counted(writer: &Writer) -> u64 {
        let index = writer.latest.index.as_ref().unwrap();
        index.check(&writer.store().engine.latest());
        index.total()
    }

    #[test]
    fn filter_forgets_deleted_keys_once_they_are_most_of_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(dir.path());
        let store = writer.store().clone();
        write(&mut writer, 0..2000, 0..0);
        let requests = (1..36).filter(|round| {
            let at = round * 2000;
            write(&mut writer, at..at + 2000, at - 2000..at);
            store.take_census_request()
        });
        assert_eq!(requests.count(), 1);
        let census = KeyCensus::take(&store, || true).unwrap().unwrap();
        write(&mut writer, 72_000..72_010, 70_000..70_005);
        writer.adopt(census).unwrap();
        assert_eq!(counted(&writer), 2005);
        let has = |number: &u64| writer.may_have(&key(*number));
        assert!((70_005..72_010).all(|it| has(&it)));
        assert!((0..70_000).filter(has).count() < 100);
    }

    #[test]
    fn startup_key_scan_includes_concurrent_writes() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(dir.path());
        write(&mut writer, (0..20_000).step_by(2), 0..0);
        assert_eq!(counted(&writer), 10_000);
        writer.store().flush().unwrap();
        drop(writer);

        let mut writer = open(dir.path());
        assert!(
            writer.latest.index.is_none(),
            "opening must not scan the keys"
        );
        let scanned = |writer: &Writer| KeyCensus::scan(writer.store(), &|| true).unwrap().unwrap();
        let census = scanned(&writer);
        assert_eq!(census.index.total(), 10_000);
        // Create adjacent new keys and delete some of them. Delete some old keys and recreate some of those.
        write(&mut writer, 20_000..24_000, (0..20_000).step_by(6));
        write(&mut writer, (0..20_000).step_by(12), 21_000..22_000);
        // A compaction must not remove the events that the census hasn't read yet.
        let head = writer.head().revision;
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index: 9 }).unwrap();
        txn.compact(head).unwrap();
        txn.finish_command();
        txn.commit().unwrap();
        writer.store().remove_compacted().unwrap();
        writer.adopt(census).unwrap();
        let followed = counted(&writer);
        assert_eq!(followed, scanned(&writer).index.total());
        assert!(followed != 10_000);
        // Readers get the index, and later batches keep it up to date.
        let store = writer.store().clone();
        let count = || {
            let range = KeyRange {
                start: key(0),
                end: RangeEnd::Unbounded,
            };
            let query = quorate_base::types::RangeQuery {
                count_only: true,
                ..quorate_base::types::RangeQuery::latest(range)
            };
            store.view().unwrap().range(&query).unwrap().count
        };
        assert!(store.is_counted());
        let before = count();
        write(&mut writer, 50_000..50_100, 0..0);
        assert_eq!(count(), before + 100);
        assert_eq!(counted(&writer), followed + 100);
    }

    #[test]
    fn readers_get_the_count_index_after_its_segments_are_split() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(dir.path());
        write(&mut writer, 0..6_400, 0..0);
        let store = writer.store().clone();
        let segments = || {
            let view = store.view().unwrap();
            let index = view.published().index.as_ref().unwrap();
            index.check(view.rows())
        };
        assert_eq!((writer.needs_maintenance(), segments()), (true, 1));
        writer.maintain().unwrap();
        assert_eq!(
            (writer.needs_maintenance(), segments()),
            (false, 6_400 / 64)
        );
    }

    #[test]
    fn startup_key_scan_of_a_replaced_store_is_ignored() {
        let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut replaced = open(old.path());
        write(&mut replaced, 0..9, 0..0);
        let census = KeyCensus::take(replaced.store(), || true).unwrap().unwrap();
        let mut writer = open(new.path());
        writer.adopt(census).unwrap();
        assert_eq!(counted(&writer), 0);
        assert!(
            KeyCensus::take(replaced.store(), || false)
                .unwrap()
                .is_none()
        );
    }
}
