//! Lets a thread that must never wait for the disk try a read anyway.

use std::cell::Cell;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    MayWait,
    Trying,
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::MayWait) };
}

/// Runs `read` with only the memtables and the block cache. Returns `None` if `read` needed the disk, even if `read`
/// ignored the resulting error.
pub fn from_memory<T>(read: impl FnOnce() -> T) -> Option<T> {
    let before = MODE.replace(Mode::Trying);
    let result = read();
    (MODE.replace(before) == Mode::Trying).then_some(result)
}

pub(super) fn is_on() -> bool {
    MODE.get() != Mode::MayWait
}

pub(super) fn note_miss() {
    if is_on() {
        MODE.set(Mode::Missed);
    }
}
