//! Measures time, excluding periods in which this process didn't run. A member that was paused must not count the pause
//! against its peers.

use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// If a task wakes up later than this, the process is assumed to have been paused, rather than just waiting for a CPU.
pub(crate) const LATENESS_MAX: Duration = Duration::from_millis(100);
/// How often [`timed`] checks that the process still runs.
const STEP: Duration = Duration::from_millis(100);

pub struct Stopwatch {
    interval: Duration,
    last: Instant,
}

impl Stopwatch {
    /// Starts the stopwatch. The caller must take a lap at least once per `interval`.
    pub fn start(interval: Duration) -> Self {
        Self {
            interval,
            last: Instant::now(),
        }
    }

    /// How long the process has run since the last lap.
    pub fn lap(&mut self) -> Duration {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.last, now);
        elapsed.min(self.interval + LATENESS_MAX)
    }
}

/// The result of a call, and how long this process waited for it.
pub(crate) async fn timed<T>(call: impl Future<Output = T>) -> (T, Duration) {
    let (mut call, mut stopwatch) = (pin!(call), Stopwatch::start(STEP));
    let mut waited = Duration::ZERO;
    loop {
        let result = timeout(STEP, &mut call).await;
        waited += stopwatch.lap();
        if let Ok(result) = result {
            return (result, waited);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{advance, sleep};

    #[tokio::test(start_paused = true)]
    async fn stopwatch_counts_waiting_time_but_not_process_pauses() {
        let long = Duration::from_secs(4);
        assert_eq!(timed(sleep(long)).await.1, long);
        assert_eq!(timed(advance(long)).await.1, STEP + LATENESS_MAX);
    }
}
