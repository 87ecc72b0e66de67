//! The [`Store`]: views, revisions, durability, sizes.

use super::cleaned::{Cleaned, Floor};
use crate::auth::AuthStore;
use crate::mvcc::auth::{rows, tokens};
use crate::mvcc::count::index::CountIndex;
use crate::mvcc::count::next_page::NextPages;
use crate::mvcc::hash::compaction_hashes::CompactionHashes;
use crate::mvcc::hash::digest::{Mark, Marks};
use crate::mvcc::hash::state_hash::state_hash;
use crate::mvcc::read::by_age::AgeIndexes;
use crate::mvcc::{
    Alarms, Archived, DowngradeTarget, Error, FeatureLevel, Head, HeldMemory, LeaseFeed, Lineage,
    Members, Quotas, ReadView, Restoration, StoreMeters, Token, TokenId, TokenRounds,
    UndoRetention,
};
use crate::storage::varint::{Input, Malformed, put_u64};
use crate::storage::{Batch, Engine, EngineOptions, Family, Frozen, View, keys};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::env::LostFile;
use quorate_base::memory::Budget;
use quorate_base::types::{Position, Revision};
use std::error::Error as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// Settings that an operator or a test can change.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    pub engine: EngineOptions,
    /// Maximum size of the apply thread's metadata cache.
    pub metadata_cache_bytes: usize,
    /// About how many bytes of old values one write to the engine copies into the history.
    pub copy_bytes: u64,
    /// About how much memory a batch's deleted keys and old values can take before it is written in steps.
    pub step_bytes: usize,
    /// How much a transaction reads while it is applied. Its other ranges are read afterward.
    pub quick_read_bytes: usize,
    /// See [`Budget::reply_max`].
    pub reply_bytes_max: Option<usize>,
    /// The seed for hashing keys in memory. It is secret, so that clients cannot choose keys that collide. It affects
    /// neither responses nor stored rows.
    pub hash_seed: u64,
    /// Counters for the metrics page.
    pub meters: Arc<StoreMeters>,
    /// Notified when users or roles change. The channel is kept here so that it outlives the store, which is replaced
    /// when a snapshot is installed.
    pub auth_changed: watch::Sender<()>,
    /// Each open store holds a receiver. Once `closed` resolves, no store is using the directory.
    pub in_use: watch::Sender<()>,
}

impl StoreOptions {
    /// Sets the caches and write buffers to their shares of `budget`.
    pub fn within(mut self, budget: Budget) -> Self {
        self.engine.block_cache_bytes = budget.block_cache(self.engine.block_cache_bytes);
        self.engine.memtable_bytes = budget.memtable(self.engine.memtable_bytes);
        self.metadata_cache_bytes = budget.metadata_cache(self.metadata_cache_bytes);
        self.step_bytes = budget.buffer(self.step_bytes);
        self.reply_bytes_max = budget.reply_max();
        self
    }

    /// Options for bulk loading a store that has no readers yet. The cache is larger, because looking up an
    /// overwritten key in unmerged files is slow.
    pub fn filling() -> Self {
        Self {
            engine: EngineOptions::filling(),
            metadata_cache_bytes: 96 << 20,
            ..Self::default()
        }
    }
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            engine: EngineOptions::default(),
            metadata_cache_bytes: 48 << 20,
            copy_bytes: 2 << 20,
            step_bytes: 64 << 20,
            quick_read_bytes: 128 << 10,
            reply_bytes_max: None,
            hash_seed: 0,
            meters: Arc::default(),
            auth_changed: watch::Sender::default(),
            in_use: watch::Sender::default(),
        }
    }
}

/// The last applied Raft membership: its log position, and its bytes in Raft's own encoding.
pub type Membership = (Position, Bytes);

/// The state that a checkpoint contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointInfo {
    pub head: Head,
    pub applied: Option<Position>,
    pub membership: Option<Membership>,
    pub alarms: Alarms,
    pub lineage: Arc<Lineage>,
    pub restoration: Option<Restoration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Size of this member's engine, in files and in memory.
    pub on_disk: u64,
    /// Bytes that count towards the quota: the same on every member.
    pub logical_in_use: u64,
    /// Whether RocksDB is delaying or blocking writes.
    pub stalled: bool,
    /// The number of memtables waiting to be flushed. RocksDB blocks writes when it reaches four.
    pub immutable_memtables: u64,
}

