//! Resizes the ballast (a file that holds disk space in reserve) and pauses RocksDB's compactions, depending on the
//! free disk space. Every method blocks.

use super::disk_reserve::{BallastStep, DiskFacts, Reserve};
use parking_lot::Mutex;
use quorate_base::env::{Disk, disk_quota};
use quorate_base::layout::Layout;
use quorate_base::types::Revision;
use quorate_store::mvcc::Store;
use quorate_store::storage::Ballast;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The most disk space that dropping one byte of undo history can free. A value is stored up to twice, and each copy
/// also needs room to be compacted.
const GAIN_PER_BYTE_MAX: u64 = 4;

pub(crate) struct DiskBudget {
    /// Once the member has run into a file system quota, this disk reports only the free space within that quota.
    pub(crate) disk: Arc<dyn Disk>,
    ballast: Ballast,
    /// The bytes that deletes in flight are going to write.
    pub(super) claimed: AtomicU64,
    /// After each compaction, deletes can write a small amount even if there is no room for it. This holds the last
    /// compacted revision seen, and how many bytes of that allowance have been used since.
    pub(super) overdrawn: Mutex<(Revision, u64)>,
}

impl DiskBudget {
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self {
            ballast: Ballast::new(disk.clone(), &data_dir.join(Layout::Member)),
            disk,
            claimed: AtomicU64::new(0),
            overdrawn: Mutex::default(),
        }
    }

    pub(crate) fn ballast_bytes(&self) -> u64 {
        self.ballast.bytes()
    }

    /// Call this when the member exits because a write found no room. If the file system still reports free space, the
    /// write hit a file system quota. This records that, because the next start wouldn't notice it.
    pub(crate) fn prepare_start_after_full_disk(&self, data_dir: &Path) {
        if self.ballast.looks_full().is_ok_and(|it| !it) {
            self.ballast.release();
            if let Err(error) = disk_quota::mark(&*self.disk, &data_dir.join(Layout::Member)) {
                tracing::warn!(%error, "cannot record that the file system's quota is used up");
            }
        }
    }

    /// Frees `missing` bytes by shrinking the ballast, so that no undo history has to be dropped. Unlike history, the
    /// ballast can be restored.
    ///
    /// Does nothing if dropping all `retained` bytes of history wouldn't free enough. The history is in no danger then,
    /// because it is dropped only if that helps.
    pub(crate) fn protect_history(&self, missing: u64, retained: u64) {
        if missing > 0 && retained.saturating_mul(GAIN_PER_BYTE_MAX) >= missing {
            // Ignore errors, because the ballast file may already be gone.
            self.ballast.shrink_by(missing).ok();
        }
    }

    /// Pauses or resumes compactions, and shrinks or refills the ballast, according to `plan`.
    pub(crate) fn carry_out(
        &self,
        plan: &Reserve,
        facts: &DiskFacts,
        store: &Store,
    ) -> io::Result<()> {
        let DiskFacts { free, state, .. } = *facts;
        match store.pause_compactions(plan.pauses_compactions) {
            Ok(true) if plan.pauses_compactions => {
                tracing::info!(free, "RocksDB's compactions are waiting for disk space");
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot pause or resume RocksDB's compactions"),
        }
        match plan.ballast {
            BallastStep::SpendOnFlush => store.flush().map_err(io::Error::other)?,
            BallastStep::SpendOnBacklog(bytes) => {
                tracing::info!(free, "using the ballast file's space to catch up");
                self.ballast.shrink_by(bytes)?;
            }
            BallastStep::Keep { spare } => {
                if let Err(error) = self.ballast.keep(state.tables + state.flushes, spare) {
                    tracing::debug!(%error, "cannot create the ballast file");
                }
            }
        }
        Ok(())
    }
}
