//! Whether one of the connections to a peer works.

use quorate_base::telemetry::metrics::Gauge;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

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

    /// Marks a silent connection as down when it is closed. Otherwise it would keep calls from dialing a new one.
    pub(super) fn closed(&self) {
        if self.get() == LinkState::Silent {
            self.set(LinkState::Down);
        }
    }
}
