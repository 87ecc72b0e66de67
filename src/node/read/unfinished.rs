//! Runs the long reads of a transaction that has been applied. Like any other list, they are queued on the readers'
//! thread, share it fairly, and are paced.

use super::api::{Reads, unreadable};
use super::queue::{LIST_COST, PAGE_COST};
use super::turn::ReadLimits;
use crate::NodeError;
use quorate_base::fair_queue::flow;
use quorate_base::memory::{Allowance, Reservation};
use quorate_store::state_machine::{Caller, Outcome};

impl Reads {
    /// Turns an [`Outcome::UnfinishedTxn`] into an [`Outcome::Txn`], and passes any other outcome on. Keep the reservation
    /// until the response is sent.
    pub async fn finish(
        &self,
        outcome: Outcome,
        limits: ReadLimits<'_>,
    ) -> Result<(Outcome, Option<Reservation>), NodeError> {
        let Outcome::UnfinishedTxn(txn) = outcome else {
            return Ok((outcome, None));
        };
        let finished = if self.replica.memory.budget().limit.is_some() {
            // The write reserved this memory before it was proposed. Waiting for more while holding that could deadlock.
            let read = move || Ok(txn.finish(&mut Allowance::default())?);
            let finished = Box::pin(self.on_readers(read, limits.wait())).await;
            finished.map(|outcome| (outcome, None))
        } else {
            let read = self.in_turn(limits, LIST_COST, move |_, it| Ok(txn.finish(it)?));
            let finished = Box::pin(read).await;
            finished.map(|(outcome, memory)| (outcome, Some(memory)))
        };
        let (outcome, memory) = finished.map_err(after_write)?;
        Ok((Outcome::Txn(outcome), memory))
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
