//! Writes a batch in steps, because a command of a few bytes can change more keys than fit in memory.
//!
//! A step writes the final rows of some keys, but not the head. The writer reads them like any other row. Readers stay on
//! a snapshot from before the first step, until the last write brings the head and publishes everything at once.
//!
//! A crash or a checkpoint can keep some of the steps. Their events lie beyond the head's revision and lead to the
//! versions that they replaced, so opening the state undoes them. The same happens to a rejected transaction.

use super::changes::Changes;
use super::copy_ahead::copy_ahead;
use super::writer::Writer;
use crate::mvcc::Error;
use crate::mvcc::count::index::CountIndex;
use crate::mvcc::hash::digest::Digest;
use crate::mvcc::read::history::superseded;
use crate::mvcc::read::state_cursor::Source;
use crate::mvcc::store::large_values::{LargeValue, SMALL_VALUE_BYTES_MAX};
use crate::mvcc::store::row::{Change, Event, LiveValue, put_current, read_event};
use crate::storage::{Batch, Bounds, Family, Scan, View, keys};
use quorate_base::knob::Knob;
use quorate_base::mark::reached;
use quorate_base::types::Revision;

impl Writer {
    /// Moves the overlay into the engine.
    pub(super) fn write_step(&mut self, changes: &mut Changes, bytes: u64) -> Result<(), Error> {
        self.is_staging = true;
        self.store.freeze();
        copy_ahead(&self.store, &changes.overlay, self.copy_bytes)?;
        let mut batch = changes.encode_keys(&self.store.engine, bytes);
        batch.put(Family::Meta, keys::STAGED, &[]);
        self.store.write_unseen(batch)?;
        if Knob::FlushesStep.or(0_u32) > 0 {
            self.store.engine.flush()?;
        }
        reached("batch-step-staged");
        changes.add_spans();
        let overlay = std::mem::take(&mut changes.overlay);
        self.update_cache(&overlay);
        self.update_indexes(&overlay)
    }

    /// Returns to the last committed batch, whose count index is `index`.
    pub(super) fn discard_steps(&mut self, index: Option<CountIndex>) -> Result<(), Error> {
        if self.is_staging {
            self.undo_after(self.latest.head.revision)?;
        }
        self.latest.index = index;
        if !std::mem::take(&mut self.is_staging) {
            return Ok(());
        }
        let mut batch = self.store.engine.batch();
        batch.delete(Family::Meta, keys::STAGED);
        self.store.write_and_publish(batch, |sequence| {
            self.latest.sequence = sequence;
            self.latest.clone()
        })
    }

    /// Undoes the staged events after `revision`, newest first, and returns their hashes. Each event is deleted in the
    /// same write that undoes it, so a second crash does no harm.
    pub(super) fn undo_after(&mut self, revision: Revision) -> Result<Digest, Error> {
        reached("staged-batch-undone");
        let (engine, mut undone) = (&self.store.engine, Digest::default());
        let (view, mut batch) = (engine.latest(), engine.batch());
        let mut events = view.cursor(Family::Events, Bounds::default(), Scan::Short)?;
        events.seek_back(&keys::event(Revision::MAX, u32::MAX))?;
        while let Some((place, row)) = events.row()
            && let Some((main, _)) = keys::split_event(place).filter(|it| it.0 > revision)
        {
            let (event, _) = read_event(row)?;
            remove(place, &event, &mut batch);
            // If the event replaced a version from the same revision, don't revive that version. This loop undoes the
            // earlier event too, which restores the version from before the revision.
            if (1..main).contains(&event.previous) {
                revive(&view, &event, self.latest.head.compacted, &mut batch)?;
            }
            undone.change(place, row);
            self.cache.remove(event.key);
            match (&mut self.latest.index, event.keys_added()) {
                (Some(index), 1) => index.remove(event.key)?,
                (Some(index), -1) => index.add(event.key),
                _ => {}
            }
            if batch.bytes() as u64 >= self.copy_bytes {
                self.store
                    .write_unseen(std::mem::replace(&mut batch, engine.batch()))?;
            }
            events.retreat()?;
        }
        self.store.write_unseen(batch)?;
        Ok(undone)
    }
}

/// Removes an event, and the version that it wrote.
fn remove(place: &[u8], event: &Event<&[u8]>, batch: &mut Batch<'_>) {
    batch.delete(Family::Events, place);
    if let Change::Put { lease, .. } = event.change {
        batch.delete(Family::Current, event.key);
        batch.delete(Family::Lease, &keys::attached(lease, event.key));
        batch.delete(Family::Meta, &keys::of(keys::LARGE_PREFIX, place));
    }
}

