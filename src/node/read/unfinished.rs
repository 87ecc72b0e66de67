//! Runs the long reads of a transaction that has been applied. Like any other list, they are queued on the readers'
//! thread, share it fairly, and are paced.

use super::api::{Reads, unreadable};
use super::queue::{LIST_COST, PAGE_COST};
use super::turn::ReadLimits;
use super::write_size::write_too_large;
use crate::NodeError;
use quorate_base::fair_queue::flow;
use quorate_base::memory::{Allowance, Budget, Pool, Reservation};
use quorate_store::state_machine::{Caller, Outcome};

impl Reads {
    /// Turns an [`Outcome::UnfinishedTxn`] into an [`Outcome::Txn`], and passes on any other complete outcome. `reserved`
    /// returns the memory that the write reserved, which may be too little: a different branch may have run than the one that
    /// was measured. Keep the returned reservation until the response is sent.
    pub async fn finish(
        &self,
        outcome: Outcome,
        reserved: impl FnOnce() -> Option<Reservation>,
        budget: Budget,
        limits: ReadLimits<'_>,
    ) -> Result<(Outcome, Option<Reservation>), NodeError> {
        let txn = match outcome {
            Outcome::UnfinishedTxn(txn) => txn,
            Outcome::Omitted { .. } => return Err(NodeError::AppliedWithoutReply),
            outcome => return Ok((outcome, None)),
        };
        let has_written = txn.has_written();
        let reserved = reserved().unwrap_or_else(|| self.replica.memory.reserve(Pool::Responses));
        let bytes_max = budget.reply_max().filter(|_| txn.is_limited);
        let bytes_max = bytes_max.map(|it| it.saturating_mul(limits.copies));
        let read = self.in_turn_from(reserved, bytes_max, limits, LIST_COST, move |_, it| {
            Ok(txn.finish(it)?)
        });
        match Box::pin(read).await.map_err(after_write)? {
            Some((outcome, memory)) => Ok((Outcome::Txn(outcome), Some(memory))),
            None if has_written => Err(NodeError::AppliedWithoutReply),
            None => Err(write_too_large(budget)),
        }
    }

    /// Like [`Self::finish`], for reads that return only a few pairs. It waits for its turn however long that takes.
    pub async fn finish_without_deadline(
        &self,
        outcome: Outcome,
        caller: &Caller,
        remote: &str,
    ) -> Result<Outcome, NodeError> {
        let Outcome::UnfinishedTxn(txn) = outcome else {
            return Ok(outcome);
        };
        let read = move || txn.finish(&mut Allowance::default());
        let kind = (flow(caller.name().unwrap_or(""), remote), PAGE_COST);
        let finished = Box::pin(self.queue.run_untimed(read, kind, false)).await;
        let finished = finished.and_then(|it| it.map_err(|error| unreadable(&error)));
        finished.map(Outcome::Txn).map_err(after_write)
    }
}

/// Converts an error that occurred after the write was applied into one with an unknown outcome. Most errors promise
/// that nothing has changed, so a client would repeat the write.
fn after_write(error: NodeError) -> NodeError {
    match error.is_unknown_outcome() {
        true => error,
        false => NodeError::Timeout,
    }
}
