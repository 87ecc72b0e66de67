//! What [`Node`] offers: reads of one view, linearizable or not.

use super::read_cost::is_short;
use crate::canary::{Canary, planted};
use crate::mvcc::{self, RequestError, Store};
use crate::node::{Node, NodeError};
use crate::state_machine::command::Txn;
use crate::state_machine::{Caller, Reply, read_only_txn, verdict};
use crate::types::{RangeQuery, RangeResult, Revision};
use tokio::time::{Instant, timeout_at};

impl Node {
    /// Answers a range from one view. Unless `serializable`, after a read-index barrier.
    /// The revision is the view's, for the header, and so are the rights by which the caller is judged.
    pub async fn range(
        &self,
        caller: &Caller,
        query: RangeQuery,
        serializable: bool,
        deadline: Instant,
    ) -> Result<(Revision, RangeResult), NodeError> {
        self.current_enough(serializable, deadline).await?;
        let store = self.store();
        if is_short(&query, || store.is_counted()) {
            match ranged(&store, caller, &query, true) {
                // Where much was deleted even such a one takes its time.
                Err(RequestError::Failed(error)) if error.is_tombstone_limit() => {}
                outcome => return outcome.map_err(not_read),
            }
        }
        let caller = caller.clone();
        self.read(move || ranged(&store, &caller, &query, false), deadline)
            .await
    }

    /// Answers a transaction that holds only ranges (no nested transaction) from one view.
    pub async fn read_only_txn(
        &self,
        caller: &Caller,
        txn: Txn,
        serializable: bool,
        deadline: Instant,
    ) -> Result<Reply, NodeError> {
        self.current_enough(serializable, deadline).await?;
        let store = self.store();
        let caller = caller.clone();
        let read = move || {
            let view = store.view()?;
            verdict::judge_txn(view.rights(), &view, &caller, &txn)?;
            Ok(read_only_txn(&view, &txn)?)
        };
        self.read(read, deadline).await
    }

    /// Returns once this member's state includes everything acknowledged before the call.
    pub async fn read_barrier(&self, deadline: Instant) -> Result<(), NodeError> {
        self.while_serving(|| self.inner.barrier.wait(deadline))
            .await?;
        Ok(())
    }

    /// Linearizable: a barrier. Serializable: only that this member has replayed what it had
    /// committed before it was started, because its state is not fsynced per write.
    pub(in crate::node) async fn current_enough(
        &self,
        serializable: bool,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        // Planted: no barrier.
        if (!serializable && !planted(Canary::StaleRead)) || self.is_behind_its_answers() {
            return self.read_barrier(deadline).await;
        }
        match timeout_at(deadline, self.readable()).await {
            Ok(recovered) => recovered,
            Err(_) => Err(NodeError::Timeout),
        }
    }

    /// Returns once everything is applied that was committed when this member was last stopped.
    ///
    /// # Errors
    /// It stopped before.
    pub async fn recovered(&self) -> Result<(), NodeError> {
        if *self.inner.recovered.borrow() {
            return Ok(());
        }
        let mut recovered = self.inner.recovered.clone();
        match recovered.wait_for(|recovered| *recovered).await {
            Ok(_) => Ok(()),
            Err(_) => Err(NodeError::Stopped),
        }
    }

    /// Reads on the readers' thread.
    pub(in crate::node) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, RequestError> + Send + 'static,
        deadline: Instant,
    ) -> Result<T, NodeError> {
        let _place = self.inner.meters.long_read()?;
        // Given up at its deadline, or by its client, it is left out of the queue.
        match timeout_at(deadline, self.inner.readers.run(read)).await {
            Ok(Ok(outcome)) => outcome.map_err(not_read),
            Ok(Err(_)) => Err(NodeError::Stopped),
            Err(_) => Err(NodeError::Timeout),
        }
    }
}

/// The answer to a range, and the revision of the view that it is from.
fn ranged(
    store: &Store,
    caller: &Caller,
    query: &RangeQuery,
    must_be_quick: bool,
) -> Result<(Revision, RangeResult), RequestError> {
    let view = store.view()?;
    let view = match must_be_quick {
        true => view.with_tombstone_limit(),
        false => view,
    };
    verdict::may_read(view.rights(), caller, &query.range)?;
    let found = view.range(query);
    // Refused ones count too; a quick one that fails is tried again, and counted then.
    if !matches!(found, Err(RequestError::Failed(_))) {
        store.meters().ranges.increment();
    }
    Ok((view.revision(), found?))
}

pub(super) fn not_read(error: RequestError) -> NodeError {
    match error.into_refusal() {
        Ok(refusal) => NodeError::Refused(refusal),
        Err(error) => unreadable(&error),
    }
}

pub(in crate::node) fn unreadable(error: &mvcc::Error) -> NodeError {
    tracing::error!(%error, "cannot read the store");
    NodeError::Corrupt
}
