//! The [`Writer`]: the store's only writer, owned by the apply thread.

use super::changes::{Changes, Committed};
use super::copy_ahead::copy_ahead;
use super::key_filter::KeyFilter;
use super::metadata_cache::{CachedVersion, MetadataCache};
use super::overlay::Overlay;
use super::prefetch;
use super::write_txn::WriteTxn;
use crate::mvcc::auth;
use crate::mvcc::cluster::{archived, downgrade};
use crate::mvcc::count::index::CountIndex;
use crate::mvcc::prefix_quota::rows::StoredQuotas;
use crate::mvcc::store::row::Meta;
use crate::mvcc::store::{Floor, Published, read_head, read_membership};
use crate::mvcc::{
    Alarms, Error, Head, KeyCensus, Lineage, Members, Membership, Restoration, Store, StoreOptions,
};
use crate::storage::{Engine, Family, keys};
use bytes::Bytes;
use quorate_base::canary::{Canary, planted};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub struct Writer {
    pub(in crate::mvcc) store: Arc<Store>,
    pub(super) cache: MetadataCache,
    /// A Bloom filter that contains every live key.
    pub(super) filter: KeyFilter,
    /// See [`StoreOptions::copy_bytes`].
    pub(super) copy_bytes: u64,
    /// See [`StoreOptions::step_bytes`].
    pub(super) step_bytes: u64,
    /// See [`StoreOptions::quick_read_bytes`].
    pub(super) quick_read_bytes: usize,
    /// See [`StoreOptions::reply_bytes_max`].
    pub(super) reply_bytes_max: Option<usize>,
    /// Whether the engine holds steps of a batch that is neither committed nor discarded.
    pub(super) is_staging: bool,
    pub(super) membership: Option<Membership>,
    pub(in crate::mvcc) stored_quotas: StoredQuotas,
    /// The most recently published batch.
    pub(in crate::mvcc) latest: Published,
}

impl Writer {
    /// Frees the cache and the filter. Call it when no more writes are expected.
    pub fn rest(&mut self) {
        self.cache = MetadataCache::new(0, 0);
        self.filter = KeyFilter::matching_all(0);
    }

