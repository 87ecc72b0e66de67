//! [`Reads`]: reads from one view, linearizable or not.

use super::read_cost::is_short;
use crate::NodeError;
use crate::availability::AvailabilityWatch;
use crate::replica::Replica;
use quorate_base::canary::{Canary, planted};
use quorate_base::env::Worker;
use quorate_base::types::{RangeQuery, RangeResult, Revision};
use quorate_store::mvcc::{self, ReadView, RequestError, Store};
use quorate_store::state_machine::command::Txn;
use quorate_store::state_machine::{Caller, Reply, read_only_txn, verdict};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

pub struct Reads {
    pub(crate) replica: Arc<Replica>,
    pub(crate) availability: Arc<AvailabilityWatch>,
    /// The thread for reads that can take long.
    pub(crate) readers: Worker,
}

impl Reads {
    pub(crate) fn new(availability: &Arc<AvailabilityWatch>, readers: Worker) -> Self {
        Self {
            replica: availability.replica.clone(),
            availability: availability.clone(),
            readers,
        }
    }

    /// Reads a range, after a barrier unless it is `serializable`. The result, the returned revision and the
    /// permissions that are checked all come from the same view.
    pub async fn range(
        &self,
        caller: &Caller,
        query: RangeQuery,
        serializable: bool,
        deadline: Instant,
    ) -> Result<(Revision, RangeResult), NodeError> {
        self.current_enough(serializable, deadline).await?;
        let store = self.replica.store();
        if is_short(&query, || store.is_counted()) {
            match read_range(&store, caller, &query, true) {
                // Even a short range is slow if it has to skip many deleted keys.
                Err(RequestError::Failed(error)) if error.is_tombstone_limit() => {}
                outcome => return outcome.map_err(read_error),
            }
        }
        let caller = caller.clone();
        let read = move || read_range(&store, &caller, &query, false);
        self.on_readers(read, deadline).await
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
        self.read(caller, deadline, move |view, caller| {
            verdict::judge_txn(view.auth(), view, caller, &txn)?;
            Ok(read_only_txn(view, &txn)?)
        })
        .await
    }

    /// Returns once this member's state includes everything acknowledged before the call.
    pub async fn barrier(&self, deadline: Instant) -> Result<(), NodeError> {
        let wait = || self.availability.barrier.wait(deadline);
        self.availability.while_serving(wait).await.map(drop)
    }

    /// Waits until the state is fresh enough for a read. A linearizable read waits for a barrier. A serializable read
    /// only waits until this member has replayed what it had committed before its last restart, which is needed because
    /// the state isn't synced on every write.
    pub(crate) async fn current_enough(
        &self,
        serializable: bool,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        // Planted bug: skip the barrier.
        if (!serializable && !planted(Canary::StaleRead))
            || self.availability.lags_relayed_responses()
        {
            return self.barrier(deadline).await;
        }
        timeout_at(deadline, self.availability.readable()).await?
    }

    /// Reads one view on the readers' thread. `read` must check the caller's permissions.
    pub(crate) fn read<T: Send + 'static>(
        &self,
        caller: &Caller,
        deadline: Instant,
        read: impl FnOnce(&ReadView<'_>, &Caller) -> Result<T, RequestError> + Send + 'static,
    ) -> impl Future<Output = Result<T, NodeError>> {
        let (store, caller) = (self.replica.store(), caller.clone());
        self.on_readers(move || read(&store.view()?, &caller), deadline)
    }

    async fn on_readers<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, RequestError> + Send + 'static,
        deadline: Instant,
    ) -> Result<T, NodeError> {
        let _slot = self.replica.meters.long_read()?;
        // A read that times out or is cancelled is skipped when its turn comes.
        let outcome = timeout_at(deadline, self.readers.run(read)).await?;
        outcome.map_err(|_| NodeError::Stopped)?.map_err(read_error)
    }
}

/// Reads a range. Also returns the revision of the view that it was read from.
fn read_range(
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
    verdict::may_read(view.auth(), caller, &query.range)?;
    let found = view.range(query);
    // Count rejected reads too, but not failed ones. A failed inline read is retried on the readers' thread and counted
    // there.
    if !matches!(found, Err(RequestError::Failed(_))) {
        store.meters().ranges.increment();
    }
    Ok((view.revision(), found?))
}

pub(super) fn read_error(error: RequestError) -> NodeError {
    match error.into_refusal() {
        Ok(refusal) => NodeError::Refused(refusal),
        Err(error) => unreadable(&error),
    }
}

pub(crate) fn unreadable(error: &mvcc::Error) -> NodeError {
    tracing::error!(%error, "cannot read the store");
    NodeError::Corrupt
}