/// The state after one batch, as readers see it.
#[derive(Clone)]
pub struct Published {
    /// The engine's sequence number right after the batch. Used to match an engine snapshot to this batch.
    pub sequence: u64,
    /// A snapshot of the engine as of this batch. Set while the engine also holds staged steps of the next batch.
    pub frozen: Option<Arc<Frozen>>,
    pub head: Head,
    /// The count index. `None` until the live keys have been scanned ([`KeyCensus`](crate::mvcc::KeyCensus)).
    pub index: Option<CountIndex>,
    pub floor: Arc<Floor>,
    pub alarms: Alarms,
    pub downgrade: DowngradeTarget,
    pub archived: Option<Archived>,
    pub lineage: Arc<Lineage>,
    pub restoration: Option<Restoration>,
    pub members: Arc<Members>,
    pub auth: Arc<AuthStore>,
    pub tokens: TokenRounds,
    pub quotas: Quotas,
}

/// The state, shared by all threads.
///
/// Invariant: a thread that writes to the engine holds `writing` until the batch is published. So a reader that
/// took an engine snapshot waits at most microseconds for a matching published batch.
pub struct Store {
    pub(in crate::mvcc) engine: Engine,
    meters: Arc<StoreMeters>,
    published: ArcSwap<Published>,
    pages: NextPages,
    pub(in crate::mvcc) ages: AgeIndexes,
    pub(super) compaction_hashes: CompactionHashes,
    writing: Mutex<()>,
    /// The floors of all published batches that a view may still hold.
    pub(super) floors: Mutex<Vec<Weak<Floor>>>,
    pub(super) cleaned: Mutex<Cleaned>,
    lease_feed: LeaseFeed,
    marks: Mutex<Marks>,
    /// See [`Store::in_hand`].
    in_hand: AtomicU64,
    pub(in crate::mvcc) held_memory: watch::Sender<HeldMemory>,
    pub(in crate::mvcc) is_census_due: AtomicBool,
    /// Options whose sizes the writer has yet to adopt.
    pub(in crate::mvcc) resized: Mutex<Option<StoreOptions>>,
    hash_seed: u64,
    auth_changed: watch::Sender<()>,
    /// Must be the last field. Fields are dropped in order, so the engine is closed by the time this is dropped.
    _in_use: watch::Receiver<()>,
}

impl Store {
    /// `published` must describe the engine's current contents.
    pub(in crate::mvcc) fn new(
        engine: Engine,
        published: Published,
        options: &StoreOptions,
    ) -> Self {
        let floors = Mutex::new(vec![Arc::downgrade(&published.floor)]);
        let cleaned = Cleaned::at_open(published.head.oldest());
        let mut marks = Marks::default();
        marks.extend(Mark::of(&published.head));
        Self {
            engine,
            meters: options.meters.clone(),
            pages: NextPages::default(),
            ages: AgeIndexes::default(),
            compaction_hashes: CompactionHashes::default(),
            published: ArcSwap::from_pointee(published),
            writing: Mutex::new(()),
            floors,
            cleaned: Mutex::new(cleaned),
            lease_feed: LeaseFeed::default(),
            marks: Mutex::new(marks),
            in_hand: AtomicU64::new(0),
            held_memory: watch::Sender::new(HeldMemory {
                used: 0,
                share: options.step_bytes as u64,
            }),
            is_census_due: AtomicBool::new(false),
            resized: Mutex::new(None),
            hash_seed: options.hash_seed,
            auth_changed: options.auth_changed.clone(),
            _in_use: options.in_use.subscribe(),
        }
    }

    pub fn dir(&self) -> &Path {
        self.engine.dir()
    }

    /// Adopts the sizes that [`StoreOptions::within`] sets. The writer adopts them at its next transaction. Can block.
    pub fn resize(&self, options: &StoreOptions) -> Result<(), Error> {
        *self.resized.lock() = Some(options.clone());
        (self.held_memory).send_modify(|it| it.share = options.step_bytes as u64);
        Ok(self.engine.resize(&options.engine)?)
    }

    pub fn held_memory(&self) -> watch::Receiver<HeldMemory> {
        self.held_memory.subscribe()
    }

    /// The feed of granted and revoked leases.
    pub fn lease_feed(&self) -> &LeaseFeed {
        &self.lease_feed
    }

