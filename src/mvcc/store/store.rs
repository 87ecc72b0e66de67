//! The [`Store`]: views, revisions, durability, sizes.

use super::compaction::Cleaned;
use crate::mvcc::count::index::CountIndex;
use crate::mvcc::count::next_page::NextPages;
use crate::mvcc::hash::compaction_hashes::CompactionHashes;
use crate::mvcc::hash::digest::{Mark, Marks};
use crate::mvcc::hash::state_hash::state_hash;
use crate::mvcc::rights::{rows, tokens};
use crate::mvcc::{
    Alarms, Archived, DowngradeTarget, Error, FeatureLevel, Head, KeptPast, LeaseFeed, Members,
    ReadView, StoreMeters, Token, TokenId, TokenRounds,
};
use crate::rights::Rights;
use crate::storage::varint::{Input, Malformed, put_u64};
use crate::storage::{Engine, EngineOptions, Family, View, keys};
use crate::types::{Position, Revision};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// What an operator or a test may choose.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    pub engine: EngineOptions,
    /// The cap of the metadata cache of the apply thread.
    pub metadata_cache_bytes: usize,
    /// Not known to clients: they could otherwise choose keys that hash badly. It changes no
    /// answer and no row.
    pub hash_seed: u64,
    /// Counters for the metrics page.
    pub meters: Arc<StoreMeters>,
    /// Told when users or roles have changed. Outlives the store that it was made for: a snapshot brings another.
    pub rights_changed: watch::Sender<()>,
    /// Has a receiver as long as a store that was opened with it holds its directory. Once it is `closed`, the
    /// directory is free.
    pub in_use: watch::Sender<()>,
}

impl StoreOptions {
    /// To fill a state that nobody reads yet. A key that is written again is hard to find among files that are not merged, so
    /// more of them are remembered.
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
            hash_seed: 0,
            meters: Arc::default(),
            rights_changed: watch::Sender::default(),
            in_use: watch::Sender::default(),
        }
    }
}

/// The last Raft membership that was applied, in Raft's own encoding, and where.
pub type Membership = (Position, Bytes);

/// What a checkpoint holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointInfo {
    pub head: Head,
    pub applied: Option<Position>,
    pub membership: Option<Membership>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Files and memory of this member's engine.
    pub on_disk: u64,
    /// Bytes that count towards the quota: the same on every member.
    pub logical_in_use: u64,
    /// RocksDB delays or stops writes.
    pub stalled: bool,
    /// Memtables waiting to be flushed; at four, writes stop.
    pub immutable_memtables: u64,
}

/// What a compaction allows to disappear; as long as a view holds it, no more than that does.
#[derive(Debug, PartialEq, Eq)]
pub struct Floor {
    pub events: Revision,
    /// See [`Head::oldest`].
    pub oldest: Revision,
}

impl Floor {
    pub(in crate::mvcc) fn of(head: &Head) -> Self {
        Self {
            events: head.events_floor,
            oldest: head.oldest(),
        }
    }
}

/// One batch, as readers see it.
#[derive(Clone)]
pub struct Published {
    /// The engine's sequence number right after the batch: by it a snapshot finds its companion.
    pub sequence: u64,
    pub head: Head,
    /// None until the live keys were read ([`KeyCensus`](crate::mvcc::KeyCensus)).
    pub index: Option<CountIndex>,
    pub floor: Arc<Floor>,
    pub alarms: Alarms,
    pub downgrade: DowngradeTarget,
    pub archived: Option<Archived>,
    pub members: Arc<Members>,
    pub rights: Arc<Rights>,
    pub tokens: TokenRounds,
}

/// The state, shared by all threads.
///
/// Invariant: a thread that writes to the engine holds `writing` until the batch is published. So the published batch
/// of every snapshot is found after microseconds at most.
pub struct Store {
    pub(in crate::mvcc) engine: Engine,
    meters: Arc<StoreMeters>,
    published: ArcSwap<Published>,
    pages: NextPages,
    pub(super) compaction_hashes: CompactionHashes,
    writing: Mutex<()>,
    /// The floors of all published batches that a view may still hold.
    pub(super) floors: Mutex<Vec<Weak<Floor>>>,
    pub(super) cleaned: Mutex<Cleaned>,
    lease_feed: LeaseFeed,
    marks: Mutex<Marks>,
    /// See [`Store::in_hand`].
    in_hand: AtomicU64,
    hash_seed: u64,
    rights_changed: watch::Sender<()>,
    /// The last field: fields are dropped in order, and so the engine is closed when this goes.
    _in_use: watch::Receiver<()>,
}

