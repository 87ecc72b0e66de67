//! The current stage of startup, or what it is waiting for. The log, `/readyz` and systemd report it.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Most starts finish within this time, and log nothing.
const LOG_AFTER: Duration = Duration::from_secs(2);
/// Together with [`TEXT_CHARS_MAX`], this limits the log output to about 20 MB a day.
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

    pub fn set_stage(&self, stage: &str) {
        self.set_stage_with_advice(stage, "");
    }

    /// Appends `advice` in full even if the stage is cut short, because half a command is worse than none.
    pub fn set_stage_with_advice(&self, stage: &str, advice: &str) {
        let stage = String::from_iter(stage.chars().take(TEXT_CHARS_MAX)) + advice;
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
