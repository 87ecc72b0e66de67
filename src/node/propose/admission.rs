//! Decides whether a write is admitted to the log. [`Writes::submit`] lists the checks in order.
//!
//! The server has already received and validated the request, identified the caller, and decided not to relay the call.
//! After admission, a write is rejected only if its batch can't reach a leader
//! ([`rejects_clients`](crate::availability::Availability::rejects_clients)).

use super::api::Writes;
use super::batch::IfCutOff;
use super::key_length;
use super::proposer::Requester;
use crate::NodeError;
use crate::read::{ReadLimits, Reserved};
use quorate_base::memory::{Budget, Reservation};
use quorate_store::state_machine::{Caller, Command, Reply};
use std::time::Duration;
use tokio::time::Instant;

/// The terms for a write that can need memory, disk space or a turn.
pub struct Reserving<'a> {
    /// The write is rejected if its reply wouldn't fit in this budget.
    pub budget: Budget,
    pub limits: ReadLimits<'a>,
    /// Called once everything is reserved, with the reply's memory and [`Reserved::extra_time`]. Returns the deadline
    /// for the rest of the write.
    pub reserved: &'a mut (dyn FnMut(Option<Reservation>, Option<Duration>) -> Instant + Send),
}

impl Writes {
    /// Like [`Self::propose_from`], for a command that can be large or slow to apply.
    pub fn propose_reserving(
        &self,
        requester: Requester<'_>,
        caller: &Caller,
        command: Command,
        reserving: Reserving<'_>,
    ) -> impl Future<Output = Result<Reply, NodeError>> {
        let deadline = reserving.limits.deadline;
        self.submit(
            requester,
            caller,
            command,
            deadline,
            Some(reserving),
            IfCutOff::Reject,
        )
    }

    /// Admits a command, and waits for its reply.
    pub(super) async fn submit(
        &self,
        requester: Requester<'_>,
        caller: &Caller,
        command: Command,
        mut deadline: Instant,
        reserving: Option<Reserving<'_>>,
        if_cut_off: IfCutOff,
    ) -> Result<Reply, NodeError> {
        let (reads, replica) = (&self.reads, &self.reads.replica);
        // 1. There is memory, disk space and a turn for it. These stay reserved until it is applied.
        let mut held: Reserved;
        if let Some(it) = reserving {
            held = reads
                .reserve(caller, &command, it.budget, it.limits)
                .await?;
            deadline = (it.reserved)(held.reply_memory.take(), held.extra_time);
        }
        // 2. This member can serve.
        if if_cut_off == IfCutOff::Reject {
            reads.availability.can_serve().await?;
        }
        let _pending = replica.meters.proposals_pending.raised();
        let failed = |_: &NodeError| replica.meters.proposals_failed.increment();
        // 3. The caller's permissions, the alarms, the quotas of prefixes and the storage quota allow it.
        let refused = self.alarms.refused(caller, &command, deadline).await;
        if let Some(refusal) = refused.inspect_err(failed)? {
            return Ok(Reply {
                revision: replica.revision(),
                result: Err(refusal),
            });
        }
        // 4. The cluster has its first feature level.
        let has_floor = replica.wait_for_floor(&command, deadline).await;
        has_floor.inspect_err(failed)?;
        // 5. Its keys aren't too long for the memory limit.
        key_length::check(&command, replica.memory.budget()).inspect_err(failed)?;
        // 6. The queue has room for this client's write.
        (self.proposer)
            .enqueue(requester, caller.clone(), command, deadline, if_cut_off)
            .await
            .inspect_err(|error| replica.meters.count_rejected(*error))
            .inspect_err(failed)
    }
}
