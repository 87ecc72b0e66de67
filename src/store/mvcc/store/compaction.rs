//! Removes compacted data from disk.
//!
//! A compaction takes effect as soon as it is applied, by changing one row. A background thread frees the space
//! later, in steps, unless the cluster retains the data for undo ([`UndoRetention`]). A step removes data only if both
//! of these hold:
//!
//! * A crash cannot make it readable again. The compaction itself must be durable, so the step flushes first.
//!   Dropped files disappear immediately, so without the flush a crash could restore a state that still needs them.
//! * No open view can read it. Neither dropping files nor the compaction filter respects RocksDB's snapshots, so
//!   each view holds the [`Floor`] of its batch, and the lowest floor applies.
//!
//! Events are removed file by file (`event_files`). History is removed by a
//! filter that RocksDB runs whenever it rewrites a file, and by a full rewrite once about a third of the history rows
//! are obsolete.
//!
//! Even if the store is never compacted, its small files are merged ([`Store::merge_small_files`]).
//!
//! [`UndoRetention`]: super::head::UndoRetention

use super::{Floor, Store};
use crate::mvcc::Error;
use crate::mvcc::hash::hash_kv::Abandoned;
use crate::storage::Family;
use quorate_base::disk_space::rewrite_room;

/// The outcome of a removal step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// There is nothing to remove.
    Idle,
    /// Something was removed.
    Removed,
    /// An open view blocks the removal.
    Waiting,
}

/// History is rewritten when at least this percentage of its rows may be obsolete.
const DEAD_PERCENT: u64 = 30;

/// Number of new event files that triggers a merge. Each merge makes a file about this many times larger, so a row is
/// rewritten only a few times.
const LOOSE_FILES: u64 = 32;

impl Store {
    /// Removes the compacted data that is safe to remove now. Blocks on a flush, and on a rewrite of the history if
    /// that frees enough space, so never call it on the apply thread.
    pub fn remove_compacted(&self) -> Result<Step, Error> {
        // Holding this lock also ensures that only one removal step runs at a time.
        let mut cleaned = self.cleaned.lock();
        let head = self.published().head.clone();
        cleaned.deletions.observe(head.inline_bytes());
        if self.compaction_hashes.is_due() {
            let view = self.view()?;
            self.compaction_hashes.make(&view, &Abandoned::default());
        }
        if cleaned.events >= head.events_floor && cleaned.history >= head.oldest() {
            return Ok(Step::Idle);
        }
        let durable = self.durable_head()?;
        let must_flush =
            durable.oldest() < head.oldest() || durable.events_floor < head.events_floor;
        // Both are false in the first step after opening, unless a new compaction was applied.
        if must_flush || cleaned.rewritten < head.oldest() {
            self.engine.make_room_to_reclaim();
        }
        if must_flush {
            self.flush()?;
        }
        let durable = self.durable_head()?;
        // Ignore any compaction applied since `head` was read: its hash isn't computed yet.
        let mut events = durable.events_floor.min(head.events_floor);
        let mut history = durable.oldest().min(head.oldest());
        {
            let mut floors = self.floors.lock();
            floors.retain(|floor| floor.strong_count() > 0);
            for floor in floors.iter().filter_map(std::sync::Weak::upgrade) {
                events = events.min(floor.events);
                history = history.min(floor.oldest);
            }
        }
        let mut step = Step::Waiting;
        if events > cleaned.events || history > cleaned.history {
            self.drop_dead_event_files(&Floor {
                events,
                oldest: history,
            })?;
            cleaned.events = cleaned.events.max(events);
            step = Step::Removed;
        }
        if history > cleaned.history {
            self.engine.raise_history_floor(history);
            let rows = self.engine.estimated_rows(Family::History)?;
            // Estimate the obsolete rows: each revision since the last rewrite superseded about one version. This is on
            // the high side, because only some versions have a history row.
            let dead = u64::try_from(history - cleaned.rewritten).unwrap_or(0);
            let is_worth_it =
                dead > 0 && dead.saturating_mul(100) >= rows.saturating_mul(DEAD_PERCENT);
            if is_worth_it && (!self.engine.is_paused() || self.history_rewrite_gain(history)? > 0)
            {
                self.engine.rewrite(Family::History)?;
                cleaned.rewritten = history;
            }
            cleaned.history = history;
        }
        Ok(step)
    }

    /// Merges small files if there are many, and returns whether it did. Blocks, so never call it on the apply thread.
    pub fn merge_small_files(&self) -> Result<bool, Error> {
        let mut has_merged = self.merge_event_files()?;
        for family in Family::ALL.into_iter().filter(|it| *it != Family::Events) {
            has_merged |= self.engine.merge_small_files(family)?;
        }
        Ok(has_merged)
    }

