//! Collects the changes of some log entries, to be written as one batch.
//!
//! Reads see the changes collected so far. Each command that changes something gets the next revision, and its
//! changes are numbered from 0 within it. Only the last command can be rolled back.

mod auth;
mod compaction;
mod held_ranges;
mod leases;
mod lineage;
mod quotas;
mod replay;
mod waiters;

use super::changes::{Changes, Committed};
use super::overlay::{Live, Overlay, PendingEvent, Superseded};
use super::writer::Writer;
use crate::mvcc::cluster::alarms;
use crate::mvcc::count::at_revision::CountedSource;
use crate::mvcc::hash::digest::{Digest, MARK_EVERY, PendingMark};
use crate::mvcc::leases::pending::PendingLeases;
use crate::mvcc::prefix_quota::quota::Charge;
use crate::mvcc::read::held_range::{CountedBytes, HeldState};
use crate::mvcc::read::history::CHAINED_BYTES_MAX;
use crate::mvcc::read::range::{check_revision_in_txn, pair_bytes, range_within};
use crate::mvcc::read::state_cursor::{self, At, Found, Source, StateCursor};
use crate::mvcc::store::large_values::SMALL_VALUE_BYTES_MAX;
use crate::mvcc::store::quota::{ROW_BYTES, VERSION_BYTES};
use crate::mvcc::store::row::{Change, Event, Meta, Stored, Totals};
use crate::mvcc::{
    Alarm, Alarms, Archived, DowngradeTarget, Error, FeatureLevel, Head, MemberAttributes, Members,
    Refusal, RequestError, StoreMeters, feature_level, old_rules,
};
use crate::storage::{Family, Scan, View, keys};
use bytes::Bytes;
use quorate_base::canary::{Canary, in_hash_order, planted};
use quorate_base::memory::Allowance;
use quorate_base::telemetry::metrics::Counter;
use quorate_base::types::{
    KeyRange, KeyValue, LeaseId, NodeId, Position, RangeEnd, RangeQuery, RangeResult, Revision,
};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The size limit for one command's range deletes. All members must reject the same commands, so changing the limit
/// needs a feature level. The error in `api/messages/status.rs` quotes the limit.
const DELETE_BYTES_MAX: u64 = 2 << 30;
/// Overhead counted per key, for its revisions, its rows and the memory used to apply it.
const KEY_BYTES: u64 = 128;
/// Measured memory use of a deleted key: the number of copies of its bytes (in the change, the event, the rows and
/// the engine), and a fixed overhead.
const DELETED_KEY_COPIES: u64 = 7;
const DELETED_KEY_BYTES: u64 = 448;

/// The key under which the feature level is hashed into the digest. No row has this key, because the level is stored in
/// the head.
const LEVEL: &[u8] = b"level";

/// A version about to be superseded.
struct OldVersion {
    meta: Meta,
    value_bytes: u64,
    is_large: bool,
    /// The version's value, if it was already in memory or had to be read.
    value: Option<Bytes>,
    /// Whether this batch wrote the version.
    pending: bool,
}

impl OldVersion {
    fn pending(live: &Live) -> Self {
        Self {
            meta: live.meta,
            value_bytes: len(&live.value),
            is_large: live.is_large,
            value: Some(live.value.clone()),
            pending: true,
        }
    }
}

/// The changes of one batch. If this is dropped after part of the batch was staged (written to the engine early), the
/// state must be reopened to undo that part.
pub struct WriteTxn<'w> {
    writer: &'w mut Writer,
    changes: Changes,
    /// Number of changes in the current command.
    sub: u32,
    /// Sizes of the current command and of the whole batch.
    command_bytes: u64,
    batch_bytes: u64,
    /// The memory for deleted keys and old values. The rest of the batch is bounded by the size of its log entries, but
    /// this part is not.
    loaded_bytes: u64,
    /// An import can't be undone from its events, so it must not be staged.
    has_imported: bool,
    saved: Option<Savepoint>,
    /// Number of operations in the current command, for metrics.
    operations: Cell<u32>,
    /// The number of the user who sent the command, or 0.
    author: u32,
    /// What the current command costs, by the index of each quota.
    charges: Vec<(usize, Charge)>,
    /// The state of the current command's last held range, until the next change.
    held_state: Option<Arc<HeldState>>,
    /// What held ranges are charged for the unwritten part of the batch.
    held_batch: Option<Arc<CountedBytes>>,
}

