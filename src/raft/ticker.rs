//! One schedule for all of a member's periodic checks. Waking a thread costs more than most checks do, so checks that are
//! due at about the same time should run together.

use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep_until};

/// Ticks at every multiple of a period, counted from the member's start. With the default timers, all periods are
/// multiples of 50 ms.
#[derive(Clone, Copy, Debug)]
pub struct Ticker {
    epoch: Instant,
}

impl Ticker {
    pub fn start() -> Self {
        Self {
            epoch: Instant::now(),
        }
    }

    /// The last tick that isn't later than `time`.
    pub(crate) fn round_down(self, time: Instant, period: Duration) -> Instant {
        let elapsed = time.saturating_duration_since(self.epoch).as_nanos();
        time - Duration::from_nanos_u128(elapsed.checked_rem(period.as_nanos()).unwrap_or(0))
    }

    /// The time of the next tick.
    pub fn next(self, period: Duration) -> Instant {
        self.round_down(Instant::now(), period) + period
    }

    /// Ticks at once, and then on schedule. Missed ticks are skipped.
    pub fn interval(self, period: Duration) -> Interval {
        let mut ticks = interval_at(self.round_down(Instant::now(), period), period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    }

    /// Waits for the next tick. It can come almost immediately, so don't use this for a minimum delay.
    pub fn tick(self, period: Duration) -> Sleep {
        sleep_until(self.next(period))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn ticks_keep_their_schedule_whatever_happens_between_them() {
        let (ticker, ms) = (Ticker::start(), Duration::from_millis);
        for (work, period, expected) in
            [(0, 100, 100), (7, 100, 200), (1, 250, 250), (420, 100, 700)]
        {
            advance(ms(work)).await;
            ticker.tick(ms(period)).await;
            assert_eq!(ticker.epoch.elapsed(), ms(expected));
        }
    }
}
