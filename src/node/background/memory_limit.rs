//! Follows the cgroup's memory limit, because Kubernetes resizes pods in place.

use quorate_base::config::MemoryLimit;
use quorate_base::env::{Worker, allocator, cgroup};
use quorate_base::memory::{Budget, Memory};
use std::time::Duration;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(super) async fn follow(memory: &Memory, setting: MemoryLimit, worker: Worker) {
    // Without a limit at the start, connections get windows in which requests can't wait for memory.
    if setting != MemoryLimit::Cgroup || memory.budget().limit.is_none() {
        return;
    }
    while let Ok(limit) = worker.run(cgroup::memory_limit).await {
        // A limit also seems to be gone while the process has no file descriptor left.
        if let Some(bytes) = limit.and_then(|it| usize::try_from(it).ok())
            && memory.budget().limit != Some(bytes)
        {
            tracing::info!(bytes, "the memory limit has changed");
            memory.set_budget(Budget { limit: Some(bytes) });
            // Only the first call can fail.
            allocator::keep_within(bytes).ok();
        }
        sleep(INTERVAL).await;
    }
}