struct Savepoint {
    head: Head,
    command_bytes: u64,
    batch_bytes: u64,
    staged: usize,
}

/// The keys that one step of a range delete removes, and the first key of the next step.
type DeleteStep = (Vec<(Bytes, OldVersion)>, Option<Bytes>);

fn len(bytes: &[u8]) -> u64 {
    bytes.len() as u64
}

impl<'w> WriteTxn<'w> {
    pub(super) fn new(writer: &'w mut Writer) -> Self {
        let changes = Changes {
            head: writer.latest.head.clone(),
            overlay: Overlay::default(),
            settled: Vec::new(),
            replaced: Vec::new(),
            membership: None,
            leases: PendingLeases::default(),
            alarms: writer.latest.alarms.clone(),
            downgrade: writer.latest.downgrade.clone(),
            archived: writer.latest.archived,
            members: None,
            lineage: None,
            pending_marks: Vec::new(),
            marks: Vec::new(),
            hashed: Digest::default(),
            staged: Vec::new(),
            auth: writer.latest.auth.clone(),
            tokens: writer.latest.tokens,
            meta_rows: BTreeMap::new(),
            quotas: writer.latest.quotas.clone(),
            stores_quotas: false,
        };
        Self {
            writer,
            changes,
            sub: 0,
            command_bytes: 0,
            batch_bytes: 0,
            loaded_bytes: 0,
            has_imported: false,
            saved: None,
            operations: Cell::new(0),
            author: 0,
            charges: Vec::new(),
            held_state: None,
            held_batch: None,
        }
    }
}

