//! Collects the history during a run. All clients share one recorder.

use super::operation::Operation;
use super::request::Request;
use super::roll_call::RollCallAnswer;
use super::timeline::{Life, LifeChange, LinkChange, Sample, Window};
use super::watch::WatchStream;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// A handle to the history so far. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Recorder {
    start: Instant,
    notes: Arc<Mutex<Notes>>,
}

/// The history so far, in the order in which it was recorded.
#[derive(Clone, Debug, Default)]
pub struct Notes {
    pub operations: Vec<Operation>,
    pub watches: Vec<WatchStream>,
    pub requests: Vec<Request>,
    pub roll_calls: Vec<RollCallAnswer>,
    pub windows: Vec<Window>,
    pub links: Vec<LinkChange>,
    pub lives: Vec<LifeChange>,
    pub samples: Vec<Sample>,
    /// The last revision that each watcher received, in an event or a progress notification.
    told: BTreeMap<String, i64>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            notes: Arc::default(),
        }
    }
}

impl Recorder {
    /// Microseconds since the run began.
    pub fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Locks the history. It stays usable after a writer panics, because a writer only adds complete entries.
    pub fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    pub fn operation(&self, operation: Operation) {
        self.notes().operations.push(operation);
    }

    /// Records that a member's process has changed state.
    pub fn life(&self, node: usize, life: Life) {
        let at = self.now();
        self.notes().lives.push(LifeChange { at, node, life });
    }

    /// Records that a watcher has received everything up to `revision`.
    pub fn record_progress(&self, watcher: &str, revision: i64) {
        let mut notes = self.notes();
        if let Some(told) = notes.told.get_mut(watcher) {
            *told = (*told).max(revision);
        } else {
            notes.told.insert(watcher.to_owned(), revision);
        }
    }

    /// The last revision that a watcher received, or 0.
    pub fn watcher_revision(&self, watcher: &str) -> i64 {
        self.notes().told.get(watcher).copied().unwrap_or(0)
    }

    pub fn watch(&self, stream: WatchStream) {
        self.notes().watches.push(stream);
    }
}
