//! Lease time: the clock that lease TTLs are measured on. It advances only while clients are able to renew their
//! leases.
//!
//! Each time a quorum confirms the leader, lease time can advance for another `run_on`. With a `run_on` of 1 s:
//!
//! ```text
//! real time      0   1   2   3   4   5   6
//! confirmations  x   x               x
//! lease time     0   1   2   2   2   2   3
//! ```
//!
//! Lease time stops by itself when confirmations stop, without any outage detection. So it also stops for a paused
//! process or a hung disk.

use std::time::Duration;

/// Invariant: lease time never goes backward, and never runs faster than real time. So no lease expires early.
#[derive(Debug)]
pub struct LeaseTime {
    run_on: Duration,
    /// The real time of the last confirmation.
    confirmed: Duration,
    /// Total real time before `confirmed` during which lease time was stopped.
    stopped: Duration,
}

impl LeaseTime {
    /// Starts lease time, treating the real time `real` as the first quorum confirmation.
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

    /// The real time at which lease time reaches `moment`, if confirmations continue.
    pub fn real(&self, moment: Duration) -> Duration {
        moment + self.stopped
    }

    /// The real time of the last confirmation.
    pub fn confirmed(&self) -> Duration {
        self.confirmed
    }

    /// Records that a quorum confirmed the leader at `real`. Returns how long lease time had been stopped.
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
    fn lease_time_pauses_while_no_quorum_confirms_the_leader() {
        let mut time = LeaseTime::new(at(0), at(1));
        assert_eq!(time.confirm(at(1)), at(0));
        assert_eq!([2, 3, 5].map(|real| time.at(at(real))), [at(2); 3]);
        assert_eq!(time.confirm(at(5)), at(3));
        assert_eq!([5, 6].map(|real| time.at(at(real))), [at(2), at(3)]);
        assert_eq!(time.real(at(10)), at(13));
    }

    proptest! {
        #[test]
        fn lease_time_is_monotonic_and_no_faster_than_real_time(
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