/// Methods that begin and end log entries, commands and the batch.
impl WriteTxn<'_> {
    /// Begins the log entry at `position`.
    pub fn begin_entry(&mut self, position: Position) -> Result<(), Error> {
        if let Some(applied) = self.changes.head.applied
            && (position.index <= applied.index || position.term < applied.term)
        {
            return Err(Error::OutOfOrder {
                applied,
                next: position,
            });
        }
        self.mark();
        self.changes.head.applied = Some(position);
        Ok(())
    }

    /// Records the digest as of the previous entry, if that entry's index is a multiple of `MARK_EVERY`.
    fn mark(&mut self) {
        let head = &self.changes.head;
        if let Some(done) = head.applied
            && done.index.is_multiple_of(MARK_EVERY)
            && head.applied != self.writer.latest.head.applied
        {
            self.changes.pending_marks.push(PendingMark {
                head: head.clone(),
                events: self.changes.overlay.events().len(),
            });
        }
    }

    /// The revision as the current command sees it. It increases with the command's first change.
    pub fn revision(&self) -> Revision {
        self.changes.head.revision + Revision::from(self.sub > 0)
    }

    /// The head as it was before the current command.
    pub fn head(&self) -> &Head {
        &self.changes.head
    }

    /// The revision assigned to the current command's changes.
    fn main(&self) -> Revision {
        self.changes.head.revision + 1
    }

    /// Ends the current command. Its changes can no longer be rolled back.
    pub fn finish_command(&mut self) {
        if self.operations.replace(0) > 1 {
            self.writer.store.meters().txns.increment();
        }
        self.post_charges();
        self.changes.head.revision = self.revision();
        self.sub = 0;
        self.command_bytes = 0;
        self.saved = None;
        self.held_state = None;
        self.changes.overlay.release_savepoint();
    }

    /// Call before the first change of a command that may have to be rolled back.
    pub fn set_savepoint(&mut self) {
        self.saved = Some(Savepoint {
            head: self.changes.head.clone(),
            command_bytes: self.command_bytes,
            batch_bytes: self.batch_bytes,
            staged: self.changes.staged.len(),
        });
        self.changes.overlay.set_savepoint();
    }

    /// Undoes the current command's changes.
    pub fn roll_back(&mut self) -> Result<(), Error> {
        let Some(saved) = self.saved.take() else {
            return Ok(());
        };
        self.changes.overlay.roll_back();
        self.charges.clear();
        if self.changes.staged.len() > saved.staged {
            self.changes.overlay = Overlay::default();
            self.changes
                .staged
                .retain(|it| it.first.0 <= saved.head.revision);
            let undone = self.writer.undo_after(saved.head.revision)?;
            self.changes.hashed.remove_changes(&undone);
        }
        self.changes.head = saved.head;
        (self.command_bytes, self.batch_bytes, self.sub) =
            (saved.command_bytes, saved.batch_bytes, 0);
        Ok(())
    }

    /// Counts a stored value that the batch writes again.
    pub fn count_loaded(&mut self, value: &[u8]) {
        self.loaded_bytes += 2 * len(value);
    }

    /// The limit for `loaded_bytes`.
    fn step_bytes(&self) -> u64 {
        match old_rules::writes_in_one_step(self.writer.latest.head.level) || self.has_imported {
            true => u64::MAX,
            false => self.writer.step_bytes,
        }
    }

    /// Makes every `OldVersion` stale.
    fn stage_if_full(&mut self) -> Result<(), Error> {
        if self.loaded_bytes <= self.step_bytes() || self.changes.overlay.is_empty() {
            return Ok(());
        }
        self.held_batch = None;
        let store = &self.writer.store;
        store.set_in_hand(store.in_hand() + std::mem::take(&mut self.loaded_bytes));
        self.writer
            .write_step(&mut self.changes, std::mem::take(&mut self.batch_bytes))
    }

    /// Approximate size of the batch so far.
    pub fn batch_bytes(&self) -> u64 {
        self.batch_bytes
    }

    /// Whether the next entry should begin a new batch, however small this one is.
    pub fn should_end(&self) -> bool {
        let (now, written) = (&self.changes.head, &self.writer.latest.head);
        // After a compaction, later commands must copy more old values into `history`. Until the compaction is written,
        // the small ones can't be copied ahead (see `carries`), and would pile up in this batch.
        now.compacted != written.compacted
            // These would keep the next entry from being staged.
            || now.level != written.level
            || self.has_imported
            // Watchers must read a staged batch from the store, so small entries should stay out of one.
            || self.writer.is_staging
            || self.loaded_bytes > self.writer.step_bytes / 2
    }

    /// Writes and publishes the batch.
    pub fn commit(mut self) -> Result<Committed, Error> {
        self.post_charges();
        // Opening the store brings the stored quotas up to date from the later events. After an import or a compaction,
        // some of those events can be missing, so store the quotas now.
        self.changes.stores_quotas |=
            self.has_imported || self.changes.head.compacted != self.writer.latest.head.compacted;
        self.writer.commit(self.changes, self.batch_bytes)
    }

    pub fn discard(self) -> Result<(), Error> {
        let index = self.writer.store.published().index.clone();
        self.writer.discard_steps(index)
    }

    /// Adds a change that doesn't involve a user key to the digest. `row` must be identical on all members.
    pub fn add_to_digest(&mut self, key: &[u8], row: &[u8]) {
        self.changes.head.digest.change(key, row);
    }

    /// Counts an operation of the current command in the metrics.
    fn count(&self, counter: impl FnOnce(&StoreMeters) -> &Counter) {
        self.operations.set(self.operations.get() + 1);
        counter(self.writer.store.meters()).increment();
    }
}

