//! The values of the product's knobs (`src/base/knob.rs`) for the member whose tick is running.

use super::marks;
use quorate_base::knob::Knob;
use std::cell::Cell;

/// `None` leaves a knob at its usual value.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Knobs {
    pub(super) feature_level: Option<u32>,
    pub(super) segment_bytes: Option<u32>,
    pub(super) step_bytes: Option<u32>,
}

thread_local! {
    static CURRENT: Cell<Knobs> = Cell::default();
}

impl Knobs {
    pub(super) fn during<T>(self, tick: impl FnOnce() -> T) -> T {
        CURRENT.set(self);
        let outcome = tick();
        CURRENT.take();
        outcome
    }
}

/// The function for `quorate_base::knob`.
pub fn setting(knob: Knob) -> Option<u32> {
    match knob {
        Knob::FeatureLevel => CURRENT.get().feature_level,
        Knob::SegmentBytes => CURRENT.get().segment_bytes,
        Knob::StepBytes => CURRENT.get().step_bytes,
        // Flush RocksDB after each step of a batch only while a trap is set to kill a member at that point, because a
        // flush is expensive.
        Knob::FlushesStep => marks::has_trap("batch-step-staged").then_some(1),
    }
}
