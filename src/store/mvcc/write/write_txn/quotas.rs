//! Sets and removes the quotas of prefixes, and charges changes to them.

use super::WriteTxn;
use crate::mvcc::hash::hash_kv::Abandoned;
use crate::mvcc::prefix_quota::count::{Counted, Follower};
use crate::mvcc::prefix_quota::quota::{Charge, Quota, version_bytes};
use crate::mvcc::prefix_quota::table::Quotas;
use crate::mvcc::{Error, Refusal, RequestError};
use crate::storage::keys;

/// A new quota's usage is counted before the command is proposed. That count can be at most this many revisions old,
/// because bringing an older one up to date would delay other commands.
const COUNT_AGE_MAX: i64 = 50_000;

impl WriteTxn<'_> {
    /// The quotas as they were before the current command.
    pub fn quotas(&self) -> &Quotas {
        &self.changes.quotas
    }

    /// Adds a quota, or changes its limit. A count that is too old is refused as [`Refusal::Compacted`].
    pub fn set_quota(&mut self, counted: Counted) -> Result<(), RequestError> {
        let (quotas, limit) = (&self.changes.quotas, counted.quota.limit);
        if quotas.conflict(&counted.quota.prefix).is_some() {
            return Err(Refusal::QuotaConflict.into());
        }
        let mut quota = match quotas.get(&counted.quota.prefix) {
            Some(existing) => existing.clone(),
            None => self.catch_up(counted)?,
        };
        quota.limit = limit;
        self.add_to_digest(keys::QUOTA_PREFIX, &quota.row());
        self.changes.quotas.set(quota);
        self.changes.stores_quotas = true;
        Ok(())
    }

    fn catch_up(&self, Counted { quota, revision }: Counted) -> Result<Quota, RequestError> {
        let (head, overlay) = (&self.changes.head, &self.changes.overlay);
        let oldest = head.compacted.max(head.revision - COUNT_AGE_MAX);
        if !(oldest..=head.revision).contains(&revision) {
            return Err(Refusal::Compacted.into());
        }
        let mut alone = Quotas::of_sorted([quota]);
        let mut follower = Follower::new(&mut alone);
        let never = Abandoned::default();
        follower.read(&self.view(), (revision, head.revision), &never)?;
        for pending in overlay.events().iter().filter(|it| it.main > revision) {
            let event = &pending.event;
            follower.charge(pending.main, event, || {
                let mut ended = overlay.get(&event.key).into_iter().flat_map(|it| &it.ended);
                let replaced = ended.find(|it| it.meta.modified == event.previous);
                let what = "a batch lacks a version that it has replaced";
                Ok(replaced.ok_or(Error::Corrupt { what })?.value_bytes)
            })?;
        }
        alone.compact(head.compacted);
        Ok(alone.iter().next().cloned().unwrap_or_default())
    }

    pub fn remove_quota(&mut self, prefix: &[u8]) {
        if self.changes.quotas.get(prefix).is_some() {
            self.add_to_digest(keys::QUOTAS, prefix);
            self.changes.quotas.remove(prefix);
            self.changes.stores_quotas = true;
        }
    }

    /// Imports quotas with their usage.
    pub fn settle_quotas(&mut self, quotas: Quotas) {
        for quota in quotas.iter() {
            self.add_to_digest(keys::QUOTA_PREFIX, &quota.row());
        }
        (self.changes.quotas, self.changes.stores_quotas) = (quotas, true);
    }

    /// Charges a version that a command may have written, although this state doesn't have it.
    pub(crate) fn charge_lost(&mut self, key: &[u8], value_bytes: u64) {
        self.charge(key, || Charge::of(key, None, Some(value_bytes)));
    }

    /// Moves what the deletion of a restored version had left behind into its quota's reserve. This can't be rolled back,
    /// so call it only once the command has succeeded.
    pub(crate) fn reserve_for_undo(&mut self, key: &[u8], value_bytes: u64) {
        if let Some(place) = self.changes.quotas.place_of(key) {
            self.post_charges();
            let bytes = version_bytes(key, value_bytes) + version_bytes(key, 0);
            self.changes.quotas.reserve(place, bytes);
            // Events don't show that they belong to an undo, so opening the store couldn't repeat this.
            self.changes.stores_quotas = true;
        }
    }

    /// Notes what a change adds to its quota's usage. The usage is updated only when the command ends, so that a
    /// rollback has nothing to undo.
    pub(super) fn charge(&mut self, key: &[u8], charge: impl FnOnce() -> Charge) {
        let Some(place) = self.changes.quotas.place_of(key) else {
            return;
        };
        match self.charges.last_mut() {
            Some((last, sum)) if *last == place => sum.add(charge()),
            _ => self.charges.push((place, charge())),
        }
    }

    pub(super) fn post_charges(&mut self) {
        let revision = self.revision();
        for (place, charge) in self.charges.drain(..) {
            self.changes.quotas.charge(place, revision, charge);
        }
    }
}
