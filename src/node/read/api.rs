//! [`Reads`]: reads from one view, linearizable or not.

use super::long_txn::Lane;
use super::queue::{LIST_COST, ReadQueue, Wait};
use crate::NodeError;
use crate::availability::AvailabilityWatch;
use crate::disk_budget::DiskBudget;
use crate::replica::Replica;
use quorate_base::canary::{Canary, planted};
use quorate_base::env::{Threads, Worker};
use quorate_base::fair_queue::flow;
use quorate_raft::Member;
use quorate_store::mvcc::{self, ReadView, RequestError};
use quorate_store::state_machine::Caller;
use quorate_store::storage::from_memory;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

pub struct Reads {
    pub(crate) replica: Arc<Replica>,
    pub(crate) availability: Arc<AvailabilityWatch>,
    pub(super) disk_budget: Arc<DiskBudget>,
    /// Where writes with long compares or deletes, and those with long lists, take turns.
    pub(super) scans: Lane,
    pub(super) lists: Lane,
    /// The thread for reads that can take long.
    pub(super) queue: ReadQueue,
    /// The thread for short reads that began on Raft's loop, but have to wait for the disk.
    pub(super) short_reader: Worker,
    /// The thread that reads leases and tokens, which must not wait behind lists.
    pub(crate) own_reader: Worker,
    /// The thread that reads for watchers, so that they and lists don't wait for each other.
    pub(crate) watch_reader: Worker,
}

impl Reads {
    pub(crate) fn new(
        availability: &Arc<AvailabilityWatch>,
        threads: &dyn Threads,
        disk_budget: Arc<DiskBudget>,
    ) -> std::io::Result<Self> {
        Ok(Self {
            replica: availability.replica.clone(),
            availability: availability.clone(),
            disk_budget,
            scans: Lane::default(),
            lists: Lane::default(),
            queue: ReadQueue::new(
                threads.worker("readers")?,
                availability.replica.pacing.clone(),
            ),
            short_reader: threads.worker("short-reader")?,
            own_reader: threads.worker("own-reader")?,
            watch_reader: threads.worker("watch-reader")?,
        })
    }

    /// Returns once this member's state includes everything acknowledged before the call.
    pub async fn barrier(&self, deadline: Instant) -> Result<(), NodeError> {
        let wait = || self.availability.barrier.wait(deadline);
        self.availability.while_serving(wait).await.map(drop)
    }

    /// Lists the members linearizably. Raft already uses a change before it is committed, but clients must not see that.
    pub async fn members(&self, deadline: Instant) -> Result<Vec<Member>, NodeError> {
        self.barrier(deadline).await?;
        let members = self.replica.consensus.committed_members();
        let members = timeout_at(deadline, members).await?;
        members.ok_or(NodeError::Stopped)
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

    /// Runs a short read on this thread. On Raft's loop, it returns `None` instead of waiting for the disk.
    pub(super) fn read_here<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        match self.replica.consensus.shares_callers_thread() {
            true => from_memory(read),
            false => Some(read()),
        }
    }

    /// Runs the read that [`Self::read_here`] has given up.
    pub(super) async fn read_aside<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NodeError> {
        let read = timeout_at(deadline, self.short_reader.run(read)).await?;
        read.map_err(|_| NodeError::Stopped)
    }

    /// Reads one view on the readers' thread. `read` must check the caller's permissions.
    pub(crate) fn read<T: Send + 'static>(
        &self,
        caller: &Caller,
        deadline: Instant,
        read: impl FnOnce(&ReadView<'_>, &Caller) -> Result<T, RequestError> + Send + 'static,
    ) -> impl Future<Output = Result<T, NodeError>> {
        let (store, caller) = (self.replica.store(), caller.clone());
        let wait = Wait {
            flow: flow(caller.name().unwrap_or(""), ""),
            cost: LIST_COST,
            is_flood: false,
            deadline: Some(deadline),
            stall_timeout: deadline - Instant::now(),
        };
        self.on_readers(move || read(&store.view()?, &caller), wait)
    }

    pub(super) async fn on_readers<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, RequestError> + Send + 'static,
        wait: Wait,
    ) -> Result<T, NodeError> {
        let _slot = self.replica.meters.long_read()?;
        self.queue.run(read, wait).await?.map_err(read_error)
    }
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
