//! The `quorate` binary. It only calls [`quorate::program`].

use std::process::ExitCode;
use tikv_jemallocator::Jemalloc;

/// jemalloc also replaces `malloc` for RocksDB's C++ code. It saves a tenth of a put's CPU time (docs/performance.md).
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    quorate::program::run()
}
