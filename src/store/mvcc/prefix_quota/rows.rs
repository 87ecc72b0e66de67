//! Stores the quotas in `meta`.
//!
//! With many busy prefixes, a row for each of them in every batch would cost nearly as much as the puts. So the rows
//! are written only now and then, with the revision that they are valid for. Opening the store replays the events since
//! that revision. Members write their rows at different revisions, but the replay gives them all the same usage.

use super::count::Follower;
use super::quota::{Charge, Quota};
use super::table::Quotas;
use crate::mvcc::hash::hash_kv::Abandoned;
use crate::mvcc::store::meta_rows::each_under;
use crate::mvcc::{Error, Head};
use crate::storage::varint::{Input, Malformed, put_i64, put_u64};
use crate::storage::{Batch, Family, View, keys};
use quorate_base::types::Revision;

/// The rows are written again after this many bytes of changes, and some more for each quota.
const LAG_BYTES: u64 = 1 << 20;
const LAG_BYTES_PER_QUOTA: u64 = 16 << 10;

const CORRUPT: Error = Error::Corrupt { what: "meta/quota" };

/// What the rows contain.
#[derive(Default)]
pub(in crate::mvcc) struct StoredQuotas {
    quotas: Quotas,
    revision: Revision,
    /// [`changed_bytes`] at that revision.
    changed_bytes: u64,
}

/// A running total of written and ended bytes. Its growth between two revisions is how much a replay of their events
/// has to read. No quota's usage can grow by more than that.
fn changed_bytes(head: &Head) -> u64 {
    let ended = head.ended.map_or(0, |it| it.total);
    head.event_bytes.saturating_add(ended)
}

impl StoredQuotas {
    pub(in crate::mvcc) fn read(view: &View<'_>) -> Result<Self, Error> {
        let mut quotas = Vec::new();
        each_under(view, keys::QUOTA_PREFIX, &mut |_, row| {
            quotas.push(Quota::read(&mut Input::new(row)).map_err(|_| CORRUPT)?);
            Ok(())
        })?;
        let mut stored = Self {
            quotas: Quotas::checked(quotas).ok_or(CORRUPT)?,
            ..Self::default()
        };
        if let Some(row) = view.get(Family::Meta, keys::QUOTAS)? {
            let mut input = Input::new(&row);
            let mut read = || Ok::<_, Malformed>((input.i64()?, input.u64()?));
            (stored.revision, stored.changed_bytes) = read().map_err(|_| CORRUPT)?;
        }
        Ok(stored)
    }

    /// The quotas at the head's revision.
    pub(in crate::mvcc) fn current(&self, view: &View<'_>, head: &Head) -> Result<Quotas, Error> {
        let mut quotas = self.quotas.clone();
        if !quotas.is_empty() {
            let revisions = (self.revision, head.revision);
            Follower::new(&mut quotas).read(view, revisions, &Abandoned::default())?;
        }
        Ok(quotas)
    }

    /// The quotas with an upper bound of their usage at the head's revision, for a state that may have lost events.
    pub(in crate::mvcc) fn at_most(mut self, head: &Head) -> Quotas {
        let charge = Charge {
            written: changed_bytes(head).saturating_sub(self.changed_bytes),
            ..Charge::default()
        };
        for place in 0..self.quotas.len() {
            self.quotas.charge(place, head.revision, charge);
        }
        self.quotas
    }

    /// Whether so much has changed that the rows should be written again.
    pub(in crate::mvcc) fn lags(&self, head: &Head) -> bool {
        let lag_max = LAG_BYTES + LAG_BYTES_PER_QUOTA * self.quotas.len() as u64;
        !self.quotas.is_empty() && changed_bytes(head).saturating_sub(self.changed_bytes) > lag_max
    }

    pub(in crate::mvcc) fn write(&mut self, quotas: &Quotas, head: &Head, batch: &mut Batch<'_>) {
        if quotas.is_empty() && self.quotas.is_empty() {
            return;
        }
        let key = |quota: &Quota| keys::of(keys::QUOTA_PREFIX, &quota.prefix);
        for removed in (self.quotas.iter()).filter(|it| quotas.get(&it.prefix).is_none()) {
            batch.delete(Family::Meta, &key(removed));
        }
        for changed in (quotas.iter()).filter(|it| self.quotas.get(&it.prefix) != Some(*it)) {
            batch.put(Family::Meta, &key(changed), &changed.row());
        }
        *self = Self {
            quotas: quotas.clone(),
            revision: head.revision,
            changed_bytes: changed_bytes(head),
        };
        let mut row = Vec::new();
        put_i64(&mut row, self.revision);
        put_u64(&mut row, self.changed_bytes);
        batch.put(Family::Meta, keys::QUOTAS, &row);
    }
}
