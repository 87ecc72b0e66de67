//! Point reads and cursors, on a snapshot or on the latest data.

use super::keys::Family;
use super::memory_only;
use super::{Engine, Error};
use rocksdb::{DBPinnableSlice, DBRawIteratorWithThreadMode, ReadOptions, ReadTier, Snapshot};
use std::ops::Deref;
use std::sync::Arc;

self_cell::self_cell!(
    /// A snapshot that several views can share.
    pub struct Frozen {
        owner: Arc<rocksdb::DB>,
        #[covariant]
        dependent: Snapshot,
    }
);

impl Frozen {
    pub(super) fn of(engine: &Engine) -> Arc<Self> {
        Arc::new(Self::new(engine.db.clone(), |db| db.snapshot()))
    }
}

enum Moment<'a> {
    Latest,
    Own(Snapshot<'a>),
    Shared(Arc<Frozen>),
}

/// A consistent view of an engine.
pub struct View<'a> {
    engine: &'a Engine,
    moment: Moment<'a>,
    /// The number of consecutive tombstones that a cursor can skip before it fails. 0 means no limit.
    tombstones_max: u64,
}

/// The most consecutive tombstones that a limited view's cursor skips. Skipping this many takes about 100 us.
const TOMBSTONES_MAX: u64 = 1024;

/// A value inside RocksDB's memory, not copied.
pub struct Pinned<'a>(DBPinnableSlice<'a>);

impl Deref for Pinned<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// Where a cursor starts and stops. It first seeks to `lower`, but can still move back before it. `upper` is an
/// exclusive limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    pub lower: Vec<u8>,
    pub upper: Option<Vec<u8>>,
}

/// The expected length of a scan, which determines RocksDB's readahead and caching.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scan {
    /// A few rows.
    Short,
    /// A client's range request.
    List,
    /// A full scan, which doesn't fill the block cache.
    Bulk,
}

impl<'a> View<'a> {
    pub(super) fn at_snapshot(engine: &'a Engine) -> Self {
        Self {
            engine,
            moment: Moment::Own(engine.db.snapshot()),
            tombstones_max: 0,
        }
    }

    pub(super) fn latest(engine: &'a Engine) -> Self {
        Self {
            engine,
            moment: Moment::Latest,
            tombstones_max: 0,
        }
    }

    pub(super) fn frozen(engine: &'a Engine, frozen: Arc<Frozen>) -> Self {
        Self {
            moment: Moment::Shared(frozen),
            ..Self::latest(engine)
        }
    }

    fn snapshot(&self) -> Option<&Snapshot<'_>> {
        match &self.moment {
            Moment::Latest => None,
            Moment::Own(snapshot) => Some(snapshot),
            Moment::Shared(frozen) => Some(frozen.borrow_dependent()),
        }
    }

    /// Adapts the view for a thread that must not block. Its cursors fail with [`Error::WouldBlock`] instead of
    /// skipping thousands of deleted rows.
    pub fn with_tombstone_limit(self) -> Self {
        let tombstones_max = TOMBSTONES_MAX;
        Self {
            tombstones_max,
            ..self
        }
    }

    /// The sequence number of the newest change that this view shows.
    pub fn sequence(&self) -> u64 {
        match self.snapshot() {
            Some(snapshot) => snapshot.sequence_number(),
            None => self.engine.sequence(),
        }
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        if let Some(snapshot) = self.snapshot() {
            options.set_snapshot(snapshot);
        }
        if memory_only::is_on() {
            options.set_read_tier(ReadTier::BlockCache);
        }
        options
    }

    pub fn get(&self, family: Family, key: &[u8]) -> Result<Option<Pinned<'_>>, Error> {
        let handle = self.engine.family(family);
        let found = self
            .engine
            .db
            .get_pinned_cf_opt(&handle, key, &self.options());
        let found = found.map_err(|error| self.engine.read_error("read a row", error));
        Ok(found?.map(Pinned))
    }

    /// Reads the rows of `keys`, which must be in order.
    pub fn get_sorted(
        &self,
        family: Family,
        keys: &[impl AsRef<[u8]>],
        fills_cache: bool,
    ) -> Result<Vec<Option<Pinned<'_>>>, Error> {
        if memory_only::is_on() {
            // RocksDB's multi-get would report an uncached row as an empty one.
            return keys
                .iter()
                .map(|it| self.get(family, it.as_ref()))
                .collect();
        }
        let mut options = self.options();
        options.fill_cache(fills_cache);
        let rows = self.engine.db.batched_multi_get_cf_opt(
            self.engine.family(family),
            keys,
            true,
            &options,
        );
        let rows: Result<_, _> = rows.into_iter().map(|row| Ok(row?.map(Pinned))).collect();
        rows.map_err(|error| self.engine.read_error("read rows", error))
    }

    /// Returns a cursor positioned at the first row within `bounds`.
    pub fn cursor(&self, family: Family, bounds: Bounds, scan: Scan) -> Result<Cursor<'_>, Error> {
        let mut options = self.options();
        options.fill_cache(scan != Scan::Bulk);
        // Readahead gives each file its own buffer. Skip it for long keys, whose blocks are large enough already.
        if self.engine.layouts.is_usual(family) {
            options.set_readahead_size(match scan {
                Scan::Short => 0,
                Scan::List => 64 << 10,
                Scan::Bulk => 2 << 20,
            });
        }
        options.set_max_skippable_internal_keys(self.tombstones_max);
        if let Some(upper) = bounds.upper {
            options.set_iterate_upper_bound(upper);
        }
        let handle = self.engine.family(family);
        let inner = self.engine.db.raw_iterator_cf_opt(&handle, options);
        let mut cursor = Cursor {
            engine: self.engine,
            inner,
        };
        cursor.seek(&bounds.lower)?;
        Ok(cursor)
    }
}

/// Walks the rows of one family in key order.
pub struct Cursor<'a> {
    engine: &'a Engine,
    inner: DBRawIteratorWithThreadMode<'a, rocksdb::DB>,
}

impl Cursor<'_> {
    /// Goes to the first row at or after `key`.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), Error> {
        self.inner.seek(key);
        self.check()
    }

    /// Goes to the last row at or before `key`.
    pub fn seek_back(&mut self, key: &[u8]) -> Result<(), Error> {
        self.inner.seek_for_prev(key);
        self.check()
    }

    /// Moves to the next row. The cursor must be on a row.
    pub fn advance(&mut self) -> Result<(), Error> {
        self.inner.next();
        self.check()
    }

    /// Moves to the previous row. The cursor must be on a row.
    pub fn retreat(&mut self) -> Result<(), Error> {
        self.inner.prev();
        self.check()
    }

    /// The current row, or `None` past the end.
    pub fn row(&self) -> Option<(&[u8], &[u8])> {
        self.inner.item()
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.inner.key()
    }

    /// Checks for a read error, which would otherwise look like the end of the rows.
    fn check(&self) -> Result<(), Error> {
        if self.inner.valid() {
            return Ok(());
        }
        let status = self.inner.status();
        status.map_err(|error| self.engine.read_error("scan rows", error))
    }
}
