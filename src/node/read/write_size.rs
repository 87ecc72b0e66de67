//! Rejects a write that can never fit in this member's memory, before it is proposed.

use super::api::Reads;
use super::turn::ReadLimits;
use crate::NodeError;
use quorate_store::state_machine::{Caller, Command, footprint, verdict};

impl Reads {
    /// Whether the command needs [`Self::check_write_size`]. Small ones must not queue behind lists.
    pub fn may_be_too_large(&self, command: &Command) -> bool {
        self.replica.memory.budget.limit.is_some()
            && footprint::may_be_large(command)
            && !self.replica.store().view().is_ok_and(|view| {
                footprint::is_clearly_small(&view.with_tombstone_limit(), command)
            })
    }

    pub async fn check_write_size(
        &self,
        caller: &Caller,
        command: &Command,
        limits: ReadLimits<'_>,
    ) -> Result<(), NodeError> {
        let budget = self.replica.memory.budget;
        let Some((limit, allowed)) = budget.limit.zip(budget.write_max()) else {
            return Ok(());
        };
        // The size depends on the last compaction, which may have gone through another member.
        self.barrier(limits.deadline).await?;
        let (store, caller, command) = (self.replica.store(), caller.clone(), command.clone());
        let measure = move || {
            let view = store.view()?;
            verdict::judge(view.auth(), &view, &caller, &command)?;
            footprint::exceeds(&view, &command, allowed)
        };
        match self.on_readers(measure, limits.wait()).await {
            Ok(true) => Err(NodeError::WriteTooLarge {
                allowed_mib: allowed >> 20,
                limit_mib: limit >> 20,
            }),
            // The state machine repeats these checks, in etcd's order.
            Ok(false) | Err(NodeError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