impl Store {
    /// `published` is what the engine holds.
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
            compaction_hashes: CompactionHashes::default(),
            published: ArcSwap::from_pointee(published),
            writing: Mutex::new(()),
            floors,
            cleaned: Mutex::new(cleaned),
            lease_feed: LeaseFeed::default(),
            marks: Mutex::new(marks),
            in_hand: AtomicU64::new(0),
            hash_seed: options.hash_seed,
            rights_changed: options.rights_changed.clone(),
            _in_use: options.in_use.subscribe(),
        }
    }

    /// Tells what became of leases.
    pub fn lease_feed(&self) -> &LeaseFeed {
        &self.lease_feed
    }

    /// A consistent look at one published batch. It keeps disk space alive: hold it for a request,
    /// not longer.
    pub fn view(&self) -> Result<ReadView<'_>, Error> {
        loop {
            let view = self.engine.view();
            let published = self.published.load();
            if published.sequence == view.sequence() {
                let published = arc_swap::Guard::into_inner(published);
                let hashes = &self.compaction_hashes;
                return Ok(ReadView::new(view, published, &self.pages, hashes));
            }
            // A batch was written and is about to be published: that takes microseconds, and
            // nothing in between can fail.
            crate::env::threads::yield_now();
        }
    }

    /// The newest state, for the only one who uses the store. It keeps nothing alive: what is merged meanwhile need not be
    /// merged again once the view is gone.
    pub fn newest(&self) -> ReadView<'_> {
        let published = self.published.load_full();
        let hashes = &self.compaction_hashes;
        ReadView::new(self.engine.latest(), published, &self.pages, hashes)
    }

    /// The first damaged row or file that a read has met, if any.
    pub fn damage(&self) -> Option<&str> {
        self.engine.damage()
    }

    /// Records an error as damage if rows contradict each other. A failed read is none: the next start may read the
    /// row.
    pub(in crate::mvcc) fn record_damage(&self, error: &Error) {
        if let Error::Corrupt { .. } = error {
            self.engine.record_damage(error.to_string());
        }
    }

    pub(in crate::mvcc) fn hash_seed(&self) -> u64 {
        self.hash_seed
    }

    /// Whether counts come from the index. After a start they walk their range until the keys were read.
    pub fn is_counted(&self) -> bool {
        self.published.load().index.is_some()
    }

    pub fn meters(&self) -> &Arc<StoreMeters> {
        &self.meters
    }

    /// Live keys.
    pub fn keys(&self) -> u64 {
        self.published.load().head.digest.keys
    }

    pub fn revision(&self) -> Revision {
        self.published.load().head.revision
    }

    /// The last revision that was compacted; -1 before the first compaction.
    pub fn compact_revision(&self) -> Revision {
        self.published.load().head.compacted
    }

    /// The first revision of which people can still be told: see [`Head::oldest`].
    pub fn oldest_revision(&self) -> Revision {
        self.published.load().head.oldest()
    }

    /// What is kept behind the compacted revision, if the cluster wants that.
    pub fn past(&self) -> Option<KeptPast> {
        self.published.load().head.past
    }

    /// Bytes that count towards the quota: the same on every member.
    pub fn bytes_in_use(&self) -> u64 {
        self.published.load().head.bytes_in_use()
    }

    /// Bytes of the range delete that is being applied, if one is: it may take seconds, and nothing else is applied
    /// meanwhile.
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

    /// The last log entry whose effects can be read here.
    pub fn applied(&self) -> Option<Position> {
        self.published.load().head.applied
    }

    /// What is replicated of members beside Raft's membership.
    pub fn members(&self) -> Arc<Members> {
        Arc::clone(&self.published.load().members)
    }

    pub fn alarms(&self) -> Alarms {
        self.published.load().alarms.clone()
    }

    /// Who may do what, as far as this member has applied the log.
    pub fn rights(&self) -> Arc<Rights> {
        Arc::clone(&self.published.load().rights)
    }

    /// Whether authentication is on: asked with every request.
    pub fn is_guarded(&self) -> bool {
        self.published.load().rights.is_enabled()
    }

    /// Hears of every change of users, roles or the feature level, also by a snapshot.
    pub fn rights_changes(&self) -> watch::Receiver<()> {
        self.rights_changed.subscribe()
    }

    /// What can be read here has other users or roles than before, or another level.
    pub fn announce_rights(&self) {
        self.rights_changed.send_replace(());
    }

    pub fn token_rounds(&self) -> TokenRounds {
        self.published.load().tokens
    }

    /// Whom a token names, if it is one and not over.
    pub fn token(&self, id: &TokenId) -> Result<Option<Token>, Error> {
        let round = self.token_rounds().round;
        let token = tokens::token(&self.engine.latest(), id)?;
        Ok(token.filter(|token| !token.is_over(round)))
    }

    /// The tokens behind `after`, or from the first on, those that are over too: so many, or fewer at the end.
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

    pub fn head(&self) -> Head {
        self.published.load().head.clone()
    }

    pub(in crate::mvcc) fn published(&self) -> Arc<Published> {
        self.published.load_full()
    }

    /// Makes everything applied durable. Blocks for tens of milliseconds; other threads go on.
    pub fn flush(&self) -> Result<(), Error> {
        Ok(self.engine.flush()?)
    }

    /// Puts in order what was written to a store that does not serve yet. Call it once, after the last flush: it writes
    /// everything anew.
    pub fn merge(&self) -> Result<(), Error> {
        Ok(self.engine.merge()?)
    }

    /// Flushes for the last time and then gives up the compactions under way, which may be minutes of work, so that
    /// the threads that wait for one let go of the store soon. Later writes are lost when the store closes.
    pub fn finish(&self) -> Result<(), Error> {
        let flushed = self.flush();
        self.engine.cancel_background_work();
        flushed
    }

    /// The last log entry that a crash cannot take back.
    pub fn durable_applied(&self) -> Result<Option<Position>, Error> {
        Ok(self.durable_head()?.applied)
    }

    pub(super) fn durable_head(&self) -> Result<Head, Error> {
        match self.engine.get_durable(Family::Meta, keys::HEAD)? {
            Some(row) => Head::decode(&row),
            None => Ok(Head::default()),
        }
    }

    /// Writes a copy of the state into `dir`, which must not exist. Not on the thread that applies:
    /// it flushes. What it holds is read from inside it, by [`Store::read_checkpoint`].
    pub fn checkpoint(&self, dir: &Path) -> Result<(), Error> {
        Ok(self.engine.checkpoint(dir)?)
    }

    /// Refuses a directory of a newer format, and writes nothing.
    pub fn check_format(dir: &Path) -> Result<(), Error> {
        Ok(Engine::check_format(dir)?)
    }

    /// Takes users, roles and tokens out of a directory that nobody has open: for
    /// [`crate::canary::Canary::SnapshotWithoutRights`] alone.
    pub fn remove_rights(dir: &Path, options: &StoreOptions) -> Result<(), Error> {
        let engine = Engine::open(dir, &options.engine)?;
        let mut batch = engine.batch();
        rows::each(&engine.latest(), &mut |key, _| {
            batch.delete(Family::Meta, key);
        })?;
        engine.write(batch)?;
        Ok(engine.flush()?)
    }

    /// Reads from inside a checkpoint which state it holds.
    pub fn read_checkpoint(dir: &Path) -> Result<CheckpointInfo, Error> {
        let engine = Engine::open_read_only(dir, &EngineOptions::small())?;
        let view = engine.latest();
        let head = read_head(&view)?;
        Ok(CheckpointInfo {
            applied: head.applied,
            head,
            membership: read_membership(&view)?,
        })
    }

    /// A hash of the logical state and the position that it is of: equal on all members that
    /// applied the same log, whatever their engines did in between.
    pub fn state_hash(&self) -> Result<(Option<Position>, [u8; 16]), Error> {
        let view = self.view()?;
        Ok((view.applied(), state_hash(&view)?))
    }

    /// What the state was at places of the log that other members may have marked too, oldest
    /// first.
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

    /// The same state, counted.
    pub(in crate::mvcc) fn publish_index(&self, index: CountIndex) {
        let writing = self.writing.lock();
        let published = Published {
            index: Some(index),
            ..Published::clone(&self.published())
        };
        self.published.store(Arc::new(published));
        drop(writing);
    }

    /// Writes to the engine and publishes what it then holds, as one step. Readers wait between the
    /// two, so whatever takes long or may fail comes before this; `publish` only names the result.
    pub(in crate::mvcc) fn write_and_publish(
        &self,
        batch: crate::storage::Batch<'_>,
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
