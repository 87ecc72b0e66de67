//! The time that counts against leases. It passes only while their holders can renew them.
//!
//! Each confirmation by a quorum lets the time run for a little longer. With a `run_on` of 1 s:
//!
//! ```text
//! real time      0   1   2   3   4   5   6
//! confirmations  x   x               x
//! lease time     0   1   2   2   2   2   3
//! ```
//!
//! Nothing has to notice an outage for the time to stop, so this also covers a paused process and a hanging disk.

use std::time::Duration;

/// Invariant: lease time never goes backward, and never runs faster than real time. So no lease expires early.
#[derive(Debug)]
pub struct LeaseTime {
    run_on: Duration,
    /// The real time of the last confirmation.
    confirmed: Duration,
    /// Total real time before that which did not count.
    stopped: Duration,
}

impl LeaseTime {
    /// Starts with a confirmation at `real`.
    pub fn new(real: Duration, run_on: Duration) -> Self {
        Self {
            run_on,
            confirmed: real,
            stopped: Duration::ZERO,
        }
    }

    /// The lease time at `real`.
    pub fn at(&self, real: Duration) -> Duration {
        let running = real.min(self.confirmed + self.run_on);
        running.saturating_sub(self.stopped)
    }

    /// The real time at which `moment` comes, if confirmations continue.
    pub fn real(&self, moment: Duration) -> Duration {
        moment + self.stopped
    }

    /// The real time of the last confirmation.
    pub fn confirmed(&self) -> Duration {
        self.confirmed
    }

    /// Records a confirmation. Returns how long the time had been stopped.
    pub fn confirm(&mut self, real: Duration) -> Duration {
        let stop = real.saturating_sub(self.confirmed + self.run_on);
        self.stopped += stop;
        self.confirmed = real;
        stop
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn time_stops_without_confirmations_and_resumes_where_it_stopped() {
        let mut time = LeaseTime::new(at(0), at(1));
        assert_eq!(time.confirm(at(1)), at(0));
        assert_eq!([2, 3, 5].map(|real| time.at(at(real))), [at(2); 3]);
        assert_eq!(time.confirm(at(5)), at(3));
        assert_eq!([5, 6].map(|real| time.at(at(real))), [at(2), at(3)]);
        assert_eq!(time.real(at(10)), at(13));
    }

    proptest! {
        #[test]
        fn time_is_monotonic_and_no_faster_than_real_time(
            steps in proptest::collection::vec((0u64..5, any::<bool>()), 1..50)
        ) {
            let mut real = at(7);
            let mut time = LeaseTime::new(real, at(2));
            for (seconds, confirms) in steps {
                let before = time.at(real);
                real += at(seconds);
                if confirms {
                    time.confirm(real);
                }
                prop_assert!((before..=before + at(seconds)).contains(&time.at(real)));
            }
        }
    }
}
