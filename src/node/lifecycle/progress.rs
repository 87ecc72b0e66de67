//! How far a start has come, or what it is waiting for: for the log, `/readyz` and systemd.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Most starts are over by then, and log nothing.
const LOG_AFTER: Duration = Duration::from_secs(2);
/// With [`TEXT_CHARS_MAX`] this makes about 20 MB of log a day at most.
const LOG_EVERY: Duration = Duration::from_secs(5);
const TEXT_CHARS_MAX: usize = 1000;

/// Cheap to clone; clones share the stage.
#[derive(Clone)]
pub struct Progress(watch::Sender<String>);

impl Default for Progress {
    fn default() -> Self {
        Self(watch::Sender::new("starting".to_owned()))
    }
}

impl Progress {
    pub fn follow(&self) -> watch::Receiver<String> {
        self.0.subscribe()
    }

    pub fn is_at(&self, stage: &str) {
        let stage: String = stage.chars().take(TEXT_CHARS_MAX).collect();
        if *self.0.borrow() != stage {
            self.0.send_replace(stage);
        }
    }

    /// Logs the stage every few seconds, until it is dropped.
    pub async fn log(self) {
        sleep(LOG_AFTER).await;
        loop {
            tracing::warn!(stage = *self.0.borrow(), "still starting");
            sleep(LOG_EVERY).await;
        }
    }
}