/// Reads, which see the changes collected so far.
impl WriteTxn<'_> {
    pub fn check_revision_in_txn(&self, revision: Revision) -> Result<(), Refusal> {
        check_revision_in_txn(&self.changes.head, revision)
    }

    /// The caller must have checked the query's revision before the command's first change.
    pub fn range(
        &self,
        query: &RangeQuery,
        allowance: &mut Allowance<'_>,
    ) -> Result<RangeResult, Error> {
        self.count(|meters| &meters.ranges);
        let mut view = self.view();
        if allowance.refuses_long_scans() && query.range.end != RangeEnd::Single {
            view = view.with_tombstone_limit();
            // Lists and counts also walk the batch's changes, including the keys that it has deleted.
            let mut changed = self.changes.overlay.range(&query.range);
            if !changed.all(|_| allowance.take_scan(1)) {
                return Ok(RangeResult::default());
            }
        }
        match range_within(&self.counted_source(&view), query, allowance) {
            // Skipping many deleted keys is a long scan too.
            Err(error) if error.would_block() && !allowance.take_long_scan() => {
                Ok(RangeResult::default())
            }
            found => found,
        }
    }

    pub fn get(&self, key: &Bytes) -> Result<Option<KeyValue>, Error> {
        let found = self.read(|state| state.source.get(key))?;
        Ok(found.map(|(meta, value)| meta.key_value(key.clone(), value)))
    }

    /// Metadata of the live version of `key`. Usually served from the cache.
    pub fn meta(&self, key: &Bytes) -> Result<Option<Meta>, Error> {
        let overlay = &self.changes.overlay;
        if overlay.get(key).is_none()
            && let Some(known) = self.writer.cache.get(key)
        {
            return Ok(Some(known.meta()));
        }
        self.read(|state| state.source.get_meta(key))
    }

    /// Visits the live keys of a range at the latest revision, until `visit` returns false.
    pub fn visit(
        &self,
        range: &KeyRange,
        with_values: bool,
        mut visit: impl FnMut(&Meta, &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.read(|state| state_cursor::visit(state.source, range, with_values, &mut visit))
    }

    fn read<T>(
        &self,
        read: impl FnOnce(&CountedSource<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        read(&self.counted_source(&self.view()))
    }

    fn counted_source<'s>(&'s self, view: &'s View<'s>) -> CountedSource<'s> {
        CountedSource {
            source: self.source(view),
            index: self.writer.latest.index.as_ref(),
            pages: None,
            ages: (!self.writer.is_staging)
                .then(|| self.writer.store.ages.at(&self.writer.latest.head)),
            revision: self.revision(),
        }
    }

    /// The engine's state with the batch's changes on top.
    fn source<'s>(&'s self, view: &'s View<'s>) -> Source<'s> {
        Source {
            view,
            overlay: Some(&self.changes.overlay),
            filter: Some(&self.writer.filter),
        }
    }

    fn view(&self) -> View<'_> {
        self.writer.store.engine.latest()
    }
}

