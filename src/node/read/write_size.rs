//! Rejects a write that can never fit in this member's memory or on its disk, before it is proposed.

use super::api::Reads;
use super::turn::ReadLimits;
use crate::NodeError;
use quorate_raft::DiskSpace;
use quorate_store::state_machine::{Caller, Command, footprint, verdict};

/// Deletes can always copy this much, so that any one key can be deleted. The ballast covers it.
const COPY_BYTES_MIN: u64 = 2 << 20;
/// Copies leave room for another log segment.
const MARGIN_BYTES: u64 = 16 << 20;

impl Reads {
    /// Whether the command needs [`Self::check_write_size`]. Small ones must not queue behind lists.
    pub fn may_be_too_large(&self, command: &Command) -> bool {
        (self.replica.memory.budget.limit.is_some() || self.is_disk_low())
            && footprint::may_be_large(command)
            && !self.replica.store().view().is_ok_and(|view| {
                footprint::is_clearly_small(&view.with_tombstone_limit(), command)
            })
    }

    /// The reserve covers the largest delete, so the disk matters only below it.
    fn is_disk_low(&self) -> bool {
        self.replica.consensus.disk_space() != DiskSpace::Enough
    }

    pub async fn check_write_size(
        &self,
        caller: &Caller,
        command: &Command,
        limits: ReadLimits<'_>,
    ) -> Result<(), NodeError> {
        let budget = self.replica.memory.budget;
        let low_disk = self.is_disk_low().then(|| self.disk.clone());
        // The size depends on the last compaction, which may have gone through another member.
        self.barrier(limits.deadline).await?;
        let (store, caller, command) = (self.replica.store(), caller.clone(), command.clone());
        let measure = move || {
            let view = store.view()?;
            verdict::judge(view.auth(), &view, &caller, &command)?;
            if let Some((limit, allowed)) = budget.limit.zip(budget.write_max())
                && footprint::exceeds(&view, &command, allowed)?
            {
                return Ok(Some(NodeError::WriteTooLarge {
                    allowed_mib: allowed >> 20,
                    limit_mib: limit >> 20,
                }));
            }
            let Some(disk) = low_disk else {
                return Ok(None);
            };
            // In this order, a flush that ends in between is counted twice instead of never.
            let taken = store.headroom()?.flushes + MARGIN_BYTES;
            let Ok(free) = disk.free_bytes(store.dir()) else {
                return Ok(None);
            };
            let room = free.saturating_sub(taken).max(COPY_BYTES_MIN);
            let is_too_large = footprint::copies_more_than(&store, &view, &command, room)?;
            Ok(is_too_large.then_some(NodeError::DeleteNeedsSpace {
                room_mib: room >> 20,
            }))
        };
        match self.on_readers(measure, limits.wait()).await {
            Ok(Some(error)) => Err(error),
            // The state machine repeats these checks, in etcd's order.
            Ok(None) | Err(NodeError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
