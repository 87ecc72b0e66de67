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
    while let Ok(range) = worker.run(cgroup::memory_limit_range).await {
        // A limit also seems to be gone while the process has no file descriptor left.
        if let (Some(range), Some(current)) = (range, memory.budget().limit)
            && !range.contains(&(current as u64))
            && let Ok(bytes) = usize::try_from(*range.end())
        {
            tracing::info!(bytes, "the memory limit has changed");
            memory.set_budget(Budget { limit: Some(bytes) });
            // Only the first call can fail.
            allocator::keep_within(bytes).ok();
        }
        sleep(INTERVAL).await;
    }
}
