//! The handles through which the applier and its background jobs reach the state.

use arc_swap::ArcSwap;
use quorate_base::env::Worker;
use quorate_store::mvcc::Store;
use std::sync::Arc;

/// The store that readers use. Installing a snapshot replaces it atomically.
pub type SharedStore = Arc<ArcSwap<Store>>;

/// The threads that work on the state.
#[derive(Clone)]
pub struct Workers {
    pub apply: Worker,
    /// Counts all live keys in the background.
    pub keys: Worker,
}

impl Workers {
    #[cfg(test)]
    pub(crate) fn inline() -> Self {
        Self {
            apply: Worker::inline(),
            keys: Worker::inline(),
        }
    }
}
