//! Shares the last free space of a full disk between deletes, which must copy the compacted values that they remove.

use crate::NodeError;
use parking_lot::Mutex;
use quorate_base::env::Disk;
use quorate_base::types::Revision;
use quorate_store::mvcc::{ReadView, RequestError, Store};
use quorate_store::state_machine::{Command, footprint};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Even without room, deletes can copy this much after each compaction, so that the operator can make a start. The
/// ballast covers it.
const OVERDRAFT_BYTES: u64 = 2 << 20;
/// Copies leave room for another log segment.
const MARGIN_BYTES: u64 = 16 << 20;

pub(crate) struct DeleteSpace {
    disk: Arc<dyn Disk>,
    claimed: AtomicU64,
    /// A compacted revision, and how much of the overdraft has been used since.
    overdrawn: Mutex<(Revision, u64)>,
}

/// Disk space for one delete. Keep it until the delete is applied.
pub struct SpaceClaim {
    space: Arc<DeleteSpace>,
    bytes: u64,
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.space.claimed.fetch_sub(self.bytes, Ordering::Release);
    }
}

impl DeleteSpace {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Arc<Self> {
        Arc::new(Self {
            disk,
            claimed: AtomicU64::new(0),
            overdrawn: Mutex::default(),
        })
    }

    /// The bytes that deletes in flight are going to write.
    pub(crate) fn claimed(&self) -> u64 {
        self.claimed.load(Ordering::Acquire)
    }

    /// Blocks. The outer error comes from reading the store.
    pub(super) fn claim(
        self: Arc<Self>,
        store: &Store,
        view: &ReadView<'_>,
        command: &Command,
    ) -> Result<Result<SpaceClaim, NodeError>, RequestError> {
        let mut overdrawn = self.overdrawn.lock();
        if overdrawn.0 != view.compacted() {
            *overdrawn = (view.compacted(), 0);
        }
        // Copies move from a claim to a memtable to a file. In this order, one that moves on is still counted.
        let (claimed, needs) = (self.claimed(), store.headroom()?);
        let free = self.disk.free_bytes(store.dir()).unwrap_or(u64::MAX);
        let running = if needs.is_compacting {
            needs.compaction
        } else {
            0
        };
        let room = free.saturating_sub(claimed + needs.flushes + running + MARGIN_BYTES);
        let allowed = room.max(OVERDRAFT_BYTES - overdrawn.1);
        let bytes = footprint::copied_bytes(store, view, command, allowed)?;
        if bytes > allowed {
            return Ok(Err(NodeError::DeleteNeedsSpace {
                room_mib: allowed >> 20,
            }));
        }
        if bytes > room {
            overdrawn.1 += bytes;
        }
        self.claimed.fetch_add(bytes, Ordering::Release);
        drop(overdrawn);
        // The delete's tombstones would start a compaction before the next check of the reserve, which resumes them.
        if bytes + needs.compaction > room + running + MARGIN_BYTES
            && let Err(error) = store.pause_compactions(true)
        {
            tracing::warn!(%error, "cannot pause RocksDB's compactions");
        }
        Ok(Ok(SpaceClaim { space: self, bytes }))
    }
}
