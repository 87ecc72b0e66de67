//! Tells the clients whether there is a lull, in which they skip some of their calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether there is a lull. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Tempo {
    has_lulls: Arc<AtomicBool>,
    is_lull: Arc<AtomicBool>,
}

impl Tempo {
    /// Enables lulls. Until this is called, the load is steady.
    pub fn allow_lulls(&self) {
        self.has_lulls.store(true, Ordering::Relaxed);
    }

    pub fn set_lull(&self, is_lull: bool) {
        self.is_lull.store(is_lull, Ordering::Relaxed);
    }

    pub fn is_lull(&self) -> bool {
        self.has_lulls.load(Ordering::Relaxed) && self.is_lull.load(Ordering::Relaxed)
    }

    /// The factor by which a client that measures liveness lengthens its interval. It is 2 in a lull, and otherwise 1.
    /// It is no higher because the judges need that client's calls.
    pub fn stretch(&self) -> u32 {
        1 + u32::from(self.is_lull())
    }
}
