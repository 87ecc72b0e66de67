//! A member's damage and repairs, as it reports them.

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::peer;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// What a member tells others about its damage and its repairs. Clones share it.
#[derive(Clone, Default)]
pub struct RepairStatus {
    report: Arc<Mutex<peer::RepairReport>>,
    has_diverged: Arc<AtomicBool>,
    is_doubted: Arc<AtomicBool>,
}

impl RepairStatus {
    pub fn lock(&self) -> MutexGuard<'_, peer::RepairReport> {
        self.report.lock()
    }

    /// Counts a piece of the repair's work, so that the leader doesn't give this member's vote away.
    pub fn advance(&self) {
        self.lock().progress += 1;
    }

    /// Whether this member's own comparison has shown that its state differs from the majority's.
    pub fn has_diverged(&self) -> bool {
        self.has_diverged.load(Relaxed)
    }

    /// Whether the leader has found that this replica's state differs. A voter learns that from a CORRUPT alarm, but an
    /// alarm stops all writes, which a replica must not do.
    pub fn is_doubted(&self) -> bool {
        self.is_doubted.load(Relaxed)
    }

    pub fn set_doubted(&self, is_doubted: bool) {
        self.is_doubted.store(is_doubted, Relaxed);
    }

    pub(crate) fn knows_damage(&self) -> bool {
        let report = self.lock();
        !report.log_damage.is_empty() || !report.state_damage.is_empty()
    }

    pub fn set_diverged(&self, has_diverged: bool) {
        self.has_diverged.store(has_diverged, Relaxed);
    }
}
