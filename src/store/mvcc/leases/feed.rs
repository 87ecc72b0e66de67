//! Tells the leader's lease clock which leases were granted and revoked.
//!
//! There is a listener only while this member is the leader. Otherwise nothing is collected. The queue is bounded:
//! a listener that falls behind is notified, and reloads all leases.

use super::pending::PendingLeases;
use parking_lot::Mutex;
use quorate_base::types::{Lease, LeaseId};

/// Maximum number of queued changes.
const CHANGES_MAX: usize = 1 << 17;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// A new lease. It replaces any earlier lease with the same ID.
    Granted(Lease),
    Gone(LeaseId),
}

#[derive(Default)]
pub struct LeaseFeed {
    listener: Mutex<Option<Listener>>,
}

struct Listener {
    changes: Vec<LeaseChange>,
    overflown: bool,
    wake: Box<dyn Fn() + Send>,
}

impl LeaseFeed {
    /// Starts collecting changes. `wake` is called on the apply thread when changes are available, and must not block.
    pub fn listen(&self, wake: Box<dyn Fn() + Send>) {
        *self.listener.lock() = Some(Listener {
            changes: Vec::new(),
            overflown: false,
            wake,
        });
    }

    pub fn stop_listening(&self) {
        *self.listener.lock() = None;
    }

    /// Returns the changes since the last call, in order, or `None` if any were lost.
    pub fn take(&self) -> Option<Vec<LeaseChange>> {
        let mut listener = self.listener.lock();
        let listener = listener.as_mut()?;
        (!listener.overflown).then(|| std::mem::take(&mut listener.changes))
    }

    /// Queues a batch's lease changes. Call it after the batch is written and visible.
    pub(in crate::mvcc) fn publish(&self, leases: &PendingLeases) {
        if leases.rows.is_empty() {
            return;
        }
        let mut listener = self.listener.lock();
        let Some(listener) = listener.as_mut() else {
            return;
        };
        let was_empty = listener.changes.is_empty();
        for (id, pending) in &leases.rows {
            match pending.now {
                Some(lease) if pending.is_new => listener.changes.push(LeaseChange::Granted(lease)),
                // The lease was only checkpointed. The listener proposed that checkpoint itself, so it needs no
                // notification.
                Some(_) => {}
                None => listener.changes.push(LeaseChange::Gone(*id)),
            }
        }
        if listener.changes.len() > CHANGES_MAX {
            listener.changes = Vec::new();
            listener.overflown = true;
        }
        if was_empty {
            (listener.wake)();
        }
    }
}
