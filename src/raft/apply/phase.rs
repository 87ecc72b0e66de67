//! Whether entries are being applied.
//!
//! An entry that needs an unreadable part of the state can't be applied, and must never be skipped. But the member's log and
//! vote are intact. So it stops applying, but keeps voting and acknowledging entries until it can be repaired.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a shutdown waits for the running step. Only a huge delete takes longer, and the next start repeats it.
const LAST_STEP_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Replaying the log at startup. openraft can't start until that ends, so the applier must not wait for a repair.
    Replaying,
    Running,
    Stuck,
    Closing,
}

/// The side that consensus holds. Clones share the phase.
#[derive(Clone)]
pub(crate) struct ApplyPhase(watch::Sender<Phase>);

/// The applier's side. Dropping it shows that the applier has ended.
pub(super) struct Applying {
    pub(super) phase: ApplyPhase,
    changes: watch::Receiver<Phase>,
}

impl Applying {
    pub(super) fn new() -> Self {
        let (phase, changes) = watch::channel(Phase::Replaying);
        Self {
            phase: ApplyPhase(phase),
            changes,
        }
    }

    /// Marks the applier as stuck, and waits until consensus shuts down. Returns at once unless the phase is `Running`.
    pub(super) async fn stay_stuck(&self) {
        let stick = |phase: &mut Phase| {
            let was_running = *phase == Phase::Running;
            if was_running {
                *phase = Phase::Stuck;
            }
            was_running
        };
        if self.phase.0.send_if_modified(stick) {
            tracing::error!(
                "cannot apply the next entry, because the state is damaged; this member rejects writes until it is repaired"
            );
            let mut changes = self.changes.clone();
            changes.wait_for(|it| *it == Phase::Closing).await.ok();
        }
    }
}

impl ApplyPhase {
    pub(crate) fn end_replay(&self) {
        self.0.send_replace(Phase::Running);
    }

    pub(crate) fn is_stuck(&self) -> bool {
        *self.0.borrow() == Phase::Stuck
    }

    /// Waits until the entries that openraft has handed over are applied, because openraft's shutdown doesn't wait.
    pub(crate) async fn close(&self) {
        self.0.send_replace(Phase::Closing);
        if timeout(LAST_STEP_TIMEOUT, self.0.closed()).await.is_err() {
            tracing::warn!(
                "stopping while an entry is being applied; the next start applies it again"
            );
        }
    }
}