    /// Opens or creates the state in `dir`. The time this takes does not depend on the amount of data.
    pub fn open(dir: &Path, options: &StoreOptions) -> Result<Self, Error> {
        let engine = Engine::open(dir, &options.engine)?;
        let stored_quotas = StoredQuotas::read(&engine.latest())?;
        let (latest, membership) = read_latest(&engine, &stored_quotas)?;
        let seed = options.hash_seed;
        let filter = match latest.head.digest.keys {
            0 => KeyFilter::new(seed),
            _ => KeyFilter::matching_all(seed),
        };
        let is_staging = engine.latest().get(Family::Meta, keys::STAGED)?.is_some();
        let mut writer = Self {
            step_bytes: options.step_bytes as u64,
            quick_read_bytes: options.quick_read_bytes,
            reply_bytes_max: options.reply_bytes_max,
            is_staging,
            store: Arc::new(Store::new(engine, latest.clone(), options)),
            cache: MetadataCache::new(options.metadata_cache_bytes, seed),
            filter,
            copy_bytes: options.copy_bytes,
            membership,
            stored_quotas,
            latest,
        };
        // The count index doesn't include the staged steps. Take it out, so that undoing the steps doesn't change it.
        let index = writer.latest.index.take();
        writer.discard_steps(index)?;
        Ok(writer)
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub fn head(&self) -> &Head {
        &self.latest.head
    }

    pub fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// Whether [`Self::maintain`] has work.
    pub fn needs_maintenance(&self) -> bool {
        self.latest
            .index
            .as_ref()
            .is_some_and(CountIndex::has_long_segments)
    }

    /// Splits the count index's oversized segments. This reads their keys, which takes milliseconds, or longer from
    /// disk. Until then, counts that end in such a segment are slower.
    pub fn maintain(&mut self) -> Result<(), Error> {
        if let Some(index) = self
            .latest
            .index
            .as_mut()
            .filter(|index| index.has_long_segments())
        {
            let cut = index.split_long_segments(&self.store.engine.latest());
            cut.inspect_err(|error| self.store.record_damage(error))?;
            self.store.publish_index(index.clone());
        }
        Ok(())
    }

    /// Installs the count index and key filter from `census`. Ignores a census of a store that has since been replaced.
    pub fn adopt(&mut self, mut census: KeyCensus) -> Result<(), Error> {
        if !census.is_of(&self.store) {
            return Ok(());
        }
        if self.latest.index.is_some() && census.is_far_behind(&self.latest.head) {
            self.store.is_census_due.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let followed = census.follow(&self.store.engine.latest(), self.latest.head.revision);
        followed.inspect_err(|error| self.store.record_damage(error))?;
        let (index, filter) = census.into_parts();
        self.filter = filter;
        self.latest.index = Some(index.clone());
        self.store.publish_index(index);
        Ok(())
    }

    #[cfg(test)]
    pub(in crate::mvcc) fn may_have(&self, key: &[u8]) -> bool {
        self.filter.may_contain(key)
    }

    /// The metadata of the live version of `key`, if it has one. `None` if only the engine can tell.
    pub(crate) fn cached_meta(&self, key: &[u8]) -> Option<Option<Meta>> {
        match self.cache.get(key) {
            Some(known) => Some(Some(known.meta())),
            None => (!self.filter.may_contain(key)).then_some(None),
        }
    }

    /// Whether a put can replace the live version of `key` without reading it. That excludes a version at or below the
    /// compacted revision, whose value may have to be copied.
    pub(crate) fn replaces_from_memory(&self, key: &[u8]) -> bool {
        self.cached_meta(key)
            .is_some_and(|live| live.is_none_or(|it| it.modified > self.latest.head.compacted))
    }

    /// Loads the live versions of `keys` into the cache, if reads are slow. Has no other effect.
    pub fn prefetch<'k>(&mut self, keys: impl Iterator<Item = &'k Bytes>) -> Result<(), Error> {
        prefetch::prefetch(self, keys)
    }

    /// Starts a transaction.
    pub fn begin(&mut self) -> WriteTxn<'_> {
        assert!(
            !self.is_staging,
            "a staged batch must be committed or discarded"
        );
        self.store.set_in_hand(0);
        if let Some(options) = self.store.resized.lock().take() {
            self.step_bytes = options.step_bytes as u64;
            self.reply_bytes_max = options.reply_bytes_max;
            self.cache.resize(options.metadata_cache_bytes);
        }
        WriteTxn::new(self)
    }

    /// Writes a transaction's changes as one batch, publishes it, and returns its events. `bytes` is the estimated
    /// size of the batch.
    pub(super) fn commit(&mut self, mut changes: Changes, bytes: u64) -> Result<Committed, Error> {
        copy_ahead(&self.store, &changes.overlay, self.copy_bytes)?;
        self.update_indexes(&changes.overlay)?;
        let mut batch = changes.encode_keys(&self.store.engine, bytes);
        changes.encode_rest(&mut batch);
        if self.is_staging {
            batch.delete(Family::Meta, keys::STAGED);
        }
        changes.alarms.put_changes(&self.latest.alarms, &mut batch);
        downgrade::put_change(&self.latest.downgrade, &changes.downgrade, &mut batch);
        archived::put_change(
            self.latest.archived.as_ref(),
            changes.archived.as_ref(),
            &mut batch,
        );
        if let Some(lineage) = changes.lineage.take() {
            batch.put(Family::Meta, keys::LINEAGE, &lineage.encode());
            self.latest.lineage = Arc::new(lineage);
        }
        if changes.stores_quotas || self.stored_quotas.lags(&changes.head) {
            (self.stored_quotas).write(&changes.quotas, &changes.head, &mut batch);
        }
        std::mem::swap(&mut self.latest.quotas, &mut changes.quotas);
        let floor = Floor::of(&changes.head);
        if floor != *self.latest.floor {
            self.latest.floor = Arc::new(floor);
        }
        let is_raised = self.latest.head.level != changes.head.level;
        self.latest.head = changes.head.clone();
        self.latest.alarms = std::mem::take(&mut changes.alarms);
        self.latest.downgrade = changes.downgrade.take();
        self.latest.archived = changes.archived;
        let others = is_raised || !Arc::ptr_eq(&self.latest.auth, &changes.auth);
        self.latest.auth = changes.auth.clone();
        self.latest.tokens = changes.tokens;
        if let Some(members) = changes.members.take() {
            self.latest.members = Arc::new(members);
        }
        if changes.membership.is_some() {
            self.membership = changes.membership.take();
        }
        let latest = &mut self.latest;
        self.store.write_and_publish(batch, |sequence| {
            latest.sequence = sequence;
            latest.clone()
        })?;
        self.is_staging = false;
        self.store.set_in_hand(0);
        if others {
            self.store.announce_auth();
        }
        self.store.lease_feed().publish(&changes.leases);
        let meters = self.store.meters();
        meters
            .leases_granted
            .add(changes.leases.granted.len() as u64);
        for ttl in &changes.leases.granted {
            meters.lease_ttls.observe(*ttl);
        }
        meters.leases_revoked.add(changes.leases.revoked);
        self.store.add_marks(std::mem::take(&mut changes.marks));
        self.update_cache(&changes.overlay);
        Ok(changes.into_committed())
    }

