//! Opens, writes, flushes, compacts and checkpoints one RocksDB directory.

use super::Failure;
use super::background::BackgroundWork;
use super::ballast::Ballast;
use super::filters::{Filters, Sieve};
use super::keys::Family;
use super::layout::{Layout, Layouts};
use super::lost_files::SeenManifest;
use super::options::{EngineOptions, FILE_BYTES, durable_only, unlogged, wait_for_flush};
use super::view::{Frozen, View};
use super::{Batch, Error, format};
use parking_lot::Mutex;
use rocksdb::{Cache, ColumnFamily, CompactOptions, DB, ErrorKind, properties};
use std::fmt::Display;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// An open RocksDB database.
///
/// Invariants: no write uses the write-ahead log, because mixing logged and unlogged writes breaks the atomic flush.
/// The history floor never decreases while the engine is open.
pub struct Engine {
    pub(super) db: Arc<DB>,
    dir: PathBuf,
    filters: Arc<Filters>,
    pub(super) background: BackgroundWork,
    damage: OnceLock<String>,
    is_inconsistent: AtomicBool,
    pub(super) is_paused: Mutex<bool>,
    pub(super) manifest: Mutex<SeenManifest>,
    pub(super) cache: Cache,
    pub(super) memtable_bytes: Mutex<usize>,
    pub(super) layouts: Layouts,
    pub(super) ballast: Option<Ballast>,
    pub(super) lacks_hard_links: bool,
}

/// The limit on open files for a read-only engine. With a limit, RocksDB opens at most 16 tables at startup, and the
/// rest on demand.
const FEW_FILES: i32 = 64;
/// The number of levels in the LSM tree, which is RocksDB's default.
pub(super) const LEVELS: usize = 7;

/// A file's keys and its size.
pub type FileRange = (Range<Vec<u8>>, u64);
type Families = Vec<(&'static str, rocksdb::Options)>;

/// RocksDB's statistics on its size and write pressure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The total size of table files and memtables.
    pub bytes: u64,
    /// Whether RocksDB is delaying or blocking writes.
    pub stalled: bool,
    /// The largest number of memtables waiting for a flush in any family. Writes stop at four.
    pub immutable_memtables: u64,
}

impl Engine {
    /// Opens or creates `dir`. A directory in a newer format is rejected without being modified.
    pub fn open(dir: &Path, options: &EngineOptions) -> Result<Self, Error> {
        format::check_or_create(dir)?;
        let usual = Default::default();
        let mut engine = Self::open_with(dir, options, usual)?;
        let layouts = engine.suitable_layouts()?;
        if layouts != usual {
            // Reopen instead of changing the options, because RocksDB may already have started a compaction with the
            // usual layouts.
            drop(engine);
            engine = Self::open_with(dir, options, layouts)?;
        }
        engine.background.after(&engine, Ok(()))?;
        Ok(engine)
    }

    fn open_with(dir: &Path, options: &EngineOptions, layouts: [Layout; 5]) -> Result<Self, Error> {
        let cache = options.cache();
        let (families, filters) = Self::families(options, layouts, &cache)?;
        let db = DB::open_cf_with_opts(&options.database()?, dir, families)
            .map_err(Error::engine("open"))?;
        Ok(Self {
            db: Arc::new(db),
            dir: dir.to_owned(),
            filters,
            background: options.background,
            damage: OnceLock::new(),
            is_inconsistent: AtomicBool::new(false),
            is_paused: options.starts_paused.into(),
            manifest: Mutex::default(),
            cache,
            memtable_bytes: options.memtable_bytes.into(),
            layouts: Layouts::new(layouts),
            ballast: options.ballast.clone(),
            lacks_hard_links: options.lacks_hard_links,
        })
    }

    /// Fails if the directory has a newer format. Writes nothing.
    pub fn check_format(dir: &Path) -> Result<(), Error> {
        format::check(dir).map(|_| ())
    }

