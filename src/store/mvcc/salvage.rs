//! Decides which rows of a damaged state are known to be up to date.
//!
//! A hole is a key range whose rows may be missing or outdated. There are two ways to close a hole in the `current`
//! column family. First, a key's live version can be rebuilt from its last event, if no later events are lost. Second,
//! the head (the store's metadata row) has a digest of all live versions. If the recovered rows match that digest, they
//! are all up to date.
//!
//! A large batch is written in several steps. Until the last step, its changes are *staged*: on disk, but newer than
//! the head's revision.

use super::auth::rows as auth_rows;
use super::hash::digest::Digest;
use super::leases::rows as lease_rows;
use super::prefix_quota::rows::StoredQuotas;
use super::store::large_values::{LargeValue, SMALL_VALUE_BYTES_MAX};
use super::store::row::{LiveValue, put_current, read_current, read_event};
use super::store::{read_head, read_membership};
use super::{Alarms, Change, Error, Head, Meta, Writer, feature_level};
use crate::auth::{AuthStore, State};
use crate::storage::{Batch, Bounds, Engine, EngineOptions, Family, Holes, Scan, keys};
use bytes::Bytes;
use quorate_base::env::Disk;
use quorate_base::types::{KeyRange, Lease, LeaseId, Position, RangeEnd, Revision};
use std::path::Path;

const BATCH_BYTES: u64 = 1 << 20;
/// If a lease is lost but keys are still attached to it, a stand-in lease with this TTL, in seconds, replaces it. The
/// TTL gives the owner time to reconnect, and still lets an abandoned lock expire.
pub const STAND_IN_TTL: i64 = 3600;

/// Records which data a salvaged state has lost. The state contains no key, user or role in the lost ranges.
#[derive(Clone, Debug, Default)]
pub struct Losses {
    pub keys: Holes,
    /// The holes in the `lease` family. If a key is lost, the row that attaches it to its lease also counts as lost.
    pub(crate) leases: Holes,
    pub(crate) meta: Holes,
    pub stand_in_leases: usize,
    /// The keys that were lost and then written again. Their version numbers restart at 1.
    pub recreated: Holes,
    /// The last revision that is known to be exact. Later changes may have different revisions than clients saw.
    pub exact_until: Option<Revision>,
    /// True if we don't know which log entries the state has applied.
    pub is_position_lost: bool,
}

impl Losses {
    pub fn has_lost_auth(&self) -> bool {
        [keys::USER_PREFIX, keys::ROLE_PREFIX]
            .into_iter()
            .any(|it| self.has_lost_meta(it))
            || self.has_lost_auth_switch()
    }

    /// Whether the authentication on/off setting was lost. If so, the salvaged state enables authentication.
    pub fn has_lost_auth_switch(&self) -> bool {
        self.meta.contains(keys::AUTH)
    }

    pub fn has_lost_leases(&self) -> bool {
        self.leases
            .overlaps(&KeyRange::prefix(vec![keys::LEASE_TAG].into()))
    }

    pub(crate) fn has_lost_meta(&self, prefix: &'static [u8]) -> bool {
        self.meta.overlaps(&KeyRange::prefix(prefix.into()))
    }

    pub(crate) fn has_lost_keys_of(&self, lease: LeaseId) -> bool {
        !self.keys.is_empty()
            && self
                .leases
                .overlaps(&KeyRange::prefix(keys::attached(lease, &[]).into()))
    }

    pub(crate) fn lose_key(&mut self, key: &[u8], lease: LeaseId) {
        self.keys.set_key(key, true);
        if lease != 0 {
            self.leases.set_key(&keys::attached(lease, key), true);
        }
    }
}

/// The readable rows of a damaged state, copied into a separate engine.
pub(crate) struct Remains {
    engine: Engine,
    /// If the original head is lost, this is a replacement in which only `revision` and `applied` are set.
    pub(crate) head: Head,
    losses: Losses,
    /// Whether the engine has every row of the original.
    pub(crate) is_whole: bool,
}

