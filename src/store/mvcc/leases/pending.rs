//! A batch's changes to leases, and the fencing of a leader's lease decisions.
//!
//! Applying a command never reads a clock. When a lease expires on the leader's clock, the leader proposes a revoke
//! with a [`Fence`]: its term, and the identity of the lease. A deposed leader that still believes it leads, for
//! example after a pause, can get that revoke into the log only through a later leader. The entry then has a later term
//! than the fence, so every member rejects it. If the deposed leader appends the revoke to its own log instead, the
//! entry has its old term, and is committed only if it really was still the leader.
//!
//! A client's revoke has no fence, because a client can revoke at any time.

use super::rows::lease_row;
use crate::storage::{Batch, Family, keys};
use bytes::Bytes;
use quorate_base::types::{Lease, LeaseId};
use std::collections::{BTreeMap, BTreeSet};

/// Ties a leader's decision to its term and to one grant of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The term in which the leader made the decision.
    pub term: u64,
    /// [`Lease::granted_at`] of the lease that the decision was about.
    pub granted_at: u64,
}

/// A batch's changes to leases.
#[derive(Default)]
pub(in crate::mvcc) struct PendingLeases {
    pub(in crate::mvcc) rows: BTreeMap<LeaseId, PendingLease>,
    /// Every key that the batch put with a lease. A later change in the batch may have detached it.
    attached: BTreeSet<(LeaseId, Bytes)>,
    /// The TTL of each granted lease, in seconds.
    pub(in crate::mvcc) granted: Vec<i64>,
    pub(in crate::mvcc) revoked: u64,
}

/// A lease that the batch changed.
#[derive(Clone, Copy)]
pub(in crate::mvcc) struct PendingLease {
    /// The lease's new state, or `None` if it was revoked.
    pub(in crate::mvcc) now: Option<Lease>,
    /// Whether the batch granted the lease, as opposed to only checkpointing it.
    pub(in crate::mvcc) is_new: bool,
}

impl PendingLeases {
    pub(in crate::mvcc) fn attach(&mut self, lease: LeaseId, key: &Bytes) {
        self.attached.insert((lease, key.clone()));
    }

    pub(in crate::mvcc) fn attached_to(&self, lease: LeaseId) -> impl Iterator<Item = &Bytes> {
        let from = self.attached.range((lease, Bytes::new())..);
        from.take_while(move |(other, _)| *other == lease)
            .map(|(_, key)| key)
    }

    pub(in crate::mvcc) fn encode(&self, batch: &mut Batch<'_>) {
        for (id, pending) in &self.rows {
            match &pending.now {
                Some(lease) => batch.put(Family::Lease, &keys::lease(*id), &lease_row(lease)),
                None => batch.delete(Family::Lease, &keys::lease(*id)),
            }
        }
    }
}
