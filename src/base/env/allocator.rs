//! Makes the allocator return freed memory at once while the process is near its limit.
//!
//! jemalloc normally keeps freed pages for ten seconds, because reusing them is faster. But with large messages, those
//! pages can add up to more than the memory that is in use.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of threads and files"
)]

use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, io, thread};

/// The fastest growth in memory use that polling must keep up with.
const BYTES_PER_SECOND_MAX: u32 = 2 << 30;
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

static LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);
static SET_EAGER: Mutex<Option<fn(bool)>> = Mutex::new(None);

/// Registers the function that turns the immediate return of memory on and off. Only a binary knows its allocator.
pub fn register(set_eager: fn(bool)) {
    *SET_EAGER.lock() = Some(set_eager);
}

/// Watches the process's memory until it exits. Does nothing if no allocator is registered. A later call changes the limit.
pub fn keep_within(limit: usize) -> io::Result<()> {
    LIMIT.store(limit, Relaxed);
    let Some(set_eager) = SET_EAGER.lock().take() else {
        return Ok(());
    };
    let watch = move || {
        let mut was_eager = false;
        loop {
            let spare = (LIMIT.load(Relaxed) / 2).checked_sub(anonymous_bytes().unwrap_or(0));
            // Set eager mode again on every pass, because new threads can create new arenas.
            if spare.is_none() || was_eager {
                set_eager(spare.is_none());
            }
            was_eager = spare.is_none();
            let time_left =
                spare.map(|bytes| Duration::from_secs(bytes as u64) / BYTES_PER_SECOND_MAX);
            thread::sleep(
                time_left
                    .unwrap_or(INTERVAL_MAX)
                    .clamp(INTERVAL_MIN, INTERVAL_MAX),
            );
        }
    };
    thread::Builder::new()
        .name("allocator".to_owned())
        .spawn(watch)
        .map(drop)
}

/// Resident memory without mapped files, which the kernel can drop.
fn anonymous_bytes() -> Option<usize> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages = |field| statm.split(' ').nth(field)?.parse::<usize>().ok();
    Some(pages(1)?.saturating_sub(pages(2)?) * rustix::param::page_size())
}