/// Methods that put and delete keys.
impl WriteTxn<'_> {
    /// Puts a value. Returns the previous pair if `wanted` is set.
    pub fn put(
        &mut self,
        key: Bytes,
        value: Bytes,
        lease: LeaseId,
        wanted: bool,
    ) -> Result<Option<KeyValue>, Error> {
        self.count(|meters| &meters.puts);
        let put_bytes = len(&key) + len(&value);
        self.writer.store.meters().put_bytes.add(put_bytes);
        let old = self.old(&key, wanted)?;
        let main = self.main();
        let (create, version) = old
            .as_ref()
            .map_or((main, 1), |old| (old.meta.create, old.meta.version + 1));
        let meta = Meta {
            create,
            modified: main,
            sub: self.sub,
            version,
            lease,
        };
        let previous = match (&old, wanted) {
            (Some(old), true) => old
                .value
                .clone()
                .map(|it| old.meta.key_value(key.clone(), it)),
            (Some(_) | None, _) => None,
        };
        self.change(key, old, Some(self.live(meta, value)));
        self.stage_if_full()?;
        Ok(previous)
    }

    /// Deletes every key in `range` and returns their number. If `prev_kv` is set, also returns the deleted
    /// pairs, which are incomplete if `reply` is missing or reports a shortfall.
    pub fn delete_range(
        &mut self,
        range: &KeyRange,
        prev_kv: bool,
        reply: Option<&mut Allowance<'_>>,
    ) -> Result<(i64, Vec<KeyValue>), RequestError> {
        self.delete_parts(std::slice::from_ref(range), prev_kv, reply)
    }

    /// Like [`Self::delete_range`], for a range that has no keys outside `parts`. The parts must be in order, and must not
    /// overlap.
    pub fn delete_parts(
        &mut self,
        parts: &[KeyRange],
        prev_kv: bool,
        reply: Option<&mut Allowance<'_>>,
    ) -> Result<(i64, Vec<KeyValue>), RequestError> {
        let mut reply = reply.filter(|_| prev_kv);
        self.count(|meters| &meters.deletes);
        let (mut from, mut deleted, mut previous) = (Bytes::new(), 0, Vec::new());
        loop {
            let (mut keys, next) = match parts {
                [range] if range.end == RangeEnd::Single => {
                    let old = self.old(&range.start, reply.is_some())?;
                    if let Some((old, reply)) = old.as_ref().zip(reply.as_deref_mut()) {
                        reply.take(previous_bytes(&range.start, old.value_bytes));
                    }
                    (
                        Vec::from_iter(old.map(|old| (range.start.clone(), old))),
                        None,
                    )
                }
                _ => {
                    self.keys_to_delete(parts, &from, prev_kv, reply.as_deref_mut(), deleted == 0)?
                }
            };
            // Planted bug: delete in hash map order.
            if planted(Canary::NonDeterministicApply) {
                keys = in_hash_order(keys);
            }
            let wanted = reply.as_ref().is_some_and(|it| it.shortfall().is_none());
            self.changes.overlay.reserve(keys.len());
            for (key, old) in keys {
                if wanted && let Some(value) = &old.value {
                    previous.push(old.meta.key_value(key.clone(), value.clone()));
                }
                self.change(key, Some(old), None);
                deleted += 1;
            }
            self.stage_if_full()?;
            match next {
                Some(next) => from = next,
                None => return Ok((deleted, previous)),
            }
        }
    }

    /// Collects the keys for one step of a range delete. The first step also measures the rest of the range, and fails if
    /// it exceeds the limit for one command.
    fn keys_to_delete(
        &self,
        parts: &[KeyRange],
        from: &Bytes,
        prev_kv: bool,
        mut reply: Option<&mut Allowance<'_>>,
        is_first: bool,
    ) -> Result<DeleteStep, RequestError> {
        let bytes_max = old_rules::delete_bytes_max(self.level()).unwrap_or(DELETE_BYTES_MAX);
        let mut bytes = 0;
        let (mut keys_to_delete, mut next) = (Vec::new(), None);
        let in_hand = self.writer.store.in_hand();
        let view = self.view();
        let source = self.source(&view);
        'parts: for part in parts {
            let rest = KeyRange {
                start: from.max(&part.start).clone(),
                end: part.end.clone(),
            };
            let mut cursor = StateCursor::new(source, &rest, At::Latest, Scan::List)?;
            while let Some(found) = cursor.next_live()? {
                if next.is_none() && bytes > self.step_bytes() {
                    next = Some(Bytes::copy_from_slice(found.key));
                    if !is_first {
                        break 'parts;
                    }
                }
                let wanted = match reply.as_deref_mut() {
                    Some(reply) if next.is_none() && !reply.has_given_up() => {
                        let value_bytes = source.value_bytes(&found)? as u64;
                        reply.take(previous_bytes(found.key, value_bytes))
                    }
                    Some(_) | None => false,
                };
                let old = match self
                    .changes
                    .overlay
                    .get(found.key)
                    .and_then(|it| it.now.as_ref())
                {
                    Some(live) => OldVersion::pending(live),
                    None => self.stored(&source, &found, wanted, bytes)?,
                };
                // The size must not depend on `wanted`. That flag differs between members, and all of them must reach the
                // same decision.
                bytes += self.deletion_bytes(found.key, &old);
                if prev_kv && !old_rules::measures_deletes_by_size(self.level()) {
                    bytes += old.value_bytes;
                }
                if is_first && self.command_bytes + bytes > bytes_max {
                    return Err(Refusal::TooLarge.into());
                }
                if is_first {
                    self.writer.store.set_in_hand(in_hand + bytes);
                }
                if next.is_none() {
                    keys_to_delete.push((Bytes::copy_from_slice(found.key), old));
                }
            }
        }
        Ok((keys_to_delete, next))
    }

    /// How much deleting a version counts towards the command's limit. The same on every member.
    fn deletion_bytes(&self, key: &[u8], old: &OldVersion) -> u64 {
        if old_rules::measures_deletes_by_size(self.level()) {
            return 3 * len(key) + old.value_bytes + KEY_BYTES;
        }
        // If the delete copies the value into a `history` row, the value's size counts twice. Changing this formula
        // needs a feature level.
        deletion_memory(key)
            + if self.moves(old) {
                2 * old.value_bytes
            } else {
                0
            }
    }

    /// Whether superseding a version copies its value into the history.
    fn moves(&self, old: &OldVersion) -> bool {
        !old.is_large && old.meta.modified <= self.changes.head.compacted
    }

    /// Whether this batch itself copies a version's value into `history`, instead of having it
    /// [copied ahead](super::copy_ahead). `other_bytes` is how much the batch will have grown by then.
    fn carries(&self, old: &OldVersion, other_bytes: u64) -> bool {
        let fits = self.batch_bytes + other_bytes + old.value_bytes < self.writer.copy_bytes;
        // A row that is copied ahead can remain after a crash loses this batch. That is safe only if the change that
        // later supersedes the version is sure to overwrite the row. Use the compacted revision from before this batch,
        // because the crash would also lose a compaction in this batch.
        let always_gets_row = old.meta.modified <= self.writer.latest.head.compacted
            || old.value_bytes > CHAINED_BYTES_MAX;
        self.moves(old) && (fits || !always_gets_row)
    }

    /// The live version of `key`. Its value is read only if it is `wanted`, or if superseding it would make this batch
    /// copy the value into `history`.
    fn old(&self, key: &Bytes, wanted: bool) -> Result<Option<OldVersion>, Error> {
        if let Some(touched) = self.changes.overlay.get(key) {
            return Ok(touched.now.as_ref().map(OldVersion::pending));
        }
        // Check the filter first: it is much cheaper than the cache, or than a read after a cache miss.
        if !self.writer.filter.may_contain(key) {
            return Ok(None);
        }
        if let Some(known) = self.writer.cache.get(key) {
            let old = OldVersion {
                meta: known.meta(),
                value_bytes: known.value_bytes.into(),
                is_large: known.is_large,
                value: None,
                pending: false,
            };
            if !wanted && !self.carries(&old, 0) {
                return Ok(Some(old));
            }
        }
        let view = self.view();
        let Some(row) = view.get(Family::Current, key)? else {
            return Ok(None);
        };
        self.stored(
            &self.source(&view),
            &Found::in_current(key, &row)?,
            wanted,
            0,
        )
        .map(Some)
    }

    /// A live version from the engine. See [`Self::old`] and [`Self::carries`].
    fn stored(
        &self,
        source: &Source<'_>,
        found: &Found<'_>,
        wanted: bool,
        other_bytes: u64,
    ) -> Result<OldVersion, Error> {
        let mut old = OldVersion {
            meta: found.meta,
            value_bytes: source.value_bytes(found)? as u64,
            is_large: found.is_large(),
            value: None,
            pending: false,
        };
        if wanted || self.carries(&old, other_bytes) {
            old.value = Some(source.copy_value(found)?);
        }
        Ok(old)
    }

    fn live(&self, meta: Meta, value: Bytes) -> Live {
        let is_large = len(&value) > SMALL_VALUE_BYTES_MAX
            && !old_rules::stores_large_values_twice(self.level());
        Live {
            meta,
            value,
            is_large,
        }
    }

    /// Updates the live size, the digest and the lease attachments for a change from `old` to `now`.
    fn count_live(&mut self, key: &Bytes, old: Option<&OldVersion>, now: Option<&Live>) {
        let head = &mut self.changes.head;
        if let Some(old) = old {
            let bytes = len(key) + old.value_bytes + ROW_BYTES;
            head.live_bytes = head.live_bytes.saturating_sub(bytes);
            head.large_bytes = head
                .large_bytes
                .saturating_sub(u64::from(old.is_large) * old.value_bytes);
            head.digest.end(key, &old.meta, old.value_bytes);
        }
        if let Some(now) = now {
            let value_bytes = len(&now.value);
            head.live_bytes += len(key) + value_bytes + ROW_BYTES;
            head.large_bytes += u64::from(now.is_large) * value_bytes;
            head.digest.begin(key, &now.meta, value_bytes);
            if now.meta.lease != 0 {
                self.changes.leases.attach(now.meta.lease, key);
            }
        }
    }

    /// Ends a version, and decides where its value is read from afterwards.
    fn supersede(&mut self, old: OldVersion) -> Superseded {
        let stored = if !self.moves(&old) {
            Stored::InEvent
        } else if old.pending || self.carries(&old, 0) {
            Stored::Inline(old.value.clone())
        } else {
            Stored::Inline(None)
        };
        if let Stored::Inline(Some(value)) = &stored {
            self.count_loaded(value);
        }
        self.batch_bytes += 2 * old.value.as_ref().map_or(0, |value| len(value));
        Superseded {
            meta: old.meta,
            ended: self.main(),
            stored,
            value_bytes: old.value_bytes,
            is_large: old.is_large,
            value: old.value.filter(|_| old.pending),
        }
    }

    /// Records one change of the command.
    fn change(&mut self, key: Bytes, old: Option<OldVersion>, now: Option<Live>) {
        self.held_state = None;
        let main = self.main();
        let change = now
            .as_ref()
            .map_or(Change::Delete, |it| Change::of(&it.meta, it.value.clone()));
        let value_bytes = now.as_ref().map_or(0, |live| len(&live.value));
        let bytes = 3 * len(&key) + 2 * value_bytes + KEY_BYTES;
        self.command_bytes += match (&change, &old) {
            (Change::Delete, Some(old)) => self.deletion_bytes(&key, old),
            _ => bytes,
        };
        self.batch_bytes += bytes;
        if now.is_none() {
            self.loaded_bytes += deletion_memory(&key);
        }
        let ended_before = self.changes.head.ended.filter(|_| self.sub == 0);
        if let Some((ended, old)) = self.changes.head.ended.as_mut().zip(old.as_ref()) {
            // A deletion leaves a record of its own.
            let rows = if now.is_some() { 1 } else { 2 };
            ended.total += rows * (len(&key) + VERSION_BYTES) + old.value_bytes;
        }
        self.count_live(&key, old.as_ref(), now.as_ref());
        self.charge(&key, || {
            let before = old.as_ref().map(|it| it.value_bytes);
            Charge::of(&key, before, now.as_ref().map(|_| value_bytes))
        });
        let was = old.as_ref().map(|old| old.meta.lease);
        let previous = old.as_ref().map_or(0, |old| old.meta.modified);
        // A version that is superseded within its own revision can never be read.
        let staged = old
            .iter()
            .filter(|it| it.is_large && it.meta.modified == main);
        self.changes.replaced.extend(staged.map(|it| it.meta));
        let ended = old
            .filter(|old| old.meta.modified < main)
            .map(|old| self.supersede(old));
        let event = Event {
            key,
            change,
            previous,
            author: self.author,
        };
        self.changes.head.event_bytes += event.counted_bytes();
        let pending = PendingEvent {
            main,
            sub: self.sub,
            event,
            totals: Totals {
                events: self.changes.head.event_bytes,
                ended: ended_before.map(|it| it.total),
            },
        };
        self.changes.overlay.change(pending, was, ended, now);
        self.sub += 1;
    }
}

