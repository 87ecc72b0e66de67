//! All quotas, by prefix. Copying the table is cheap, and a change copies only the quotas near it.

use super::prefixes::Prefixes;
use super::quota::{Charge, Purpose, Quota};
use crate::mvcc::Refusal;
use bytes::Bytes;
use quorate_base::types::Revision;
use rpds::VectorSync;
use std::collections::BTreeMap;
use std::sync::Arc;

/// All members must reject the same commands, so a change to these limits needs a feature level.
pub const QUOTAS_MAX: usize = 4096;
pub const PREFIX_BYTES_MAX: usize = 1024;
/// Nodes of the persistent vector have only 2^3 children, because each batch copies the nodes above the quotas that it
/// charges.
const NODE_BITS: u8 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quotas {
    /// No prefix begins with another prefix.
    prefixes: Arc<Prefixes>,
    quotas: VectorSync<Quota>,
}

/// Why a prefix can't get a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    Length,
    Overlaps(Bytes),
    TooMany,
}

impl Default for Quotas {
    fn default() -> Self {
        Self::of_sorted([])
    }
}

impl Quotas {
    pub(in crate::mvcc) fn of_sorted(sorted: impl IntoIterator<Item = Quota>) -> Self {
        let mut quotas = VectorSync::new_with_bits(NODE_BITS);
        quotas.extend(sorted);
        let prefixes = quotas.iter().map(|it: &Quota| it.prefix.clone()).collect();
        let prefixes = Arc::new(Prefixes::new(prefixes));
        Self { prefixes, quotas }
    }

    /// Returns `None` unless the quotas are in order, and can exist together.
    pub fn checked(quotas: Vec<Quota>) -> Option<Self> {
        let is_apart = |[first, second]: &[Quota; 2]| {
            first.prefix < second.prefix && !second.prefix.starts_with(&first.prefix)
        };
        (quotas.array_windows().all(is_apart)).then(|| Self::of_sorted(quotas))
    }

    pub fn is_empty(&self) -> bool {
        self.quotas.is_empty()
    }

    pub fn len(&self) -> usize {
        self.quotas.len()
    }

    /// In the order of their prefixes.
    pub fn iter(&self) -> impl Iterator<Item = &Quota> {
        self.quotas.iter()
    }

    /// The quota that was set for exactly this prefix.
    pub fn get(&self, prefix: &[u8]) -> Option<&Quota> {
        let covering = self.quotas.get(self.place_of(prefix)?);
        covering.filter(|it| it.prefix == prefix)
    }

    /// The index of the quota that covers `key`.
    pub(in crate::mvcc) fn place_of(&self, key: &[u8]) -> Option<usize> {
        let place = self.prefixes.place_after(key).checked_sub(1)?;
        key.starts_with(&self.prefixes.sorted[place])
            .then_some(place)
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.place_of(key).is_some()
    }

    /// Checks that there is room for all of these versions. Each is a key and its [size](super::quota::version_bytes).
    pub fn admit<'k>(
        &self,
        purpose: Purpose,
        versions: impl IntoIterator<Item = (&'k [u8], u64)>,
    ) -> Result<(), Refusal> {
        let (mut sums, mut versions) = (BTreeMap::new(), versions.into_iter().peekable());
        while let Some((key, bytes)) = versions.next() {
            let Some(place) = self.place_of(key) else {
                continue;
            };
            let (quota, sum) = (&self.quotas[place], bytes + sums.get(&place).unwrap_or(&0));
            if !quota.has_room(purpose, sum) {
                return Err(Refusal::OverQuota { id: quota.id() });
            }
            // A single put needs no allocation.
            if versions.peek().is_some() {
                sums.insert(place, sum);
            }
        }
        Ok(())
    }

    pub fn conflict(&self, prefix: &[u8]) -> Option<Conflict> {
        if self.get(prefix).is_some() {
            return None;
        }
        let around = self
            .place_of(prefix)
            .map(|place| &self.prefixes.sorted[place]);
        let next = self.prefixes.sorted.get(self.prefixes.place_after(prefix));
        match around.or(next.filter(|it| it.starts_with(prefix))) {
            _ if !(1..=PREFIX_BYTES_MAX).contains(&prefix.len()) => Some(Conflict::Length),
            Some(other) => Some(Conflict::Overlaps(other.clone())),
            None => (self.len() >= QUOTAS_MAX).then_some(Conflict::TooMany),
        }
    }

    /// Adds or replaces a quota that has no [conflict](Self::conflict).
    pub(in crate::mvcc) fn set(&mut self, quota: Quota) {
        let mut all = Vec::from_iter(self.iter().filter(|it| it.prefix != quota.prefix).cloned());
        all.insert(all.partition_point(|it| it.prefix < quota.prefix), quota);
        *self = Self::of_sorted(all);
    }

    pub(in crate::mvcc) fn remove(&mut self, prefix: &[u8]) {
        *self = Self::of_sorted(self.iter().filter(|it| it.prefix != prefix).cloned());
    }

    pub(in crate::mvcc) fn charge(&mut self, place: usize, revision: Revision, charge: Charge) {
        if let Some(quota) = self.quotas.get_mut(place) {
            quota.charge(revision, charge);
        }
    }

    pub(in crate::mvcc) fn reserve(&mut self, place: usize, bytes: u64) {
        if let Some(quota) = self.quotas.get_mut(place) {
            quota.reserve(bytes);
        }
    }

    pub(in crate::mvcc) fn compact(&mut self, revision: Revision) {
        for place in 0..self.len() {
            if (self.quotas[place].old_bytes() > 0 || self.quotas[place].reserved_bytes() > 0)
                && let Some(quota) = self.quotas.get_mut(place)
            {
                quota.compact(revision);
            }
        }
    }
}