    /// Opens a directory that has no writer, such as a checkpoint, to read a few rows.
    pub fn open_read_only(dir: &Path, options: &EngineOptions) -> Result<Self, Error> {
        format::check(dir)?;
        let cache = options.cache();
        let (families, filters) = Self::families(options, Default::default(), &cache)?;
        let mut database = options.database()?;
        database.create_if_missing(false);
        // Open tables on demand, because there can be thousands.
        database.set_max_open_files(FEW_FILES);
        database.set_max_file_opening_threads(1);
        let db = DB::open_cf_with_opts_for_read_only(&database, dir, families, false)
            .map_err(Error::engine("open read-only"))?;
        Ok(Self {
            db: Arc::new(db),
            dir: dir.to_owned(),
            filters,
            background: BackgroundWork::Concurrent,
            damage: OnceLock::new(),
            is_inconsistent: AtomicBool::new(false),
            is_paused: options.starts_paused.into(),
            manifest: Mutex::default(),
            cache,
            memtable_bytes: options.memtable_bytes.into(),
            layouts: Layouts::default(),
            ballast: None,
            lacks_hard_links: options.lacks_hard_links,
        })
    }

    fn families(
        options: &EngineOptions,
        layouts: [Layout; 5],
        cache: &Cache,
    ) -> Result<(Families, Arc<Filters>), Error> {
        let filters = Arc::default();
        let families = Family::ALL.into_iter().map(|family| {
            let options = options.family(family, layouts[family.position()], cache, &filters)?;
            Ok((family.name(), options))
        });
        Ok((families.collect::<Result<_, Error>>()?, filters))
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The message of the first corruption that a read found, if any. Corruption is permanent, so this is never
    /// cleared.
    pub fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Whether any damage found so far is [`Failure::Inconsistent`].
    pub fn is_inconsistent(&self) -> bool {
        self.is_inconsistent.load(Ordering::Acquire)
    }

    /// Records a failure if it is damage. The damage can also have been detected outside RocksDB.
    pub fn record(&self, failure: Failure, error: &dyn Display) {
        if failure.is_damage() {
            // Keep the first report.
            self.damage.get_or_init(|| error.to_string());
        }
        self.is_inconsistent
            .fetch_or(failure == Failure::Inconsistent, Ordering::Release);
    }

    /// Converts the error from a failed read, and records any corruption.
    pub(super) fn read_error(&self, action: &'static str, source: rocksdb::Error) -> Error {
        if source.kind() == ErrorKind::Incomplete {
            super::memory_only::note_miss();
            return Error::WouldBlock;
        }
        self.record(Failure::of_engine(&source), &source);
        Error::Engine { action, source }
    }

    pub(super) fn family(&self, family: Family) -> &ColumnFamily {
        self.db
            .cf_handle(family.name())
            .expect("every family is opened with the engine")
    }

    pub fn batch(&self) -> Batch<'_> {
        self.batch_of(0)
    }