impl Remains {
    /// Copies the readable rows from `dir` to a new engine in `work`. If `dir` is a snapshot, `label` is the log
    /// position from its manifest.
    pub(crate) fn read(
        disk: &dyn Disk,
        dir: &Path,
        label: Option<Position>,
        work: &Path,
    ) -> Result<Option<Self>, Error> {
        let engine = Engine::open(work, &EngineOptions::default())?;
        let Some([keys, events, history, leases, meta]) = engine.salvage(disk, dir)? else {
            return Ok(None);
        };
        let has = |key| {
            engine
                .latest()
                .get(Family::Meta, key)
                .map(|it| it.is_some())
        };
        let is_head_lost = meta.contains(keys::HEAD);
        if !is_head_lost && !has(keys::HEAD)? {
            return Ok(None);
        }
        let may_be_staged = meta.contains(keys::STAGED) || has(keys::STAGED)?;
        let is_rest_whole = [&events, &history, &leases, &meta]
            .iter()
            .all(|it| it.is_empty());
        let head = read_head(&engine.latest())?;
        let mut remains = Self {
            is_whole: is_rest_whole && keys.is_empty(),
            losses: Losses {
                keys,
                leases,
                meta,
                ..Losses::default()
            },
            engine,
            head,
        };
        if is_head_lost {
            // The new head takes its revision from the newest row, and `label` is usable only if that revision is
            // exact. Staged changes would make it too high, and lost events could make it too low.
            remains.replace_head(label.filter(|_| !may_be_staged && events.is_empty()))?;
        } else if !(remains.is_whole && may_be_staged) {
            remains.fill_from_events(&events)?;
            let steps = KeyRange {
                start: keys::event(remains.head.revision + 1, 0).to_vec().into(),
                end: RangeEnd::Unbounded,
            };
            remains.check_digest(may_be_staged && events.overlaps(&steps))?;
            if may_be_staged {
                // Mark all lease attachments as lost, because staged changes may have detached keys from their leases.
                let attachments = KeyRange {
                    start: keys::attached(0, &[]).into(),
                    end: RangeEnd::Unbounded,
                };
                remains.losses.leases.set(&attachments, true);
            }
            remains.is_whole = is_rest_whole && !may_be_staged && remains.losses.keys.is_empty();
        }
        remains.engine.flush()?;
        Ok(Some(remains))
    }

    fn replace_head(&mut self, applied: Option<Position>) -> Result<(), Error> {
        let mut revision = self.head.revision;
        edit(&self.engine, Family::Events, |place, _, _| {
            revision = revision.max(keys::split_event(place).map_or(0, |it| it.0));
            Ok(())
        })?;
        edit(&self.engine, Family::Current, |_, row, _| {
            revision = revision.max(read_current(row)?.0.modified);
            Ok(())
        })?;
        self.head = Head {
            applied,
            revision,
            ..Head::default()
        };
        (self.losses.exact_until, self.losses.is_position_lost) =
            (Some(revision), applied.is_none());
        Ok(())
    }

