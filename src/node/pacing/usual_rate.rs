//! Learns the rate at which writes usually arrive, on a member or on one connection, and notices when they exceed it.

use std::time::Duration;

/// The usual rate is an average over about this many seconds.
const USUAL_SECONDS: f64 = 8.0;
/// Ordinary load can rise by this factor at once, as it does when another member fails.
const HEADROOM: f64 = 2.0;
/// After a pause of the process, the writes of this many seconds can arrive together.
const BURST_SECONDS: f64 = 3.0;

#[derive(Default)]
pub(super) struct UsualRate {
    /// The weight that arrives per second while the member's queue is short.
    per_second: f64,
    /// How much more weight can arrive before the load counts as unusual.
    credit: f64,
    /// The weight that has arrived in this period.
    arrived: f64,
}

impl UsualRate {
    pub(super) fn add(&mut self, weight: usize) {
        self.arrived += weight as f64;
        self.credit -= weight as f64;
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.credit < 0.0
    }

    pub(super) fn end_period(&mut self, length: Duration, is_queue_long: bool) {
        let (seconds, arrived) = (length.as_secs_f64(), std::mem::take(&mut self.arrived));
        if !is_queue_long {
            self.per_second =
                (self.per_second * USUAL_SECONDS + arrived) / (USUAL_SECONDS + seconds);
        }
        let earned = HEADROOM * self.per_second * seconds;
        self.credit = (self.credit.max(0.0) + earned).min(self.per_second * BURST_SECONDS);
    }
}