    /// Creates a batch with capacity for `bytes` of rows. Without preallocation, growing a batch to a megabyte would
    /// copy about a megabyte in reallocations.
    pub fn batch_of(&self, bytes: usize) -> Batch<'_> {
        Batch::new(Family::ALL.map(|family| self.family(family)), bytes)
    }

    /// Writes a batch atomically. It is visible immediately, and durable after the next flush.
    pub fn write(&self, batch: Batch<'_>) -> Result<(), Error> {
        self.adapt_layouts(batch.bytes(), batch.long_key_bytes)?;
        self.db
            .write_opt(batch.inner, &unlogged())
            .map_err(Error::engine("write a batch"))?;
        // A full memtable starts a flush. If that fails, the next write reports it.
        self.background.after(self, Ok(())).ok();
        Ok(())
    }

    /// The sequence number of the newest change.
    pub fn sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// A view that later writes do not change.
    pub fn view(&self) -> View<'_> {
        View::at_snapshot(self)
    }

    /// Keeps the present state readable for views that are opened later.
    pub fn freeze(&self) -> Arc<Frozen> {
        Frozen::of(self)
    }

    pub fn view_of(&self, frozen: Arc<Frozen>) -> View<'_> {
        View::frozen(self, frozen)
    }

    /// A view that always shows the latest writes, for use by the writer.
    pub fn latest(&self) -> View<'_> {
        View::latest(self)
    }

    /// Reads the value that a row would have after a crash at this moment.
    pub fn get_durable(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.db
            .get_cf_opt(&self.family(family), key, &durable_only())
            .map_err(Error::engine("read a durable row"))
    }

    /// Returns when everything written before the call is durable.
    pub fn flush(&self) -> Result<(), Error> {
        self.make_room(false)?;
        let families = Family::ALL.map(|family| self.family(family));
        let families: Vec<&&ColumnFamily> = families.iter().collect();
        let flushed = self.db.flush_cfs_opt(&families, &wait_for_flush());
        self.background
            .after(self, flushed.map_err(Error::engine("flush")))
    }

    /// Cancels running flushes and compactions, and prevents new ones. Reads still work.
    ///
    /// RocksDB first flushes any unflushed data, and waits for it. The caller has just flushed, so there is normally
    /// nothing to wait for. If that flush failed, RocksDB tries the disk again, which can hang.
    pub fn cancel_background_work(&self) {
        self.db.cancel_all_background_work(false);
    }

    /// Removes the files of `events` that lie entirely in `[from, last]`. The range is inclusive, because RocksDB's C
    /// API has no exclusive variant, so a file that ends at `last` is removed too.
    ///
    /// The removal is immediate and permanent, even for open views. The caller must ensure that no view needs the
    /// files, and that a crash can't revert to a state that does.
    pub fn drop_event_files(&self, from: &[u8], last: &[u8]) -> Result<(), Error> {
        let dropped = self
            .db
            .delete_file_in_range_cf(&self.family(Family::Events), from, last);
        self.background
            .after(self, dropped.map_err(Error::engine("drop event files")))
    }

    /// Allows compactions to drop versions that ended at or before `floor`, even if a view is open.
    pub fn raise_history_floor(&self, floor: i64) {
        self.filters
            .history_floor
            .fetch_max(floor, Ordering::AcqRel);
    }

    /// Rewrites a family's files, dropping deleted rows and history below the floor.
    pub fn rewrite(&self, family: Family) -> Result<(), Error> {
        self.background.before(self)?;
        self.compact(family, None, None)
    }

    /// Rewrites the files in the sieve's range without the events that it marks as dead. As with
    /// [`Self::drop_event_files`], the removal is permanent, even for open views.
    pub fn sift_events(&self, sieve: Sieve) -> Result<(), Error> {
        self.background.before(self)?;
        let keys = sieve.keys.clone();
        *self.filters.events.write() = sieve;
        let done = self.compact(Family::Events, Some(&keys.start), Some(&keys.end));
        *self.filters.events.write() = Sieve::default();
        done
    }

    /// The key range and the size of each of a family's files, sorted by first key. Each range's exclusive end is just
    /// after the file's last key.
    pub fn file_ranges(&self, family: Family) -> Result<Vec<FileRange>, Error> {
        let files = self.db.live_files().map_err(Error::engine("list files"))?;
        let files = files
            .into_iter()
            .filter(|it| it.column_family_name == family.name());
        let mut ranges = Vec::from_iter(files.map(|file| {
            let end = [file.end_key.unwrap_or_default(), vec![0]].concat();
            (file.start_key.unwrap_or_default()..end, file.size as u64)
        }));
        ranges.sort_by(|a, b| a.0.start.cmp(&b.0.start));
        Ok(ranges)
    }

    pub fn file_bytes(&self, family: Family) -> Result<u64, Error> {
        self.property(family, properties::LIVE_SST_FILES_SIZE)
    }

    /// Estimates how many bytes of a family's files hold keys below `end`, including deleted ones.
    pub fn file_bytes_below(&self, family: Family, end: &[u8]) -> u64 {
        let (family, ranges) = (self.family(family), [rocksdb::Range::new(&[], end)]);
        let sizes = self.db.get_approximate_sizes_cf(&family, &ranges);
        sizes.iter().sum()
    }

    /// How many files a family has. A file that is moving between levels can be counted twice.
    pub fn files(&self, family: Family) -> Result<u64, Error> {
        let levels = 0..LEVELS;
        let files =
            levels.map(|level| self.property(family, &properties::num_files_at_level(level)));
        files.sum()
    }

    /// Merges the run of small files at the end of a family's key range.
    pub fn merge_last_files(&self, family: Family) -> Result<(), Error> {
        self.background.before(self)?;
        let files = self.file_ranges(family)?.into_iter().rev();
        let small = files.take_while(|(_, bytes)| *bytes < FILE_BYTES as u64 / 4);
        match small.last() {
            None => Ok(()),
            Some((first, _)) => self.compact(family, Some(&first.start), None),
        }
    }

    /// Compacts a key range. Other compactions can run at the same time.
    pub(super) fn compact(
        &self,
        family: Family,
        from: Option<&[u8]>,
        to: Option<&[u8]>,
    ) -> Result<(), Error> {
        // RocksDB first flushes the memtables, if they have keys in the range.
        self.make_room(false)?;
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(match to {
            // Don't rewrite the files that this compaction has just made. The compaction filter has already removed
            // their dead rows.
            Some(_) => rocksdb::BottommostLevelCompaction::ForceOptimized,
            None => rocksdb::BottommostLevelCompaction::Force,
        });
        let family = self.family(family);
        self.checked(|| self.db.compact_range_cf_opt(&family, from, to, &options))
    }

    /// Runs a manual compaction. RocksDB's C API discards its status, so a failure shows only in the error counter.
    fn checked(&self, compact: impl FnOnce()) -> Result<(), Error> {
        let errors = || {
            let count = self.db.property_int_value(properties::BACKGROUND_ERRORS);
            count.map_err(Error::engine("read a property"))
        };
        let before = errors()?;
        compact();
        let done = match errors()? == before {
            true => Ok(()),
            false => Err(Error::Compaction {
                log: self.dir.join("LOG"),
            }),
        };
        self.background.after(self, done)
    }

    /// Compacts `current`. During a bulk load, that family is flushed but not compacted, so call this when the load is
    /// done.
    pub fn merge(&self) -> Result<(), Error> {
        let (family, unbounded) = (self.family(Family::Current), None::<&[u8]>);
        self.checked(|| self.db.compact_range_cf(&family, unbounded, unbounded))
    }

    /// Moves all of a family's rows to the last level, where files can be dropped.
    #[cfg(test)]
    pub(crate) fn compact_to_last_level(&self, family: Family) {
        self.flush().unwrap();
        let family = self.family(family);
        self.db
            .compact_range_cf(&family, None::<&[u8]>, None::<&[u8]>);
    }

    /// Makes compactions end a table after every block, and fill several levels with little data.
    #[cfg(test)]
    pub(crate) fn use_tiny_tables(&self) {
        let options = [
            ("target_file_size_base", "1"),
            ("max_bytes_for_level_base", "2000"),
        ];
        for family in Family::ALL {
            self.set_options(family, &options).unwrap();
        }
    }

    /// Estimates the number of rows in a family.
    pub fn estimated_rows(&self, family: Family) -> Result<u64, Error> {
        self.property(family, properties::ESTIMATE_NUM_KEYS)
    }

    pub fn load(&self) -> Result<Load, Error> {
        let mut load = Load::default();
        for family in Family::ALL {
            load.bytes += self.property(family, properties::LIVE_SST_FILES_SIZE)?;
            load.bytes += self.property(family, properties::CUR_SIZE_ALL_MEM_TABLES)?;
            let waiting = self.property(family, properties::NUM_IMMUTABLE_MEM_TABLE)?;
            load.immutable_memtables = load.immutable_memtables.max(waiting);
        }
        load.stalled = self.property(Family::Current, properties::IS_WRITE_STOPPED)? != 0
            || self.property(Family::Current, properties::ACTUAL_DELAYED_WRITE_RATE)? != 0;
        Ok(load)
    }

    pub(super) fn property(
        &self,
        family: Family,
        name: &properties::PropName,
    ) -> Result<u64, Error> {
        let value = self
            .db
            .property_int_value_cf(&self.family(family), name)
            .map_err(Error::engine("read a property"))?;
        Ok(value.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Bounds, Scan, keys};
    use quorate_base::env::disk::{Disk, read_file, write_file_durably};
    use quorate_base::env::disk_real::RealDisk;

    #[test]
    fn small_files_from_sequential_writes_can_be_merged() {
        let dir = tempfile::tempdir().unwrap();
        let options = EngineOptions {
            background: BackgroundWork::Awaited,
            ..EngineOptions::small()
        };
        let engine = Engine::open(dir.path(), &options).unwrap();
        let append = |revisions: Range<i64>| {
            for revision in revisions {
                let mut batch = engine.batch();
                batch.put(Family::Events, &keys::event(revision, 0), b"row");
                engine.write(batch).unwrap();
                engine.flush().unwrap();
            }
        };
        append(2..42);
        // RocksDB moves these files down a level without merging them.
        assert!(engine.files(Family::Events).unwrap() >= 36);
        engine.merge_last_files(Family::Events).unwrap();
        assert_eq!(engine.files(Family::Events).unwrap(), 1);
        append(42..44);
        engine.merge_last_files(Family::Events).unwrap();
        assert_eq!(engine.files(Family::Events).unwrap(), 1);
        let view = engine.latest();
        let mut cursor = view
            .cursor(Family::Events, Bounds::default(), Scan::Short)
            .unwrap();
        let mut rows = 0;
        while cursor.key().is_some() {
            rows += 1;
            cursor.advance().unwrap();
        }
        assert_eq!(rows, 42);
    }

    #[test]
    fn simulated_write_waits_for_the_flush_that_it_starts() {
        let dir = tempfile::tempdir().unwrap();
        let options = EngineOptions {
            background: BackgroundWork::Awaited,
            ..EngineOptions::small()
        };
        let engine = Engine::open(dir.path(), &options).unwrap();
        for (revision, bytes) in [(2, 2 * options.memtable_bytes), (3, 1)] {
            let mut batch = engine.batch();
            batch.put(Family::Events, &keys::event(revision, 0), &vec![0; bytes]);
            engine.write(batch).unwrap();
        }
        assert_eq!(engine.files(Family::Events).unwrap(), 1);
    }

    #[test]
    fn read_from_memory_gives_up_on_an_uncached_row_and_never_misreports_it() {
        type Read = fn(&View<'_>) -> Option<Vec<u8>>;
        let dir = tempfile::tempdir().unwrap();
        let open = || Engine::open(dir.path(), &EngineOptions::small()).unwrap();
        let engine = open();
        let mut batch = engine.batch();
        batch.put(Family::Current, b"key", b"row");
        engine.write(batch).unwrap();
        engine.flush().unwrap();
        drop(engine);
        let reads: [Read; 3] = [
            |view| Some(view.get(Family::Current, b"key").ok()??.to_vec()),
            |view| {
                let mut rows = view.get_sorted(Family::Current, &[b"key"], true).ok()?;
                Some(rows.pop()??.to_vec())
            },
            |view| {
                let cursor = view.cursor(Family::Current, Bounds::default(), Scan::Short);
                cursor.ok()?.key().map(|_| b"row".to_vec())
            },
        ];
        for read in reads {
            let (engine, row) = (open(), Some(b"row".to_vec()));
            assert_eq!(crate::storage::from_memory(|| read(&engine.view())), None);
            assert_eq!(read(&engine.view()), row);
            assert_eq!(
                crate::storage::from_memory(|| read(&engine.view())),
                Some(row)
            );
            assert_eq!(engine.damage(), None);
        }
    }

    #[test]
    fn scan_with_a_tombstone_limit_fails_until_a_flush_removes_the_tombstones() {
        let dir = tempfile::tempdir().unwrap();
        let options = EngineOptions {
            background: BackgroundWork::Awaited,
            ..EngineOptions::small()
        };
        let engine = Engine::open(dir.path(), &options).unwrap();
        let each = |change: &dyn Fn(&mut Batch<'_>, &[u8])| {
            let mut batch = engine.batch();
            (0..2000_u32).for_each(|number| change(&mut batch, &number.to_be_bytes()));
            engine.write(batch).unwrap();
        };
        each(&|batch, key| batch.put(Family::Current, key, b"row"));
        engine.flush().unwrap();
        assert_eq!(engine.files(Family::Current).unwrap(), 1);
        each(&|batch, key| batch.delete(Family::Current, key));
        let looks = |view: View<'_>| {
            let cursor = view.cursor(Family::Current, Bounds::default(), Scan::Short);
            cursor.map(|cursor| cursor.key().is_some())
        };
        assert!(!looks(engine.view()).unwrap());
        let given_up = looks(engine.view().with_tombstone_limit());
        assert!(matches!(given_up, Err(Error::WouldBlock)));
        assert_eq!(engine.damage(), None);
        engine.flush().unwrap();
        assert_eq!(engine.files(Family::Current).unwrap(), 0);
        assert!(!looks(engine.view().with_tombstone_limit()).unwrap());
    }

    #[test]
    fn corruption_is_recorded_by_a_read_and_fails_a_rewrite() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineOptions::small()).unwrap();
        let mut batch = engine.batch();
        batch.put(Family::Events, &keys::event(2, 0), &[7; 4096]);
        engine.write(batch).unwrap();
        engine.flush().unwrap();
        let file = engine.db.live_files().unwrap().remove(0).name;
        drop(engine);
        let path = dir.path().join(file.trim_start_matches('/'));
        let mut bytes = read_file(&RealDisk, &path).unwrap().unwrap();
        bytes[20] ^= 1;
        write_file_durably(&RealDisk, &path, &bytes).unwrap();
        let engine = Engine::open(dir.path(), &EngineOptions::small()).unwrap();
        let key = keys::event(2, 0);
        let latest = engine.latest();
        assert!(latest.get(Family::Meta, &key).is_ok());
        assert_eq!(engine.damage(), None);
        assert!(latest.get(Family::Events, &key).is_err());
        assert!(
            engine.damage().unwrap().contains("Corruption"),
            "{:?}",
            engine.damage()
        );
        let rewritten = engine.rewrite(Family::Events);
        assert!(matches!(rewritten, Err(Error::Compaction { .. })));
    }

    #[test]
    fn rocksdb_info_log_has_a_size_limit() {
        let dir = tempfile::tempdir().unwrap();
        let _engine = Engine::open(dir.path(), &EngineOptions::default()).unwrap();
        // RocksDB saves its effective options in a file.
        let names = RealDisk.list(dir.path()).unwrap();
        let name = names.iter().find(|name| name.starts_with("OPTIONS-"));
        let options = read_file(&RealDisk, &dir.path().join(name.unwrap())).unwrap();
        let options = String::from_utf8(options.unwrap()).unwrap();
        for line in ["max_log_file_size=8388608\n", "keep_log_file_num=2\n"] {
            assert!(options.contains(line), "{options}");
        }
    }

    #[test]
    fn dropping_event_files_treats_the_range_end_as_inclusive() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineOptions::small()).unwrap();
        let mut batch = engine.batch();
        for revision in 2..=6 {
            batch.put(Family::Events, &keys::event(revision, 0), b"");
        }
        engine.write(batch).unwrap();
        engine.compact_to_last_level(Family::Events);
        let is_empty = || {
            let view = engine.latest();
            let cursor = view.cursor(Family::Events, Bounds::default(), Scan::Short);
            cursor.unwrap().key().is_none()
        };
        let from = keys::event(0, 0);
        engine
            .drop_event_files(&from, &keys::event(5, u32::MAX))
            .unwrap();
        assert!(!is_empty());
        engine.drop_event_files(&from, &keys::event(6, 0)).unwrap();
        assert!(is_empty());
    }
}