    pub(super) fn update_indexes(&mut self, overlay: &Overlay) -> Result<(), Error> {
        let (mut created, mut deleted) = (Vec::new(), Vec::new());
        for (key, touched) in overlay.keys() {
            match (touched.was_live, &touched.now) {
                (false, Some(_)) => created.push(key),
                (true, None) => deleted.push(key),
                (true, Some(_)) | (false, None) => {}
            }
        }
        if let Some(index) = &mut self.latest.index {
            deleted.iter().try_for_each(|key| index.remove(key))?;
            index.add_all(&created);
        }
        // Updating the filter before the write is safe even if the write fails, because an extra key in the filter is
        // harmless.
        for key in &created {
            self.filter.add(key);
        }
        // `latest` still has the previous batch's head, so add the keys that this batch created.
        let live_keys = self.latest.head.digest.keys + created.len() as u64;
        if !self.is_staging && self.filter.turns_stale(live_keys) {
            self.store.is_census_due.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn update_cache(&mut self, overlay: &Overlay) {
        self.cache.prefetch(overlay.keys().keys());
        for (key, touched) in overlay.keys() {
            let now = touched.now.as_ref();
            match now.and_then(|live| CachedVersion::of(&live.meta, live.row_value())) {
                Some(known) => self.cache.put(key, &known),
                None => self.cache.remove(key),
            }
        }
    }
}

/// Reads the state to publish, and Raft's membership, from a newly opened engine.
fn read_latest(
    engine: &Engine,
    quotas: &StoredQuotas,
) -> Result<(Published, Option<Membership>), Error> {
    let view = engine.latest();
    let mut head = read_head(&view)?;
    // Planted bug: forget the last revision.
    if planted(Canary::RevisionReusedAfterCrash) && head.revision > head.compacted + 1 {
        head.revision -= 1;
    }
    let latest = Published {
        sequence: engine.sequence(),
        frozen: None,
        // Only an empty store starts with a count index. Otherwise `KeyCensus` builds the index later.
        index: (head.digest.keys == 0).then(CountIndex::empty),
        floor: Arc::new(Floor::of(&head)),
        alarms: Alarms::read(&view)?,
        downgrade: downgrade::read(&view)?,
        archived: archived::read(&view)?,
        lineage: Arc::new(Lineage::read(&view)?),
        restoration: Restoration::read(&view)?,
        members: Arc::new(Members::read(&view)?),
        auth: Arc::new(auth::rows::read(&view)?),
        tokens: auth::tokens::read_rounds(&view)?,
        quotas: quotas.current(&view, &head)?,
        head,
    };
    Ok((latest, read_membership(&view)?))
}
