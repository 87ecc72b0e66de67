//! Follows the cgroup's memory limit, because Kubernetes resizes pods in place.

use crate::replica::Replica;
use crate::schedule::{Check, Facts};
use quorate_base::env::{Worker, allocator, cgroup};
use quorate_base::memory::Budget;
use quorate_raft::log::LogOptions;
use quorate_store::mvcc::Store;
use quorate_store::state_machine::StateOptions;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The shortest time between two searches for a limit while there is none. A search reads about ten files.
const SEARCH_GAP: Duration = Duration::from_secs(4);

pub(super) struct CgroupLimit<'a> {
    replica: &'a Replica,
    worker: &'a Worker,
    resized: Weak<Store>,
    read: Option<Instant>,
}

impl<'a> CgroupLimit<'a> {
    pub(super) fn new(replica: &'a Replica, worker: &'a Worker) -> Self {
        Self {
            replica,
            worker,
            resized: Weak::new(),
            read: None,
        }
    }
}

impl Check for CgroupLimit<'_> {
    async fn check(&mut self, _: &Facts) {
        let replica = self.replica;
        let earlier = replica.memory.budget().limit.map(|it| it as u64);
        if earlier.is_none() && self.read.is_some_and(|it| it.elapsed() < SEARCH_GAP) {
            return;
        }
        self.read = Some(Instant::now());
        let Ok(limit) = self
            .worker
            .run(move || cgroup::memory_limit_after(earlier))
            .await
        else {
            return;
        };
        let budget = Budget {
            limit: limit.and_then(|it| usize::try_from(it).ok()),
        };
        let has_changed = budget != replica.memory.budget();
        if has_changed {
            adopt(replica, budget);
        }
        // Also resize a new store. Installing a snapshot replaces the store, and the new one has the sizes from
        // startup.
        let store = Arc::downgrade(&replica.store());
        if has_changed || !store.ptr_eq(&self.resized) {
            self.resized = store.clone();
            let mut options = StateOptions::default().within(budget);
            options.engine.stagger_flushes(replica.identity.member_id);
            let resize = move || store.upgrade().map(|it| it.resize(&options));
            if let Ok(Some(Err(error))) = self.worker.run(resize).await {
                tracing::warn!(%error, "cannot save the new size of the memtables");
            }
        }
    }

    /// Reads need memory too, so a member that has a limit follows it even while nothing is written.
    fn patience(&self) -> Duration {
        let limit = self.replica.memory.budget().limit;
        limit.map_or(Duration::MAX, |_| Duration::ZERO)
    }
}

/// Applies the budget to everything except the store, because resizing the store can block.
fn adopt(replica: &Replica, budget: Budget) {
    match budget.limit {
        Some(bytes) => tracing::info!(bytes, "the memory limit has changed"),
        None => tracing::info!("the memory limit was removed"),
    }
    replica.memory.set_budget(budget);
    let cache_bytes = budget.buffer(LogOptions::default().cache_bytes);
    replica.log().resize_cache(cache_bytes);
    if let Err(error) = allocator::keep_within(budget.limit.unwrap_or(usize::MAX)) {
        tracing::warn!(%error, "cannot start the thread that returns freed memory");
    }
}
