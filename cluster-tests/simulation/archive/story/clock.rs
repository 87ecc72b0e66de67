//! What the members' clocks showed. They all jump together, as when their time server is wrong.

use std::ops::RangeInclusive;

#[derive(Debug, Default)]
pub(super) struct Clock {
    /// The true time of each step, and the clocks' offset from then on.
    steps: Vec<(u64, i64)>,
}

impl Clock {
    pub(super) fn step(&mut self, true_ms: u64, offset_ms: i64) {
        self.steps.push((true_ms, offset_ms));
    }

    pub(super) fn reading(&self, true_ms: u64) -> u64 {
        let step = self.steps.iter().rfind(|step| step.0 <= true_ms);
        true_ms.saturating_add_signed(step.map_or(0, |step| step.1))
    }

    pub(super) fn has_stepped(&self, during: &RangeInclusive<u64>) -> bool {
        self.steps.iter().any(|step| during.contains(&step.0))
    }

    /// Whether the clocks showed `time`, or jumped forward over it, in the period `during` of true time.
    pub(super) fn has_passed(&self, time: u64, during: &RangeInclusive<u64>) -> bool {
        let mut readings = vec![self.reading(*during.start())];
        for &(at, _) in self.steps.iter().filter(|step| during.contains(&step.0)) {
            readings.extend([self.reading(at - 1), self.reading(at)]);
        }
        readings.push(self.reading(*during.end()));
        let mut pairs = readings.array_windows();
        pairs.any(|&[from, to]| (from..=to).contains(&time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_passes_the_times_that_it_skips_but_not_those_that_it_is_set_back_over() {
        let mut clock = Clock::default();
        clock.step(1000, 5000);
        clock.step(2000, -1500);
        assert!(clock.has_passed(3000, &(900..=1100)));
        assert!(!clock.has_passed(3000, &(1900..=2100)));
        assert!(clock.has_passed(550, &(1900..=2100)));
        assert!(!clock.has_passed(1950, &(1900..=2100)));
    }
}
