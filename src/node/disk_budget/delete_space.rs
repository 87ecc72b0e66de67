//! Shares the last free space of a full disk between deletes.
//!
//! A delete needs space if it removes values that were written at or before the compacted revision, because it must
//! copy those into the history.

use super::budget::DiskBudget;
use crate::NodeError;
use quorate_store::mvcc::{ReadView, RequestError, Store};
use quorate_store::state_machine::{Command, footprint};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Even without room, deletes can copy this much after each compaction, so that the operator can begin to free space.
/// The ballast covers this amount.
const OVERDRAFT_BYTES: u64 = 2 << 20;
/// The space that the copies must leave free, for another log segment.
const MARGIN_BYTES: u64 = 16 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A delete's copies don't fit.
pub(crate) struct Shortage {
    room: u64,
    /// RocksDB is rewriting files, so there may soon be more room.
    is_compacting: bool,
}

/// Retries `attempt` if it lacks space while RocksDB is rewriting files. That is common, because when keys are deleted
/// in parts, each part triggers a rewrite.
///
/// The space returns only some time after the rewrite, when the snapshot is replaced. The wait ends halfway to the
/// `deadline`, so that the client gets advice instead of a timeout.
pub(crate) async fn wait_for_room<T, F>(
    deadline: Instant,
    attempt: impl Fn() -> F,
) -> Result<T, NodeError>
where
    F: Future<Output = Result<Result<T, Shortage>, NodeError>>,
{
    let start = Instant::now();
    let mut until = start;
    loop {
        let shortage = match attempt().await? {
            Ok(claim) => return Ok(claim),
            Err(shortage) => shortage,
        };
        if shortage.is_compacting {
            until = start + (deadline - start) / 2;
        }
        if Instant::now() + RETRY_INTERVAL > until {
            return Err(NodeError::DeleteNeedsSpace {
                room_mib: shortage.room >> 20,
            });
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Disk space for one delete. Keep it until the delete is applied.
pub(crate) struct SpaceClaim {
    space: Arc<DiskBudget>,
    bytes: u64,
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.space.claimed.fetch_sub(self.bytes, Ordering::Release);
    }
}

impl DiskBudget {
    /// The bytes that deletes in flight are going to write.
    pub(crate) fn claimed(&self) -> u64 {
        self.claimed.load(Ordering::Acquire)
    }

    /// Blocks. The outer error comes from reading the store.
    pub(crate) fn claim_for_delete(
        self: Arc<Self>,
        store: &Store,
        view: &ReadView<'_>,
        command: &Command,
    ) -> Result<Result<SpaceClaim, Shortage>, RequestError> {
        let mut overdrawn = self.overdrawn.lock();
        if overdrawn.0 != view.compacted() {
            *overdrawn = (view.compacted(), 0);
        }
        // A delete's bytes move from a claim to a memtable, and then to a file. Measure those three in the same order,
        // so that bytes which move meanwhile aren't missed.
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
            return Ok(Err(Shortage {
                room: allowed,
                is_compacting: needs.is_compacting,
            }));
        }
        if bytes > room {
            overdrawn.1 += bytes;
        }
        self.claimed.fetch_add(bytes, Ordering::Release);
        drop(overdrawn);
        // If there is no room for a compaction, pause compactions now. The delete's tombstones could start one before
        // the next check of the reserve. That check resumes them.
        if bytes + needs.compaction > room + running + MARGIN_BYTES
            && let Err(error) = store.pause_compactions(true)
        {
            tracing::warn!(%error, "cannot pause RocksDB's compactions");
        }
        Ok(Ok(SpaceClaim { space: self, bytes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn delete_waits_for_room_only_behind_a_rewrite() {
        // In seconds: when the rewrite ends, when there is room, and when the delete is accepted or refused.
        for (rewrite_ends, has_room, expected) in [
            (0, 0, Ok(0)),
            (0, 1, Err(0)),
            (1, 2, Ok(2)),
            (1, 60, Err(4)),
            (60, 60, Err(4)),
        ] {
            let start = Instant::now();
            let now = || start.elapsed().as_secs();
            let attempt = || async {
                Ok((now() >= has_room).then_some(()).ok_or(Shortage {
                    room: 3 << 20,
                    is_compacting: now() < rewrite_ends,
                }))
            };
            let outcome = match wait_for_room(start + Duration::from_secs(8), attempt).await {
                Ok(()) => Ok(now()),
                Err(NodeError::DeleteNeedsSpace { room_mib: 3 }) => Err(now()),
                Err(error) => panic!("{error}"),
            };
            assert_eq!(outcome, expected, "{rewrite_ends} {has_room}");
        }
    }
}
