//! Rejects a write whose reply can't fit in this member's memory, or whose copies don't fit on its disk, before it is proposed.

use super::api::Reads;
use super::turn::ReadLimits;
use crate::NodeError;
use crate::disk_budget::delete_space::SpaceClaim;
use crate::disk_budget::delete_space::{Shortage, wait_for_room};
use crate::replica::Replica;
use quorate_base::memory::Budget;
use quorate_raft::DiskSpace;
use quorate_store::state_machine::{Caller, Command, footprint, verdict};
use std::time::Duration;

/// The time allowed for each deleted key. Deleting a key takes 5 to 15 µs, but a pod may have only a tenth of a CPU.
const MICROS_PER_KEY: u64 = 200;
const DELETION_TIME_MAX: Duration = Duration::from_secs(600);
/// A delete of about 10,000 short keys.
const HUGE_DELETE_BYTES: u64 = 4 << 20;
const WAIT_BEHIND_DELETE: Duration = Duration::from_secs(120);

/// What a write that has passed [`Reads::check_write_size`] needs.
#[derive(Default)]
pub(super) struct WriteSize {
    pub(super) disk_space: Option<SpaceClaim>,
    /// The size of the pairs that the write reads. This is 0 without a memory limit.
    pub(super) held_bytes: usize,
}

/// How much longer than the request timeout a huge delete may take.
pub(super) fn deletion_time(replica: &Replica, command: &Command) -> Option<Duration> {
    if let Command::Put(_) = command {
        return None;
    }
    let keys = footprint::many_deleted_keys(&replica.store(), command)?;
    Some(Duration::from_micros(keys * MICROS_PER_KEY).min(DELETION_TIME_MAX))
}

/// Whether the command needs [`Reads::check_write_size`]. Small commands skip that check, because it runs on the
/// readers' thread, where it would queue behind lists.
pub(super) fn may_be_too_large(replica: &Replica, command: &Command, budget: Budget) -> bool {
    if is_disk_low(replica) && footprint::may_delete(command) {
        return true;
    }
    budget.limit.is_some()
        && footprint::may_be_large(command)
        && !replica
            .store()
            .view()
            .is_ok_and(|view| footprint::is_clearly_small(&view.with_tombstone_limit(), command))
}

pub(super) fn write_too_large(budget: Budget) -> NodeError {
    NodeError::WriteTooLarge {
        allowed_mib: budget.write_max().unwrap_or(0) >> 20,
        limit_mib: budget.limit.unwrap_or(0) >> 20,
    }
}

/// Whether this member is using up its disk reserve. Only then can a delete lack space, because the reserve covers the
/// largest delete.
fn is_disk_low(replica: &Replica) -> bool {
    replica.consensus.disk_space() == DiskSpace::LowButNeeded
}

impl Reads {
    /// How much longer than the request timeout any call may take, because it must wait for the delete that is being applied.
    pub fn time_behind_deletion(&self) -> Duration {
        match self.replica.consensus.store().load().in_hand() {
            HUGE_DELETE_BYTES.. => WAIT_BEHIND_DELETE,
            _ => Duration::ZERO,
        }
    }

    pub(super) async fn check_write_size(
        &self,
        caller: &Caller,
        command: &Command,
        budget: Budget,
        limits: ReadLimits<'_>,
    ) -> Result<WriteSize, NodeError> {
        // Catch up first. The space that a delete needs depends on the compacted revision, and a client may just have
        // compacted through another member.
        self.barrier(limits.deadline).await?;
        wait_for_room(limits.deadline, || {
            self.measure_write(caller, command, budget, limits)
        })
        .await
    }

    async fn measure_write(
        &self,
        caller: &Caller,
        command: &Command,
        budget: Budget,
        limits: ReadLimits<'_>,
    ) -> Result<Result<WriteSize, Shortage>, NodeError> {
        let space = is_disk_low(&self.replica).then(|| self.disk_budget.clone());
        let (store, caller, command) = (self.replica.store(), caller.clone(), command.clone());
        let measure = move || {
            let view = store.view()?;
            verdict::judge(view.auth(), &view, &caller, &command)?;
            let mut held_bytes = 0;
            if let Some(allowed) = budget.write_max() {
                let Some(bytes) = footprint::held_bytes(&view, &command, allowed)? else {
                    return Ok(Err(write_too_large(budget)));
                };
                held_bytes = bytes;
            }
            let claim = match space {
                Some(space) => space.claim_for_delete(&store, &view, &command)?.map(Some),
                None => Ok(None),
            };
            Ok(Ok(claim.map(|disk_space| WriteSize {
                disk_space,
                held_bytes,
            })))
        };
        match self.on_readers(measure, limits.wait()).await {
            Ok(checked) => checked,
            // Let a refused write through. The state machine repeats these checks, and reports errors in etcd's order.
            Err(NodeError::Refused(_)) => Ok(Ok(WriteSize::default())),
            Err(error) => Err(error),
        }
    }
}
