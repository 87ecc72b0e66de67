//! Paces the zero-filling of the next segment at twice the rate at which the log fills the current
//! one.
//!
//! Filling at full speed would make the log's durable writes wait behind zeros that aren't needed
//! yet. That would happen at every new segment and last as long as it takes to write 16 MiB. With
//! three members on one disk, writes took 12 to 27 ms during that tenth of a second.
//!
//! A fixed rate doesn't work either, because the log can grow faster than any rate that keeps the
//! disk responsive. The next segment wouldn't be ready in time, and the writer would have to fill
//! one itself while clients wait.

use parking_lot::{Condvar, Mutex};

/// Zeros written per byte of the log.
const ZEROS_PER_BYTE: u64 = 2;
/// The number of zero bytes per write, small enough that the log's own writes never wait long. Larger writes give more
/// throughput on a disk with slow syncs, so they are used when the log is about to need the next segment or is already
/// waiting for it.
const PIECE_BYTES: u64 = 256 << 10;
pub(super) const LARGE_PIECE_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct Prefill {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// How many bytes of the next segment should be filled by now. `None` means all of them.
    due: Option<u64>,
    /// The filling thread sleeps until `due` reaches this value, and isn't woken earlier.
    wanted: Option<u64>,
    /// The filling thread has something else to do first.
    interrupted: bool,
    stopped: bool,
}

impl State {
    fn is_due(&self, filled: u64) -> bool {
        self.due.is_none_or(|due| due >= filled)
    }
}

/// What the filling thread does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Write this many zeros.
    Fill(u64),
    /// Do other work first, then ask again.
    Interrupted,
    Stop,
}

impl Prefill {
    /// Restarts the pacing when the log starts a new segment. The next segment must be ready by the time this one is
    /// full.
    pub(super) fn begin(&self) {
        self.state.lock().due = Some(0);
    }

    /// Reports how many bytes of the current segment the log has written.
    pub(super) fn written(&self, bytes: u64) {
        let mut state = self.state.lock();
        if state.due.is_some() {
            state.due = Some(bytes.saturating_mul(ZEROS_PER_BYTE));
            if state.wanted.is_some_and(|wanted| state.is_due(wanted)) {
                self.changed.notify_all();
            }
        }
    }

    /// Lifts the rate limit, because the next segment is needed as soon as possible.
    pub(super) fn hurry(&self) {
        self.change(|state| state.due = None);
    }

    /// Makes the filling thread do its other work first.
    pub(super) fn interrupt(&self) {
        self.change(|state| state.interrupted = true);
    }

    /// Stops the filling permanently.
    pub(super) fn stop(&self) {
        self.change(|state| state.stopped = true);
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// Called by the filling thread after it has written `filled` bytes. Waits until there is
    /// something to do.
    pub(super) fn next(&self, filled: u64) -> Next {
        let mut state = self.state.lock();
        state.wanted = Some(filled);
        self.changed.wait_while(&mut state, |state| {
            !state.stopped && !state.interrupted && !state.is_due(filled)
        });
        state.wanted = None;
        if state.stopped {
            Next::Stop
        } else if std::mem::take(&mut state.interrupted) {
            Next::Interrupted
        } else if state.is_due(filled + LARGE_PIECE_BYTES) {
            Next::Fill(LARGE_PIECE_BYTES)
        } else {
            Next::Fill(PIECE_BYTES)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn zero_filling_of_the_next_segment_is_paced_by_log_writes() {
        const PIECE: u64 = PIECE_BYTES;
        let prefill = Prefill::default();
        assert_eq!(prefill.next(1 << 40), Next::Fill(LARGE_PIECE_BYTES));
        prefill.begin();
        assert_eq!(
            prefill.next(0),
            Next::Fill(PIECE),
            "the first chunk must not wait"
        );
        let (says, said) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for filled in [PIECE, PIECE, 2 * PIECE, 3 * PIECE, 4 * PIECE] {
                    says.send(prefill.next(filled)).unwrap();
                }
            });
            prefill.written(PIECE / 2 - 1);
            assert!(said.try_recv().is_err());
            prefill.interrupt();
            assert_eq!(said.recv().unwrap(), Next::Interrupted);
            prefill.written(PIECE / 2);
            assert_eq!(said.recv().unwrap(), Next::Fill(PIECE));
            prefill.written(3 * PIECE);
            let behind = said.recv().unwrap();
            assert_eq!(behind, Next::Fill(LARGE_PIECE_BYTES));
            assert_eq!(said.recv().unwrap(), Next::Fill(PIECE));
            prefill.stop();
            assert!(matches!(said.recv().unwrap(), Next::Fill(_) | Next::Stop));
        });
        assert_eq!(prefill.next(0), Next::Stop);
    }
}
