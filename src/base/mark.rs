//! Coverage marks: named places in rare branches.
//!
//! The simulation counts how often each mark is reached, and can kill a member right there. `cluster-tests/judges/schedule/marks.rs`
//! lists them. Like [planted bugs](crate::canary), marks need the cargo feature `canaries`, so releases have none.

/// Does nothing in this build, so the compiler removes the call and the name.
#[cfg(not(feature = "canaries"))]
#[inline]
pub const fn reached(_: &'static str) {}

#[cfg(feature = "canaries")]
pub use observed::{observe, reached};

#[cfg(feature = "canaries")]
mod observed {
    use std::sync::OnceLock;

    static OBSERVER: OnceLock<fn(&'static str)> = OnceLock::new();

    /// Sets the function that is called for each mark. Later calls have no effect.
    pub fn observe(observer: fn(&'static str)) {
        OBSERVER.get_or_init(|| observer);
    }

    /// Reports that this place was reached. In a simulation, the member's disk and network may be gone when this returns.
    pub fn reached(mark: &'static str) {
        if let Some(observer) = OBSERVER.get() {
            observer(mark);
        }
    }
}
