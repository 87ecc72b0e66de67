//! The memory budget and its pools.

use quorate_base::memory::{Memory, Pool};
use quorate_base::telemetry::metrics::{Kind, Page};

pub(super) fn write(page: &mut Page, memory: &Memory) {
    page.gauge(
        "quorate_memory_limit_bytes",
        "The memory limit that the member plans with, or 0 if there is none.",
        memory.budget().limit.unwrap_or(0),
    );
    let mut by_pool = |name, help, value: &dyn Fn(Pool) -> u64| {
        page.family(name, Kind::Gauge, help);
        for pool in Pool::ALL {
            page.sample(name, &[("pool", pool.name())], value(pool));
        }
    };
    by_pool(
        "quorate_memory_pool_bytes",
        "Size of each pool for messages in flight, or 0 if they are not counted.",
        &|pool| memory.budget().pool(pool).unwrap_or(0) as u64,
    );
    by_pool(
        "quorate_memory_reserved_bytes",
        "Memory that messages in flight hold in each pool.",
        &|pool| memory.level(pool).used as u64,
    );
    by_pool(
        "quorate_memory_waiting",
        "Number of calls waiting for room in each pool.",
        &|pool| memory.level(pool).waiting,
    );
    page.counter(
        "quorate_memory_evictions_total",
        "Calls that were ended because their client was too slow while memory was short.",
        memory.evictions.value(),
    );
}
