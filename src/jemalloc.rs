//! The binaries' allocator. The library doesn't impose it on other programs.

use tikv_jemalloc_ctl::{Access, AsName, arenas};
use tikv_jemallocator::Jemalloc;

/// jemalloc also replaces `malloc` for RocksDB's C++ code. docs/decisions.md says what it saves.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

pub(crate) fn register() {
    quorate_base::env::allocator::register(set_eager);
}

fn set_eager(is_eager: bool) {
    let delay_ms: isize = match is_eager {
        true => 0,
        false => b"opt.dirty_decay_ms\0".name().read().unwrap_or(0),
    };
    // The last arena is for huge allocations, and always returns them at once.
    for arena in 0..arenas::narenas::read().unwrap_or(0).saturating_sub(1) {
        // This fails for an arena that no thread has used yet.
        format!("arena.{arena}.dirty_decay_ms\0")
            .as_bytes()
            .name()
            .write(delay_ms)
            .ok();
    }
}