    fn fill_from_events(&mut self, lost_events: &Holes) -> Result<(), Error> {
        let (view, head, losses) = (self.engine.latest(), &self.head, &mut self.losses);
        // Mark every key with a staged change as lost. The change belongs to an unfinished entry that will be applied
        // again, and it has overwritten the committed version. The second pass tries to restore that version.
        let staged = keys::event(head.revision + 1, 0);
        edit(&self.engine, Family::Events, |place, row, batch| {
            if place >= &staged[..] {
                let key = read_event(row)?.0.key;
                batch.delete(Family::Current, key);
                losses.keys.set_key(key, true);
            }
            Ok(())
        })?;
        let holes = losses.keys.clone();
        edit(&self.engine, Family::Events, |place, row, batch| {
            let (event, _) = read_event(row)?;
            let kept = keys::split_event(place)
                .filter(|it| (head.events_floor..=head.revision).contains(&it.0));
            let Some((modified, sub)) = kept.filter(|_| holes.contains(event.key)) else {
                return Ok(());
            };
            if let Change::Put {
                create,
                version,
                lease,
                value,
            } = event.change
            {
                let (meta, mut row) = (
                    Meta {
                        create,
                        modified,
                        sub,
                        version,
                        lease,
                    },
                    Vec::new(),
                );
                let is_large = value.len() as u64 > SMALL_VALUE_BYTES_MAX
                    && view
                        .get(Family::Meta, &LargeValue::row_key(&meta))?
                        .is_some();
                let large = u32::try_from(value.len()).ok().filter(|_| is_large);
                put_current(
                    &mut row,
                    &meta,
                    large.map_or(LiveValue::Inline(value), LiveValue::Large),
                );
                batch.put(Family::Current, event.key, &row);
            } else {
                batch.delete(Family::Current, event.key);
            }
            let since = KeyRange::from_wire(place.to_vec().into(), staged.to_vec().into());
            losses.keys.set_key(event.key, lost_events.overlaps(&since));
            Ok(())
        })
    }

    /// Compares the recovered keys with the head's digest. If they match, no key counts as lost any more.
    /// `has_lost_steps` means that events of staged changes may be lost, so we don't know which keys those changes
    /// touched.
    fn check_digest(&mut self, has_lost_steps: bool) -> Result<(), Error> {
        let (mut all, mut certain, holes) =
            (Digest::default(), Digest::default(), &mut self.losses.keys);
        let mut all_others = Holes::default();
        all_others.set(&KeyRange::prefix(Bytes::new()), has_lost_steps);
        edit(&self.engine, Family::Current, |key, row, _| {
            let (meta, value) = read_current(row)?;
            all.begin(key, &meta, value.bytes());
            if !holes.contains(key) && meta.modified <= self.head.revision {
                certain.begin(key, &meta, value.bytes());
                all_others.set_key(key, false);
            }
            Ok(())
        })?;
        if has_lost_steps {
            *holes = all_others;
        }
        if all.agrees_on_live_keys(&self.head.digest) {
            *holes = Holes::default();
        } else if certain.agrees_on_live_keys(&self.head.digest) {
            drop_rows(&self.engine, Family::Current, &std::mem::take(holes))?;
        } else if holes.is_empty() {
            return Err(Error::Corrupt {
                what: "its keys don't match their digest",
            });
        }
        Ok(())
    }

    /// Copies the rows that are known to be up to date into `writer`'s store, which must be empty. The history isn't
    /// copied. Returns the record of what was lost.
    pub(crate) fn settle(mut self, writer: &mut Writer) -> Result<Losses, Error> {
        self.drop_doubtful_rows()?;
        let (view, losses, mut txn) = (self.engine.latest(), &mut self.losses, writer.begin());
        txn.raise_level(feature_level::FLOOR.max(self.head.level))?;
        txn.start_at(self.head.revision + 1);
        for lease in lease_rows::leases(&view)? {
            txn.settle_lease(lease);
        }
        let mut rows = view.cursor(Family::Current, Bounds::default(), Scan::Bulk)?;
        while let Some((key, row)) = rows.row() {
            let (meta, live) = read_current(row)?;
            match value_of(&self.engine, key, &meta, live)? {
                Some(value) => drop(txn.settle(Bytes::copy_from_slice(key), Some((meta, value)))?),
                None => losses.lose_key(key, meta.lease),
            }
            if meta.lease != 0
                && losses.leases.contains(&keys::lease(meta.lease))
                && txn.lease(meta.lease)?.is_none()
            {
                txn.settle_lease(Lease {
                    id: meta.lease,
                    ttl: STAND_IN_TTL,
                    remaining: 0,
                    granted_at: 0,
                });
                losses.stand_in_leases += 1;
            }
            if txn.batch_bytes() > BATCH_BYTES {
                txn.commit()?;
                txn = writer.begin();
            }
            rows.advance()?;
        }
        txn.settle_auth(auth_rows::read(&view)?)?;
        txn.settle_quotas(StoredQuotas::read(&view)?.at_most(&self.head));
        for alarm in Alarms::read(&view)?.iter() {
            txn.set_alarm(alarm, true);
        }
        if let Some((position, bytes)) = read_membership(&view)? {
            txn.set_membership(position, bytes);
        }
        if let Some(applied) = self.head.applied {
            txn.begin_entry(applied)?;
        }
        txn.commit()?;
        Ok(std::mem::take(losses))
    }