    /// See [`Engine::has_many_files`](crate::storage::Engine::has_many_files).
    pub fn has_many_files(&self) -> Result<bool, Error> {
        Ok(self.engine.has_many_files()?)
    }

    /// See [`Engine::merge_short_runs`](crate::storage::Engine::merge_short_runs).
    pub fn merge_short_runs(&self) -> Result<(), Error> {
        Ok(self.engine.merge_short_runs()?)
    }

    /// Merges the newest event files if there are many, and returns whether it did.
    ///
    /// Events are written in key order, so their files never overlap and RocksDB never merges them. Each flush
    /// would leave a file that is kept open, is linked into every snapshot, and stays forever if the store is never
    /// compacted.
    pub fn merge_event_files(&self) -> Result<bool, Error> {
        let mut cleaned = self.cleaned.lock();
        let files = self.engine.files(Family::Events)?;
        // Files may have been dropped since the last merge.
        cleaned.joined = cleaned.joined.min(files);
        if files - cleaned.joined < LOOSE_FILES || self.engine.is_paused() {
            return Ok(false);
        }
        self.engine.merge_last_files(Family::Events)?;
        cleaned.joined = self.engine.files(Family::Events)?;
        Ok(true)
    }

    /// Rewrites every file that can have obsolete data, or returns false if the disk has no room for that. Blocks only
    /// the calling thread, possibly for minutes.
    pub fn defragment(&self) -> Result<bool, Error> {
        self.engine.make_room_to_reclaim();
        let sizes = self.sizes()?;
        // A recent small value is stored twice: under its key, and as an event.
        if sizes.on_disk.min(2 * sizes.logical_in_use) > rewrite_room(self.engine.free_bytes()) {
            return Ok(false);
        }
        self.remove_compacted()?;
        self.flush()?;
        let mut cleaned = self.cleaned.lock();
        self.defragment_events(&cleaned.floor())?;
        for family in Family::ALL.into_iter().filter(|it| *it != Family::Events) {
            self.engine.rewrite(family)?;
        }
        cleaned.rewritten = cleaned.history;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{Alarm, AlarmKind, StoreOptions, WriteTxn, Writer};
    use crate::storage::{BackgroundWork, Ballast, Bounds, EngineOptions, Scan, keys};
    use bytes::Bytes;
    use quorate_base::env::Disk;
    use quorate_base::env::disk_memory::MemoryDisk;
    use quorate_base::types::Position;
    use quorate_base::types::Revision;
    use std::path::Path;
    use std::sync::Arc;

    fn open(dir: &Path) -> Writer {
        let options = StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        };
        Writer::open(dir, &options).unwrap()
    }

    /// Puts `k` `count` times, in one log entry each.
    fn puts(writer: &mut Writer, count: u64) {
        for _ in 0..count {
            let index = writer.head().applied.map_or(1, |last| last.index + 1);
            let mut txn = writer.begin();
            txn.begin_entry(Position { term: 1, index }).unwrap();
            let (key, value) = (Bytes::from_static(b"k"), Bytes::from(index.to_string()));
            txn.put(key, value, 0, false).unwrap();
            txn.finish_command();
            txn.commit().unwrap();
        }
    }

