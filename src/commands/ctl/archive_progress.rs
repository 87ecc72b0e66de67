//! Shows the progress of a long restore.

use super::outcome::complain;
use parking_lot::Mutex;
use std::fmt::Display;
use std::time::Duration;
use tokio::time::Instant;

/// The time between two lines, and before the first one, so that a short restore prints nothing.
const PAUSE: Duration = Duration::from_secs(5);

/// Reports a restore's progress. It prints whole lines, even without a terminal, because restores often run in a job
/// whose log is all there is to see.
pub(super) struct Meter {
    last: Mutex<Instant>,
}

impl Meter {
    pub(super) fn start() -> Self {
        Self {
            last: Mutex::new(Instant::now()),
        }
    }

    pub(super) fn show(&self, progress: impl Display) {
        if self.is_due() {
            complain(&progress.to_string());
        }
    }

    fn is_due(&self) -> bool {
        let mut last = self.last.lock();
        let is_due = last.elapsed() >= PAUSE;
        if is_due {
            *last = Instant::now();
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_is_shown_only_after_a_pause() {
        let meter = Meter::start();
        assert!(!meter.is_due());
        tokio::time::sleep(PAUSE).await;
        assert!(meter.is_due());
        assert!(!meter.is_due());
    }
}