    fn drop_doubtful_rows(&mut self) -> Result<(), Error> {
        let losses = &mut self.losses;
        for (family, holes) in [
            (Family::Current, &losses.keys),
            (Family::Lease, &losses.leases),
            (Family::Meta, &losses.meta),
        ] {
            drop_rows(&self.engine, family, holes)?;
        }
        edit(&self.engine, Family::Lease, |attached, _, _| {
            if attached
                .get(keys::LEASE_KEY_BYTES..)
                .is_some_and(|it| losses.keys.contains(it))
            {
                losses.leases.set_key(attached, true);
            }
            Ok(())
        })?;
        if losses.has_lost_auth_switch() {
            let (left, mut batch) = (auth_rows::read(&self.engine.latest())?, self.engine.batch());
            batch.put(
                Family::Meta,
                keys::AUTH,
                &auth_rows::state_row(&enabled(&left)),
            );
            self.engine.write(batch)?;
        }
        Ok(())
    }
}

/// Builds a replacement for a lost auth state, with authentication enabled.
///
/// The lost auth revision is unknown, so this picks one far above any that it can have reached. No old token then
/// becomes valid again.
fn enabled(left: &AuthStore) -> State {
    State {
        is_enabled: true,
        revision: left.users().map(|it| it.1.password_at).max().unwrap_or(0) + (1 << 32),
        disabled_at: 0,
        users_made: left.users().map(|it| it.1.number).max().unwrap_or(0),
    }
}

/// Returns the value of a live key. A large value is stored only in the event that wrote it, so this returns `None` if
/// that event is lost or doesn't match the key's row.
fn value_of(
    engine: &Engine,
    key: &[u8],
    meta: &Meta,
    live: LiveValue<'_>,
) -> Result<Option<Bytes>, Error> {
    if let LiveValue::Inline(value) = live {
        return Ok(Some(Bytes::copy_from_slice(value)));
    }
    let view = engine.latest();
    let Some(row) = view.get(Family::Events, &keys::event(meta.modified, meta.sub))? else {
        return Ok(None);
    };
    let (event, _) = read_event(&row)?;
    let value = event.value();
    let is_same = event.key == key
        && event.change == Change::of(meta, value)
        && value.len() as u64 == live.bytes();
    Ok(is_same.then(|| Bytes::copy_from_slice(value)))
}

fn drop_rows(engine: &Engine, family: Family, holes: &Holes) -> Result<(), Error> {
    edit(engine, family, |key, _, batch| {
        if holes.contains(key) {
            batch.delete(family, key);
        }
        Ok(())
    })
}

/// Calls `visit` for each row of `family`, and writes the changes that `visit` adds to the batch. The scan doesn't see
/// those changes.
fn edit(
    engine: &Engine,
    family: Family,
    mut visit: impl FnMut(&[u8], &[u8], &mut Batch<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let (view, mut batch) = (engine.view(), engine.batch());
    let mut rows = view.cursor(family, Bounds::default(), Scan::Bulk)?;
    while let Some((key, row)) = rows.row() {
        visit(key, row, &mut batch)?;
        if batch.bytes() as u64 > BATCH_BYTES {
            engine.write(std::mem::replace(&mut batch, engine.batch()))?;
        }
        rows.advance()?;
    }
    Ok(engine.write(batch)?)
}
