//! Counts the live keys of a state in the background, while the member already serves.
//!
//! That takes a processor and the disk for seconds per gigabyte, so housekeeping starts it once the
//! member has caught up with the others.

use super::applier::{SharedStore, Workers};
use crate::mvcc::{KeyCensus, Store};
use crate::state_machine::StateMachine;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// Cheap to clone.
#[derive(Clone)]
pub(in crate::raft) struct KeyCounter {
    machine: Arc<Mutex<StateMachine>>,
    store: SharedStore,
    workers: Workers,
    /// The store whose keys were last counted, or are being counted.
    begun: Arc<Mutex<Weak<Store>>>,
}

impl KeyCounter {
    pub(super) fn new(
        machine: Arc<Mutex<StateMachine>>,
        store: SharedStore,
        workers: Workers,
    ) -> Self {
        Self {
            machine,
            store,
            workers,
            begun: Arc::default(),
        }
    }

    /// Counts the keys of the current state, unless that was begun before. The state machine takes
    /// over the result if it still has the same state then.
    pub(in crate::raft) fn start(&self) {
        let store = self.store.load();
        if store.is_counted() {
            return;
        }
        let store = Arc::downgrade(&store);
        let mut begun = self.begun.lock();
        if begun.ptr_eq(&store) {
            return;
        }
        *begun = store.clone();
        let machine = Arc::downgrade(&self.machine);
        let apply = self.workers.apply.clone();
        self.workers.keys.post(move || {
            let Some(store) = store.upgrade() else { return };
            // Stops when this is the store's last user: it was replaced, or the member stops.
            match KeyCensus::take(&store, || Arc::strong_count(&store) > 1) {
                Ok(None) => {}
                Ok(Some(census)) => apply.post(move || {
                    let Some(machine) = machine.upgrade() else {
                        return;
                    };
                    let mut machine = machine.lock();
                    if let Err(error) = machine.adopt(census) {
                        tracing::error!(%error, "cannot count live keys");
                    }
                }),
                // If the store is damaged, housekeeping stops the member. Otherwise each count goes
                // on walking its range.
                Err(error) => tracing::error!(%error, "cannot read live keys"),
            }
        });
    }
}
