//! A census of the live keys: the count index and the key filter, built after a start.
//!
//! It reads every live key, which takes seconds per gigabyte. So a store opens without a census and serves requests
//! while a worker reads ([`KeyCensus::take`]). What is written meanwhile stands in `events` and
//! is taken from there; the last of it is the writer's, which then goes on with the census
//! (`Writer::adopt`). Until then a count walks its range, and every new key is looked for.
//!
//! Since it reads all live keys anyway, it also checks that they are the ones that were written: the head has
//! their sum ([`Digest`]).

use super::index::CountIndex;
use crate::mvcc::Error;
use crate::mvcc::hash::digest::Digest;
use crate::mvcc::store::row::{read_current, read_event};
use crate::mvcc::store::{Floor, Store};
use crate::mvcc::write::key_filter::KeyFilter;
use crate::storage::{Bounds, Family, Scan, View, keys};
use crate::types::Revision;
use std::sync::Arc;

/// Revisions that may be left for the writer: milliseconds of its time, even if each has many keys.
const LEFT_MAX: Revision = 500;

pub struct KeyCensus {
    store: Arc<Store>,
    index: CountIndex,
    filter: KeyFilter,
    /// The revision that was counted.
    revision: Revision,
    /// Keeps the events since then.
    floor: Arc<Floor>,
}

impl KeyCensus {
    /// Reads all live keys while the writer goes on. Blocks. `None` once `is_wanted` says no.
    ///
    /// # Errors
    /// They cannot be read, or are not those that were written, which [`Store::damage`] says too.
    pub fn take(store: &Arc<Store>, is_wanted: impl Fn() -> bool) -> Result<Option<Self>, Error> {
        let taken = Self::scan(store, &is_wanted).and_then(|scanned| {
            let Some(mut census) = scanned else {
                return Ok(None);
            };
            while store.revision() - census.revision > LEFT_MAX && is_wanted() {
                let view = store.view()?;
                census.follow(view.rows(), view.revision())?;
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
            found.begin(key, &meta, value.len() as u64);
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
            floor: Arc::clone(&view.published().floor),
        }))
    }

    pub(in crate::mvcc) fn is_of(&self, store: &Arc<Store>) -> bool {
        Arc::ptr_eq(&self.store, store)
    }

    pub(in crate::mvcc) fn into_parts(self) -> (CountIndex, KeyFilter) {
        (self.index, self.filter)
    }

    /// Takes in what was written up to `revision`, which is that of `view`.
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
    use crate::types::{KeyRange, Position, RangeEnd};
    use bytes::Bytes;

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

    /// One entry: some keys are put, then some deleted, each in a revision of its own.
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
            txn.delete_range(&KeyRange::single(key(number)), false, false)
                .unwrap();
            txn.finish_command();
        }
        txn.commit().unwrap();
    }

    /// How many keys the writer counts, each where it is.
    fn counted(writer: &Writer) -> u64 {
        let index = writer.latest.index.as_ref().unwrap();
        index.check(&writer.store().engine.latest());
        index.total()
    }

    #[test]
    fn what_was_written_while_the_keys_were_read_is_counted_too() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(dir.path());
        write(&mut writer, (0..20_000).step_by(2), 0..0);
        assert_eq!(counted(&writer), 10_000);
        writer.store().flush().unwrap();
        drop(writer);

        let mut writer = open(dir.path());
        assert!(
            writer.latest.index.is_none(),
            "it opens without reading them"
        );
        let scanned = |writer: &Writer| KeyCensus::scan(writer.store(), &|| true).unwrap().unwrap();
        let census = scanned(&writer);
        assert_eq!(census.index.total(), 10_000);
        // New keys side by side, some of which go again; of the old ones some go, and some come back.
        write(&mut writer, 20_000..24_000, (0..20_000).step_by(6));
        write(&mut writer, (0..20_000).step_by(12), 21_000..22_000);
        // A compaction must leave the events that the census has yet to read.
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
        // Readers have it, and it goes on with the next batch.
        let store = writer.store().clone();
        let count = || {
            let range = KeyRange {
                start: key(0),
                end: RangeEnd::Unbounded,
            };
            let query = crate::types::RangeQuery {
                count_only: true,
                ..crate::types::RangeQuery::latest(range)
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
    fn readers_get_an_index_that_was_cut_once_the_writer_was_tended() {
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
    fn a_tally_of_a_state_that_was_replaced_is_let_go() {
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
