//! Whether one of the connections to a peer works.

use futures_util::task::AtomicWaker;
use quorate_base::telemetry::metrics::Gauge;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::task::Waker;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkState {
    /// The connection works, or hasn't been tried yet.
    Working,
    /// Open, but a response is overdue. A call that is sent now would probably be lost.
    Silent,
    /// Lost or not opened. The next call dials again.
    Down,
}

#[derive(Debug, Default)]
pub(super) struct LinkHealth {
    state: AtomicU8,
    /// The forwarded batches whose outcome would be unknown if the connection were closed now.
    pub(super) batches: Gauge,
    is_doubted: AtomicBool,
    watchdog: AtomicWaker,
}

impl LinkHealth {
    pub(super) fn get(&self) -> LinkState {
        match self.state.load(Relaxed) {
            0 => LinkState::Working,
            1 => LinkState::Silent,
            _ => LinkState::Down,
        }
    }

    pub(super) fn set(&self, state: LinkState) {
        self.state.store(state as u8, Relaxed);
    }

    /// Makes the watchdog test the connection, even if it is unused.
    pub(super) fn doubt(&self) {
        self.is_doubted.store(true, Relaxed);
        self.watchdog.wake();
    }

    /// Whether there was a doubt since the last call. The next one wakes `watchdog`.
    pub(super) fn take_doubt(&self, watchdog: &Waker) -> bool {
        self.watchdog.register(watchdog);
        self.is_doubted.swap(false, Relaxed)
    }

    /// Marks a silent connection as down when it is closed. Otherwise it would keep calls from dialing a new one.
    pub(super) fn closed(&self) {
        if self.get() == LinkState::Silent {
            self.set(LinkState::Down);
        }
    }
}
