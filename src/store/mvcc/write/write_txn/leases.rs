//! Grants, checkpoints and revokes leases.

use super::{KEY_BYTES, ROW_BYTES, WriteTxn};
use crate::mvcc::leases::pending::{Fence, PendingLease};
use crate::mvcc::leases::rows::{self as lease_rows, lease_row};
use crate::mvcc::{Error, Refusal, RequestError, old_rules};
use crate::storage::keys;
use bytes::Bytes;
use quorate_base::types::{Lease, LeaseId, LeaseMark};
use std::collections::BTreeSet;

impl WriteTxn<'_> {
    /// Looks up a lease, including changes made earlier in this batch.
    pub fn lease(&self, id: LeaseId) -> Result<Option<Lease>, Error> {
        match self.changes.leases.rows.get(&id) {
            Some(pending) => Ok(pending.now),
            None => lease_rows::lease(&self.view(), id),
        }
    }

    /// Grants a lease of `ttl` seconds. The caller has already raised `ttl` to the minimum TTL.
    pub fn grant_lease(&mut self, id: LeaseId, ttl: i64) -> Result<(), RequestError> {
        if id == 0 {
            return Err(Refusal::LeaseNotFound.into());
        }
        if self.lease(id)?.is_some() {
            return Err(Refusal::LeaseExists.into());
        }
        let head = &mut self.changes.head;
        head.live_bytes += ROW_BYTES;
        let now = Some(Lease {
            id,
            ttl,
            remaining: 0,
            granted_at: head.applied.map_or(0, |at| at.index),
        });
        self.set_lease(id, PendingLease { now, is_new: true });
        self.changes.leases.granted.push(ttl);
        Ok(())
    }

    /// Deletes a lease and its keys, in key order and in one revision. Returns `false` if it deleted only some of the
    /// keys and kept the lease, which happens only under the rules of old feature levels.
    pub fn revoke_lease(
        &mut self,
        id: LeaseId,
        fence: Option<Fence>,
    ) -> Result<bool, RequestError> {
        let Some(lease) = self.lease(id)? else {
            return Err(Refusal::LeaseNotFound.into());
        };
        if let Some(fence) = fence
            && (!self.is_of(fence.term) || fence.granted_at != lease.granted_at)
        {
            return Err(Refusal::Fenced.into());
        }
        let whole = self.delete_keys_of(id)?;
        if whole {
            let head = &mut self.changes.head;
            head.live_bytes = head.live_bytes.saturating_sub(ROW_BYTES);
            let gone = PendingLease {
                now: None,
                is_new: false,
            };
            self.set_lease(id, gone);
            self.changes.leases.revoked += 1;
        }
        Ok(whole)
    }

    /// Deletes a lease's keys, and returns whether all of them were deleted. Which keys are deleted must not depend on
    /// the batch or its steps, because those differ between members.
    fn delete_keys_of(&mut self, id: LeaseId) -> Result<bool, Error> {
        let (mut bytes, mut next) = (0, Some(Bytes::new()));
        let in_hand = self.writer.store.in_hand();
        while let Some(from) = next {
            let keys;
            (keys, next) = self.keys_of(id, &from)?;
            for key in keys {
                if bytes > old_rules::LOWEST_BYTES_MAX && old_rules::revokes_in_parts(self.level())
                {
                    return Ok(false);
                }
                if let Some(old) = self.old(&key, false)? {
                    bytes += 3 * key.len() as u64 + old.value_bytes + KEY_BYTES;
                    self.change(key, Some(old), None);
                    self.writer.store.set_in_hand(in_hand + self.command_bytes);
                    self.stage_if_full()?;
                }
            }
        }
        Ok(true)
    }

    /// Returns a page of a lease's live keys, and where the next one starts.
    fn keys_of(&self, id: LeaseId, from: &[u8]) -> Result<(BTreeSet<Bytes>, Option<Bytes>), Error> {
        let overlay = &self.changes.overlay;
        let (mut keys, mut next, mut bytes) = (BTreeSet::new(), None, 0);
        lease_rows::visit_keys(&self.view(), id, from, |key| {
            if bytes > self.writer.step_bytes {
                next = Some(Bytes::copy_from_slice(key));
            } else if overlay.get(key).is_none() {
                keys.insert(Bytes::copy_from_slice(key));
                bytes += 3 * key.len() as u64 + KEY_BYTES;
            }
            next.is_none()
        })?;
        let has_lease = |key: &&Bytes| {
            let live = overlay.get(key).and_then(|touched| touched.now.as_ref());
            live.is_some_and(|live| live.meta.lease == id)
        };
        let attached = self.changes.leases.attached_to(id).filter(has_lease);
        keys.extend(
            attached
                .take_while(|key| next.as_ref().is_none_or(|next| *key < next))
                .cloned(),
        );
        Ok((keys, next))
    }

    /// Records lease checkpoints: the remaining TTLs as seen by the leader of `term`. Skips leases that have since
    /// been revoked or granted again.
    pub fn mark_leases(&mut self, term: u64, marks: &[LeaseMark]) -> Result<(), RequestError> {
        if !self.is_of(term) {
            return Err(Refusal::Fenced.into());
        }
        for mark in marks {
            let lease = self.lease(mark.id)?;
            let Some(mut lease) = lease.filter(|lease| lease.granted_at == mark.granted_at) else {
                continue;
            };
            lease.remaining = mark.remaining.clamp(0, lease.ttl.max(0));
            let before = self.changes.leases.rows.get(&mark.id);
            let is_new = before.is_some_and(|pending| pending.is_new);
            let now = Some(lease);
            self.set_lease(mark.id, PendingLease { now, is_new });
        }
        Ok(())
    }

    pub(super) fn set_lease(&mut self, id: LeaseId, pending: PendingLease) {
        let row = pending.now.as_ref().map(lease_row).unwrap_or_default();
        self.add_to_digest(&keys::lease(id), &row);
        self.changes.leases.rows.insert(id, pending);
    }

    /// Whether the entry being applied belongs to `term`.
    fn is_of(&self, term: u64) -> bool {
        let entry = self.changes.head.applied;
        entry.is_some_and(|entry| entry.term == term)
    }
}
