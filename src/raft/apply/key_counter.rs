//! Counts the state's live keys in the background, while the member is already serving.
//!
//! Counting keeps a CPU and the disk busy for seconds per gigabyte, so housekeeping starts it only
//! after the member has caught up.

use super::handles::{SharedStore, Workers};
use parking_lot::Mutex;
use quorate_store::mvcc::{KeyCensus, Store};
use quorate_store::state_machine::StateMachine;
use std::sync::{Arc, Weak};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct KeyCounter {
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

    /// Starts counting the keys of the current state. Each store is counted once, unless it requests a recount. The
    /// state machine adopts the result if its state hasn't been replaced by then.
    pub(crate) fn start(&self) {
        let store = self.store.load();
        let is_requested = store.take_census_request();
        if store.is_counted() && !is_requested {
            return;
        }
        let store = Arc::downgrade(&store);
        let mut begun = self.begun.lock();
        if begun.ptr_eq(&store) && !is_requested {
            return;
        }
        *begun = store.clone();
        let machine = Arc::downgrade(&self.machine);
        let apply = self.workers.apply.clone();
        self.workers.keys.post(move || {
            let Some(store) = store.upgrade() else { return };
            // Abort the count once this job holds the last reference to the store, which means that the store was
            // replaced or the member is stopping.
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
                // If the store is corrupt, housekeeping stops the member. Otherwise, requests for a key count continue
                // to work by scanning their range.
                Err(error) => tracing::error!(%error, "cannot read live keys"),
            }
        });
    }
}