    /// Returns a consistent view of one published batch. It pins disk space, so hold it for no longer than one request.
    pub fn view(&self) -> Result<ReadView<'_>, Error> {
        loop {
            let view = self.engine.view();
            let published = self.published.load();
            let view = match &published.frozen {
                Some(frozen) => Some(self.engine.view_of(frozen.clone())),
                None => Some(view).filter(|it| it.sequence() == published.sequence),
            };
            if let Some(view) = view {
                let published = arc_swap::Guard::into_inner(published);
                let hashes = &self.compaction_hashes;
                return Ok(ReadView::new(
                    view,
                    published,
                    &self.pages,
                    Some(&self.ages),
                    hashes,
                ));
            }
            // A batch was written and is about to be published. That takes microseconds and cannot fail.
            quorate_base::env::threads::yield_now();
        }
    }

    /// A snapshot that includes unpublished steps. Only the writer can take it, because nothing may be written meanwhile.
    pub(in crate::mvcc) fn staged_view(&self, latest: Published) -> ReadView<'_> {
        let hashes = &self.compaction_hashes;
        ReadView::new(
            self.engine.view(),
            Arc::new(latest),
            &self.pages,
            None,
            hashes,
        )
    }

    /// A view of the latest state, for a caller with exclusive use of the store.
    ///
    /// It takes no engine snapshot. If RocksDB compacts files while a snapshot is open, it has to rewrite them again
    /// after the snapshot is released.
    pub fn newest(&self) -> ReadView<'_> {
        let published = self.published.load_full();
        let hashes = &self.compaction_hashes;
        ReadView::new(
            self.engine.latest(),
            published,
            &self.pages,
            Some(&self.ages),
            hashes,
        )
    }

    /// The first corrupt row or file that a read has found, if any.
    pub fn damage(&self) -> Option<&str> {
        self.engine.damage()
    }

    /// Whether rows were found to contradict each other, so that any response could be wrong. Other kinds of damage
    /// only fail the reads that touch it.
    pub fn is_inconsistent(&self) -> bool {
        self.engine.is_inconsistent()
    }

    /// Records `error` if it shows damage.
    pub fn record_damage(&self, error: &Error) {
        if let Some(failure) = error.failure() {
            self.engine.record(failure, error.source().unwrap_or(error));
        }
    }

    pub(in crate::mvcc) fn hash_seed(&self) -> u64 {
        self.hash_seed
    }

    /// Whether the writer has asked for another [`KeyCensus`](crate::mvcc::KeyCensus) since the last call.
    pub fn take_census_request(&self) -> bool {
        self.is_census_due.swap(false, Ordering::Relaxed)
    }

    /// Whether the count index is ready. After startup, counts scan their range until it is.
    pub fn is_counted(&self) -> bool {
        self.published.load().index.is_some()
    }

    pub fn meters(&self) -> &Arc<StoreMeters> {
        &self.meters
    }

    /// Number of live keys.
    pub fn keys(&self) -> u64 {
        self.published.load().head.digest.keys
    }

    /// The size of the live keys and their values, without the large values.
    pub fn inline_bytes(&self) -> u64 {
        self.published.load().head.inline_bytes()
    }

    pub fn revision(&self) -> Revision {
        self.published.load().head.revision
    }

    /// The last revision that was compacted; -1 before the first compaction.
    pub fn compact_revision(&self) -> Revision {
        self.published.load().head.compacted
    }

    /// The oldest readable revision, including retained history. See [`Head::oldest`].
    pub fn oldest_revision(&self) -> Revision {
        self.published.load().head.oldest()
    }

    /// The history retained for undo, if retention is enabled.
    pub fn past(&self) -> Option<UndoRetention> {
        self.published.load().head.past
    }

    /// Bytes that count towards the quota: the same on every member.
    pub fn bytes_in_use(&self) -> u64 {
        self.published.load().head.bytes_in_use()
    }

    /// The part of [`Self::bytes_in_use`] that old revisions take.
    pub fn history_bytes(&self) -> u64 {
        self.published.load().head.history_bytes()
    }

    /// The size in bytes of the range delete or lease revocation that is being applied, or 0. A large delete can block the
    /// apply thread for seconds.
    pub fn in_hand(&self) -> u64 {
        self.in_hand.load(Ordering::Relaxed)
    }

    pub(in crate::mvcc) fn set_in_hand(&self, bytes: u64) {
        self.in_hand.store(bytes, Ordering::Relaxed);
    }

    /// See [`feature_level`](crate::mvcc::feature_level).
    pub fn level(&self) -> FeatureLevel {
        self.published.load().head.level
    }

    /// The last applied log entry that is visible to readers.
    pub fn applied(&self) -> Option<Position> {
        self.published.load().head.applied
    }

    /// Replicated information about members, other than Raft's membership.
    pub fn members(&self) -> Arc<Members> {
        Arc::clone(&self.published.load().members)
    }

    /// Looks at the quotas of prefixes, without copying them.
    pub fn with_quotas<T>(&self, look: impl FnOnce(&Quotas) -> T) -> T {
        look(&self.published.load().quotas)
    }

    pub fn alarms(&self) -> Alarms {
        self.published.load().alarms.clone()
    }

    /// The auth state as of the last applied entry.
    pub fn auth(&self) -> Arc<AuthStore> {
        Arc::clone(&self.published.load().auth)
    }

    /// Whether authentication is enabled. Called for every request.
    pub fn is_auth_enabled(&self) -> bool {
        self.published.load().auth.is_enabled()
    }

    /// Subscribes to changes of users, roles or the feature level, including those that come from a snapshot.
    pub fn auth_changes(&self) -> watch::Receiver<()> {
        self.auth_changed.subscribe()
    }

    /// Notifies subscribers that a change to users, roles or the feature level is now visible to readers.
    pub fn announce_auth(&self) {
        self.auth_changed.send_replace(());
    }

    pub fn token_rounds(&self) -> TokenRounds {
        self.published.load().tokens
    }

    /// Looks up a token. Returns `None` if it is unknown or expired.
    pub fn token(&self, id: &TokenId) -> Result<Option<Token>, Error> {
        let round = self.token_rounds().round;
        let token = tokens::token(&self.engine.latest(), id)?;
        Ok(token.filter(|token| !token.is_over(round)))
    }

    /// Returns up to `count` tokens, including expired ones, starting after `after` or at the first.
    pub fn tokens(
        &self,
        after: Option<&TokenId>,
        count: usize,
    ) -> Result<Vec<(TokenId, Token)>, Error> {
        tokens::page(&self.engine.latest(), after, count)
    }

    pub fn downgrade_target(&self) -> DowngradeTarget {
        self.published.load().downgrade.clone()
    }

    pub fn archived(&self) -> Option<Archived> {
        self.published.load().archived
    }

    /// The parts of a [`History`](crate::history::History), all from one batch.
    pub(crate) fn descent(
        &self,
    ) -> (
        Arc<Lineage>,
        Option<Restoration>,
        Option<Position>,
        Revision,
    ) {
        let published = self.published.load();
        let (lineage, head) = (published.lineage.clone(), &published.head);
        (lineage, published.restoration, head.applied, head.revision)
    }

    pub fn head(&self) -> Head {
        self.published.load().head.clone()
    }

    pub(in crate::mvcc) fn published(&self) -> Arc<Published> {
        self.published.load_full()
    }

    /// Makes everything applied so far durable. Blocks only the calling thread, for tens of milliseconds.
    pub fn flush(&self) -> Result<(), Error> {
        Ok(self.engine.flush()?)
    }

    /// Merges the files of a bulk-loaded store before it starts serving. This rewrites everything, so call it once,
    /// after the last flush.
    pub fn merge(&self) -> Result<(), Error> {
        Ok(self.engine.merge()?)
    }

    /// Flushes for the last time, then cancels RocksDB's running compactions. Those can take minutes, and threads
    /// that wait for one would keep the store open. Later writes are lost when the store closes.
    pub fn finish(&self) -> Result<(), Error> {
        let flushed = self.flush();
        self.engine.cancel_background_work();
        flushed
    }

    /// The last applied log entry whose effects survive a crash.
    pub fn durable_applied(&self) -> Result<Option<Position>, Error> {
        Ok(self.durable_head()?.applied)
    }

    pub(super) fn durable_head(&self) -> Result<Head, Error> {
        match self.engine.get_durable(Family::Meta, keys::HEAD)? {
            Some(row) => Head::decode(&row),
            None => Ok(Head::default()),
        }
    }

    /// Writes a copy of the state into `dir`, which must not exist. It flushes, so never call it on the apply
    /// thread. Use [`Store::read_checkpoint`] to find out which state the copy contains.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), Error> {
        Ok(self.engine.checkpoint(dir)?)
    }

    /// See [`Engine::check_files`].
    pub fn check_files(&self) -> Result<(), LostFile> {
        self.engine.check_files()
    }

    /// See [`Engine::copy_rows`].
    pub fn copy_rows(&self, dir: &Path) -> Result<(), Error> {
        Ok(self.engine.copy_rows(dir)?)
    }

    /// Fails if `dir` has a newer format. Writes nothing.
    pub fn check_format(dir: &Path) -> Result<(), Error> {
        Ok(Engine::check_format(dir)?)
    }

    /// Deletes users, roles and tokens from a directory that is not open. Only for
    /// [`quorate_base::canary::Canary::SnapshotWithoutAuth`].
    pub fn remove_auth(dir: &Path, options: &StoreOptions) -> Result<(), Error> {
        let engine = Engine::open(dir, &options.engine)?;
        let mut batch = engine.batch();
        rows::each(&engine.latest(), &mut |key, _| {
            batch.delete(Family::Meta, key);
        })?;
        engine.write(batch)?;
        Ok(engine.flush()?)
    }

    /// Reads the head and the membership of a checkpoint.
    pub fn read_checkpoint(dir: &Path) -> Result<CheckpointInfo, Error> {
        let engine = Engine::open_read_only(dir, &EngineOptions::small())?;
        let view = engine.latest();
        let head = read_head(&view)?;
        Ok(CheckpointInfo {
            applied: head.applied,
            head,
            membership: read_membership(&view)?,
            alarms: Alarms::read(&view)?,
            lineage: Arc::new(Lineage::read(&view)?),
            restoration: Restoration::read(&view)?,
        })
    }

    /// Returns the applied position and a hash of the logical state. The hash is equal on all members that applied
    /// the same log, regardless of their engines' flushes and compactions.
    pub fn state_hash(&self) -> Result<(Option<Position>, [u8; 16]), Error> {
        let view = self.view()?;
        Ok((view.applied(), state_hash(&view)?))
    }

    /// Recent digests by log position, oldest first, for comparison with other members.
    pub fn marks(&self) -> Vec<Mark> {
        self.marks.lock().to_vec()
    }

    pub(in crate::mvcc) fn add_marks(&self, marks: Vec<Mark>) {
        self.marks.lock().extend(marks);
    }

    pub fn sizes(&self) -> Result<Sizes, Error> {
        let load = self.engine.load()?;
        Ok(Sizes {
            on_disk: load.bytes,
            logical_in_use: self.bytes_in_use(),
            stalled: load.stalled,
            immutable_memtables: load.immutable_memtables,
        })
    }

    /// Republishes the current state with a new count index.
    pub(in crate::mvcc) fn publish_index(&self, index: CountIndex) {
        let writing = self.writing.lock();
        let published = Published {
            index: Some(index),
            ..Published::clone(&self.published())
        };
        self.published.store(Arc::new(published));
        drop(writing);
    }

    /// Hides all further writes from readers, until the writer publishes its next batch.
    pub(in crate::mvcc) fn freeze(&self) {
        let _writing = self.writing.lock();
        let mut published = Published::clone(&self.published());
        published.frozen.get_or_insert_with(|| self.engine.freeze());
        self.published.store(Arc::new(published));
    }

    /// Writes a batch that changes the result of no read.
    pub(in crate::mvcc) fn write_unseen(&self, batch: Batch<'_>) -> Result<(), Error> {
        // Publish the same state under the new sequence number. We hold `writing`, so no other batch can be published
        // in between.
        self.write_and_publish(batch, |sequence| Published {
            sequence,
            ..Published::clone(&self.published())
        })
    }

    /// Writes a batch to the engine and publishes the result as one step. Readers spin between the two, so do
    /// anything slow or fallible beforehand. `publish` must only assemble the result.
    pub(in crate::mvcc) fn write_and_publish(
        &self,
        batch: Batch<'_>,
        publish: impl FnOnce(u64) -> Published,
    ) -> Result<(), Error> {
        let writing = self.writing.lock();
        self.meters.commits.time(|| self.engine.write(batch))?;
        let published = publish(self.engine.sequence());
        let before = self.published.load();
        if !Arc::ptr_eq(&published.floor, &before.floor) {
            self.floors.lock().push(Arc::downgrade(&published.floor));
        }
        self.compaction_hashes.note(&before.head, &published.head);
        drop(before);
        self.published.store(Arc::new(published));
        drop(writing);
        Ok(())
    }
}

pub(in crate::mvcc) fn read_head(view: &View<'_>) -> Result<Head, Error> {
    match view.get(Family::Meta, keys::HEAD)? {
        Some(row) => Head::decode(&row),
        None => Ok(Head::default()),
    }
}

pub(in crate::mvcc) fn membership_row((position, bytes): &Membership) -> Vec<u8> {
    let mut row = Vec::with_capacity(bytes.len() + 20);
    put_u64(&mut row, position.term);
    put_u64(&mut row, position.index);
    row.extend_from_slice(bytes);
    row
}

pub(in crate::mvcc) fn read_membership(view: &View<'_>) -> Result<Option<Membership>, Error> {
    let Some(row) = view.get(Family::Meta, keys::MEMBERSHIP)? else {
        return Ok(None);
    };
    let mut input = Input::new(&row);
    let mut position = || -> Result<_, Malformed> {
        Ok(Position {
            term: input.u64()?,
            index: input.u64()?,
        })
    };
    let position = position().map_err(|_| Error::Corrupt {
        what: "meta/membership",
    })?;
    Ok(Some((position, Bytes::copy_from_slice(input.rest()))))
}