/// Cluster state: Raft's membership, member attributes, alarms and the downgrade target.
impl WriteTxn<'_> {
    pub fn set_membership(&mut self, position: Position, bytes: Bytes) {
        self.add_to_digest(keys::MEMBERSHIP, &bytes);
        self.changes.membership = Some((position, bytes));
    }

    /// Records a member's name and client URLs.
    pub fn publish_member(&mut self, member: MemberAttributes) -> Result<(), Refusal> {
        if self.members().is_removed(member.node) {
            return Err(Refusal::MemberRemoved);
        }
        // A member publishes its attributes at every start, and they are usually unchanged.
        if self.members().attributes(member.node) != Some(&member) {
            self.change_members(member.node, |members| members.publish(member));
        }
        Ok(())
    }

    /// Permanently binds a member ID to its data directory.
    pub fn claim_member(&mut self, node: NodeId, incarnation: u64) -> Result<(), Refusal> {
        if self.members().is_removed(node) {
            return Err(Refusal::MemberRemoved);
        }
        match self.members().claim(node) {
            Some(bound) if bound == incarnation => Ok(()),
            Some(_) => Err(Refusal::MemberKnownElsewhere),
            None => {
                self.change_members(node, |members| members.bind(node, incarnation));
                Ok(())
            }
        }
    }

    /// Records why a member is about to be removed. The reason can't change afterward.
    pub fn mark_lapsed(&mut self, node: NodeId, has_lapsed: bool) -> Result<(), Refusal> {
        if self.members().is_removed(node) {
            return Err(Refusal::MemberRemoved);
        }
        if self.members().has_lapsed(node) != has_lapsed {
            self.change_members(node, |members| members.mark_lapsed(node, has_lapsed));
        }
        Ok(())
    }

    /// Deletes a member's attributes and claim, and permanently records its removal.
    pub fn remove_member(&mut self, node: NodeId) {
        if !self.members().is_removed(node) {
            self.change_members(node, |members| members.remove(node));
        }
    }

    fn members(&self) -> &Members {
        let changed = self.changes.members.as_ref();
        changed.unwrap_or(&self.writer.latest.members)
    }

    fn change_members(&mut self, node: NodeId, change: impl FnOnce(&mut Members)) {
        let before = &self.writer.latest.members;
        let members = self
            .changes
            .members
            .get_or_insert_with(|| (**before).clone());
        change(members);
        let mut rows = Vec::new();
        members.each(|key, row| {
            if key.ends_with(&node.to_be_bytes()) {
                rows.push((key.to_vec(), row.to_vec()));
            }
        });
        for (key, row) in rows {
            self.add_to_digest(&key, &row);
        }
    }

    /// The active alarms, including changes made earlier in this batch.
    pub fn alarms(&self) -> &Alarms {
        &self.changes.alarms
    }

    /// Raises or clears an alarm, and returns that alarm. Returns `None` when clearing an alarm that wasn't active.
    pub fn set_alarm(&mut self, alarm: Alarm, on: bool) -> Option<Alarm> {
        let was_on = self.changes.alarms.contains(alarm);
        if was_on != on {
            self.changes.alarms.set(alarm, on);
            self.add_to_digest(&alarms::row_key(alarm), &[u8::from(on)]);
        }
        (was_on || on).then_some(alarm)
    }

    /// The feature level at this log position.
    pub fn level(&self) -> FeatureLevel {
        self.changes.head.level
    }

    /// Raises the feature level to `level`. Does nothing if the current level is already at least that high.
    ///
    /// Fails with `Error::NewerLevel` if this build doesn't know the level. The member must then stop.
    pub fn raise_level(&mut self, level: FeatureLevel) -> Result<(), Error> {
        if level > feature_level::KNOWN {
            return Err(Error::NewerLevel { found: level });
        }
        if level > self.level() {
            if old_rules::estimates_ended_bytes(self.level())
                && !old_rules::estimates_ended_bytes(level)
            {
                self.changes.head.start_counting_ended();
            }
            self.changes.head.level = level;
            self.add_to_digest(LEVEL, &level.to_be_bytes());
        }
        Ok(())
    }

    /// Records the archive's progress, unless the leader of `term` was deposed before this entry. The digest ignores
    /// the progress, so that members can use it to detect all other changes.
    ///
    /// Once the archive is encrypted, unencrypted progress is ignored too, so a leader without a key can neither
    /// continue the timeline nor start another. Only `None`, which ends archiving, turns encryption off.
    pub fn set_archived(&mut self, term: u64, archived: Option<Archived>) {
        let is_allowed = match archived {
            None => true,
            Some(new) if new.is_encrypted => !old_rules::ignores_encrypted_archive(self.level()),
            Some(_) => !self.changes.archived.is_some_and(|old| old.is_encrypted),
        };
        let applied = self.changes.head.applied;
        if is_allowed && applied.is_some_and(|entry| entry.term == term) {
            self.changes.archived = archived;
        }
    }

    pub fn set_downgrade(&mut self, target: DowngradeTarget) {
        if self.changes.downgrade == target {
            return;
        }
        self.add_to_digest(keys::DOWNGRADE, target.as_deref().unwrap_or("").as_bytes());
        self.changes.downgrade = target;
    }
}

/// The memory of a deleted pair in a reply.
fn previous_bytes(key: &[u8], value_bytes: u64) -> usize {
    pair_bytes(key, &[]).saturating_add(usize::try_from(value_bytes).unwrap_or(usize::MAX))
}

/// The memory that it takes to delete one version.
pub(crate) fn deletion_memory(key: &[u8]) -> u64 {
    DELETED_KEY_COPIES * len(key) + DELETED_KEY_BYTES
}