/// Makes the version that `event` replaced live again.
fn revive(
    view: &View<'_>,
    event: &Event<&[u8]>,
    compacted: Revision,
    batch: &mut Batch<'_>,
) -> Result<(), Error> {
    let (key, source) = (
        event.key,
        Source {
            view,
            overlay: None,
            filter: None,
        },
    );
    superseded(&source, key, event.previous, |meta, value| {
        let mut live = LiveValue::Inline(value);
        // The size alone doesn't decide, because values that were written at older feature levels are always inline. So
        // also check that the value has a `large/` row.
        if let Ok(bytes) = u32::try_from(value.len())
            && u64::from(bytes) > SMALL_VALUE_BYTES_MAX
            && view
                .get(Family::Meta, &LargeValue::row_key(meta))?
                .is_some()
        {
            live = LiveValue::Large(bytes);
            LargeValue {
                bytes: (key.len() + value.len()) as u64,
                ended: 0,
            }
            .write(meta, batch);
        }
        let mut row = Vec::new();
        put_current(&mut row, meta, live);
        batch.put(Family::Current, key, &row);
        if meta.lease != 0 {
            batch.put(Family::Lease, &keys::attached(meta.lease, key), &[]);
        }
        // Keep the history row if it holds a copy of a compacted value. When the log is replayed, `copy_ahead` finds
        // the row already there, and doesn't need the disk space a second time.
        if live.is_large() || meta.modified > compacted {
            batch.delete(Family::History, &keys::history(key, meta.modified));
        }
        Ok(())
    })?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::store::row::{Stored, read_history};
    use crate::mvcc::{StoreOptions, WriteTxn};
    use crate::storage::Engine;
    use quorate_base::memory::Budget;
    use quorate_base::types::{KeyRange, RangeQuery};
    use std::path::Path;
    use std::process::Command;

    fn all() -> KeyRange {
        KeyRange::prefix("k".into())
    }

    fn open(dir: &Path) -> Writer {
        let options = StoreOptions {
            step_bytes: 5000,
            copy_bytes: 1000,
            ..StoreOptions::default()
        };
        Writer::open(dir, &options).unwrap()
    }

    fn put_keys(txn: &mut WriteTxn<'_>, numbers: std::ops::Range<u8>) {
        for number in numbers {
            let value = vec![number; usize::from(number % 3) * 3000];
            txn.put(
                vec![b'k', number].into(),
                value.into(),
                i64::from(number % 2) * 7,
                false,
            )
            .unwrap();
            txn.finish_command();
        }
    }

    /// Returns a store with every kind of value: small and large, compacted and recent, with and without a lease. The
    /// first 30 are written before the feature level is raised to `level`.
    fn filled(dir: &Path, level: u32) -> Writer {
        let mut writer = open(dir);
        let mut txn = writer.begin();
        txn.grant_lease(7, 60).unwrap();
        put_keys(&mut txn, 0..30);
        txn.raise_level(level).unwrap();
        put_keys(&mut txn, 30..90);
        txn.compact(60).unwrap();
        txn.commit().unwrap();
        writer.store().defragment().unwrap();
        writer
    }

    /// All rows, except the `history` rows that hold a copy of a version that is still live.
    fn rows(writer: &Writer) -> Vec<(Family, Vec<u8>, Vec<u8>)> {
        let (view, mut rows) = (writer.store.engine.latest(), Vec::new());
        for family in Family::ALL {
            let mut cursor = view.cursor(family, Bounds::default(), Scan::Short).unwrap();
            while let Some((key, row)) = cursor.row() {
                let is_copy = family == Family::History
                    && matches!(read_history(0, row).unwrap(), (ended, _, Stored::Inline(_)) if ended > writer.head().revision);
                rows.extend((!is_copy).then(|| (family, key.to_vec(), row.to_vec())));
                cursor.advance().unwrap();
            }
        }
        rows
    }

    fn change_everything(txn: &mut WriteTxn<'_>) {
        put_keys(txn, 80..100);
        assert!(txn.revoke_lease(7, None).unwrap());
        txn.finish_command();
        assert_eq!(txn.delete_range(&all(), false, None).unwrap().0, 50);
        txn.finish_command();
    }

    #[test]
    fn no_reader_or_checkpoint_sees_part_of_a_staged_batch() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = filled(&dir.path().join("state"), 13);
        let store = writer.store().clone();
        let (before, hash) = (rows(&writer), store.state_hash().unwrap());
        let mut txn = writer.begin();
        change_everything(&mut txn);
        assert!(
            store
                .engine
                .latest()
                .get(Family::Current, b"k\0")
                .unwrap()
                .is_none()
        );
        assert_eq!(store.state_hash().unwrap(), hash);
        // A crash leaves the same files.
        store.checkpoint(&dir.path().join("copy")).unwrap();
        let early = store.view().unwrap();
        txn.commit().unwrap();
        assert_eq!(
            early.range(&RangeQuery::latest(all())).unwrap().kvs.len(),
            90
        );
        assert_eq!(
            store
                .view()
                .unwrap()
                .range(&RangeQuery::latest(all()))
                .unwrap()
                .count,
            0
        );

        let mut copy = open(&dir.path().join("copy"));
        assert!(rows(&copy) == before);
        copy.step_bytes = u64::MAX;
        let mut txn = copy.begin();
        change_everything(&mut txn);
        txn.commit().unwrap();
        assert!(rows(&copy) == rows(&writer));
    }

    fn tar(mode: &str, archive: &Path, dir: &Path) {
        let mut tar = Command::new("tar");
        tar.arg(mode).arg(archive).arg("-C").arg(dir).arg("staged");
        assert!(tar.status().unwrap().success());
    }

    fn write_sample(archive: &Path) {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = filled(&dir.path().join("state"), 13);
        let store = writer.store().clone();
        let mut txn = writer.begin();
        change_everything(&mut txn);
        store.checkpoint(&dir.path().join("staged")).unwrap();
        txn.discard().unwrap();
        tar("cJf", archive, dir.path());
    }

    #[test]
    fn stored_steps_of_an_unfinished_batch_are_undone() {
        let sample =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/level-13/staged.tar.xz");
        // An existing sample is never replaced, because it stands for what older builds wrote.
        if !sample.exists() && std::env::var("UPDATE_GOLDENFILES").is_ok_and(|it| it == "1") {
            write_sample(&sample);
        }
        let dir = tempfile::tempdir().unwrap();
        tar("xJf", &sample, dir.path());
        let state = dir.path().join("staged");
        let engine = Engine::open(&state, &StoreOptions::default().engine).unwrap();
        assert!(
            engine
                .latest()
                .get(Family::Meta, keys::STAGED)
                .unwrap()
                .is_some()
        );
        assert!(
            engine
                .latest()
                .get(Family::Current, b"k\0")
                .unwrap()
                .is_none()
        );
        drop(engine);

        let mut stored = open(&state);
        let mut fresh = filled(&dir.path().join("fresh"), 13);
        assert!(rows(&stored) == rows(&fresh));
        for writer in [&mut stored, &mut fresh] {
            let mut txn = writer.begin();
            change_everything(&mut txn);
            txn.commit().unwrap();
        }
        assert!(rows(&stored) == rows(&fresh));
    }

    #[test]
    fn discarded_and_rolled_back_steps_leave_no_trace() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = filled(dir.path(), 13);
        let before = rows(&writer);
        let mut txn = writer.begin();
        change_everything(&mut txn);
        txn.discard().unwrap();
        assert!(rows(&writer) == before);

        let mut txn = writer.begin();
        txn.set_savepoint();
        txn.put("k".into(), vec![1; 9000].into(), 7, false).unwrap();
        txn.delete_range(&all(), false, None).unwrap();
        txn.roll_back().unwrap();
        txn.finish_command();
        txn.commit().unwrap();
        assert!(rows(&writer) == before);
        writer.maintain().unwrap();
        writer
            .latest
            .index
            .as_ref()
            .unwrap()
            .check(&writer.store.engine.latest());
    }

    #[test]
    fn nothing_is_staged_below_level_13() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = filled(dir.path(), 12);
        let before = rows(&writer);
        change_everything(&mut writer.begin());
        assert!(rows(&writer) == before);
    }

    #[test]
    fn resized_store_changes_its_steps_and_its_metadata_cache() {
        for limit in [None, Some(1 << 20)] {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = filled(dir.path(), 13);
            let store = writer.store().clone();
            let options = StoreOptions {
                engine: crate::storage::EngineOptions::small(),
                ..StoreOptions::default().within(Budget { limit })
            };
            store.resize(&options).unwrap();
            writer.begin().commit().unwrap();
            assert_eq!(writer.cache.get(b"k\0").is_none(), limit.is_some());
            let mut txn = writer.begin();
            change_everything(&mut txn);
            assert_eq!(store.published().frozen.is_some(), limit.is_some());
            txn.commit().unwrap();
        }
    }
}
