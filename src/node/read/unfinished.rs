//! Runs the long reads of a transaction that has been applied. They wait, share and are paced like any other list.

use super::api::Reads;
use super::queue::LIST_COST;
use super::turn::ReadLimits;
use crate::NodeError;
use quorate_base::memory::{Allowance, Reservation};
use quorate_store::state_machine::Outcome;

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
        match finished {
            Ok((outcome, memory)) => Ok((Outcome::Txn(outcome), memory)),
            Err(error) if error.is_unknown_outcome() => Err(error),
            // The other errors promise that nothing has changed, so a client would repeat the write.
            Err(_) => Err(NodeError::Timeout),
        }
    }
}