    fn compact(writer: &mut Writer, revision: Revision) {
        let index = writer.head().applied.map_or(1, |last| last.index + 1);
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index }).unwrap();
        txn.compact(revision).unwrap();
        txn.finish_command();
        txn.commit().unwrap();
    }

    #[test]
    fn full_disk_keeps_its_ballast_until_there_is_space_to_reclaim() {
        let (disk, member_dir) = (MemoryDisk::default(), Path::new("/member"));
        disk.create_dir_all(member_dir).unwrap();
        let ballast = Ballast::new(Arc::new(disk.clone()), member_dir);
        ballast.keep(0, u64::MAX).unwrap();
        disk.set_capacity(Some(20 << 20));
        let mut options = StoreOptions::default();
        options.engine.ballast = Some(ballast.clone());
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(dir.path(), &options).unwrap();
        let store = writer.store().clone();
        puts(&mut writer, 5);
        store.remove_compacted().unwrap();
        assert_ne!(ballast.bytes(), 0);
        compact(&mut writer, 4);
        store.remove_compacted().unwrap();
        assert_eq!(ballast.bytes(), 0);
        assert_eq!(store.durable_head().unwrap().oldest(), 4);

        ballast.keep(0, u64::MAX).unwrap();
        disk.set_capacity(Some(disk.used()));
        assert!(store.defragment().unwrap());
        assert_eq!(ballast.bytes(), 0);
    }

    #[test]
    fn number_of_event_files_stays_small_without_compaction() {
        let dir = tempfile::tempdir().unwrap();
        // Wait for background work, because the file count is exact only while RocksDB isn't moving files between
        // levels.
        let mut options = StoreOptions::default();
        options.engine.background = BackgroundWork::Awaited;
        let mut writer = Writer::open(dir.path(), &options).unwrap();
        let store = writer.store().clone();
        let mut joined = 0;
        for _ in 0..100 {
            puts(&mut writer, 1);
            store.flush().unwrap();
            joined += i32::from(store.merge_event_files().unwrap());
            assert!(store.engine.files(Family::Events).unwrap() <= LOOSE_FILES);
        }
        assert!((2..=4).contains(&joined), "{joined}");
        assert_eq!(first_event(&store), Some((2, 0)));
    }

    #[test]
    fn compaction_under_a_nospace_alarm_drops_retained_history_below_level_10() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(dir.path());
        let store = Arc::clone(writer.store());
        let change = |writer: &mut Writer, change: &dyn Fn(&mut WriteTxn<'_>)| {
            let index = writer.head().applied.map_or(1, |last| last.index + 1);
            let mut txn = writer.begin();
            txn.begin_entry(Position { term: 1, index }).unwrap();
            change(&mut txn);
            txn.finish_command();
            txn.commit().unwrap();
        };
        change(&mut writer, &|txn| txn.set_undo_retention(0, 1000).unwrap());
        puts(&mut writer, 50);
        compact(&mut writer, 10);
        let before = store.bytes_in_use();
        compact(&mut writer, 40);
        assert_eq!(
            (store.oldest_revision(), store.bytes_in_use()),
            (-1, before)
        );
        assert_eq!(store.remove_compacted().unwrap(), Step::Idle);
        let no_space = Alarm {
            kind: AlarmKind::NoSpace,
            member: 1,
        };
        change(&mut writer, &|txn| {
            txn.set_alarm(no_space, true).unwrap();
        });
        compact(&mut writer, 51);
        assert_eq!(store.oldest_revision(), 51);
        assert!(store.bytes_in_use() < before / 10);
        assert_eq!(store.remove_compacted().unwrap(), Step::Removed);
        assert_eq!(first_event(&store), Some((51, 0)));
    }

    fn first_event(store: &Store) -> Option<(Revision, u32)> {
        store.defragment().unwrap();
        let view = store.engine.latest();
        let rows = view.cursor(Family::Events, Bounds::default(), Scan::Short);
        rows.unwrap().key().and_then(keys::split_event)
    }

    #[test]
    fn file_ending_at_the_compacted_revision_is_not_dropped() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [mut writer, mut other] = dirs.each_ref().map(|dir| open(dir.path()));
        for writer in [&mut writer, &mut other] {
            puts(writer, 5);
            // Put all events into one file, whose last key is the event of the newest revision.
            writer.store().engine.compact_to_last_level(Family::Events);
            compact(writer, 6);
        }
        let store = writer.store();
        // Don't open a view before this point. Releasing a view can make RocksDB rewrite the file, and the rewritten
        // file would not be a candidate for dropping.
        assert_eq!(store.remove_compacted().unwrap(), Step::Removed);
        assert_eq!(first_event(store), Some((6, 0)));
        let hash = other.store().state_hash().unwrap();
        assert_eq!(store.state_hash().unwrap(), hash);
    }

    #[test]
    fn restart_does_not_force_a_history_rewrite() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(dir.path());
        puts(&mut writer, 50);
        compact(&mut writer, 40);
        assert_eq!(writer.store().remove_compacted().unwrap(), Step::Removed);
        assert_eq!(writer.store().cleaned.lock().rewritten, 40);
        puts(&mut writer, 100);
        compact(&mut writer, 41);
        writer.store().flush().unwrap();
        drop(writer);
        let mut writer = open(dir.path());
        let store = Arc::clone(writer.store());
        compact(&mut writer, 42);
        assert_eq!(store.remove_compacted().unwrap(), Step::Removed);
        // Only one row in a hundred is dead: the floor rises, but nothing is rewritten.
        assert_eq!(store.cleaned.lock().history, 42);
        assert_eq!(store.cleaned.lock().rewritten, 41);
        // The obsolete rows from many small compactions eventually trigger a rewrite.
        for revision in 43..100 {
            compact(&mut writer, revision);
            store.remove_compacted().unwrap();
        }
        assert!(store.cleaned.lock().rewritten > 41);
    }
}
