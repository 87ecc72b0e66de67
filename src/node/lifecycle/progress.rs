//! The current stage of startup, or what it is waiting for. The log, `/readyz` and systemd report it.

use crate::availability::Relayed;
use parking_lot::Mutex;
use quorate_archive::succession::Heir;
use quorate_base::types::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Most starts finish within this time, and log nothing.
const LOG_AFTER: Duration = Duration::from_secs(2);
/// Together with [`TEXT_CHARS_MAX`], this limits the log output to about 20 MB a day.
const LOG_EVERY: Duration = Duration::from_secs(5);
const TEXT_CHARS_MAX: usize = 1000;
/// How many repairs a process can run in a day before it has to pause between them.
const PROMPT_REPAIRS: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// A cluster that has taken over the peer URLs of this member's cluster.
pub(super) struct Successor {
    pub heir: Heir,
    /// The peer that revealed the successor, or `None` if the archive did.
    pub peer: Option<String>,
}

impl Successor {
    pub(super) fn in_archive(heir: Heir) -> Self {
        Self { heir, peer: None }
    }
}

/// Cheap to clone; clones share the stage.
#[derive(Clone)]
pub struct Progress {
    stage: watch::Sender<String>,
    /// A suffix of the stage's text that is left out of the log.
    unlogged: Arc<Mutex<String>>,
    /// When this process has repaired its files.
    repairs: Arc<Mutex<Vec<Instant>>>,
    /// The members from which the next repair copies a replacement for a diverged state. A crash loses this, and the
    /// states are then compared again.
    majority: Arc<Mutex<Option<BTreeSet<NodeId>>>>,
    /// The cluster that superseded this member. It is kept so that the restart doesn't depend on a peer or the bucket
    /// answering quickly again.
    successor: Arc<Mutex<Option<Successor>>>,
    /// Whether the last repair found no intact state.
    lacks_copy: Arc<Mutex<bool>>,
    failed_download: Arc<Mutex<Option<Instant>>>,
    /// When to try the archive again, and how many tries have failed in a row.
    archive_retry: Arc<Mutex<Option<(Instant, u32)>>>,
    /// The count of relayed responses. It must survive the restart for a repair, so that clients still read the writes
    /// that this member has acknowledged.
    pub(super) relayed: watch::Sender<Relayed>,
}

impl Default for Progress {
    fn default() -> Self {
        Self {
            stage: watch::Sender::new("starting".to_owned()),
            unlogged: Arc::default(),
            repairs: Arc::default(),
            failed_download: Arc::default(),
            lacks_copy: Arc::default(),
            majority: Arc::default(),
            successor: Arc::default(),
            archive_retry: Arc::default(),
            relayed: watch::Sender::default(),
        }
    }
}

impl Progress {
    pub fn follow(&self) -> watch::Receiver<String> {
        self.stage.subscribe()
    }

    pub fn set_stage(&self, stage: &str) {
        self.set_stage_with_advice(stage, "");
    }

    /// Appends `advice` in full even if the stage is cut short, because half a command is worse than none.
    pub fn set_stage_with_advice(&self, stage: &str, advice: &str) {
        let stage = String::from_iter(stage.chars().take(TEXT_CHARS_MAX)) + advice;
        if *self.stage.borrow() != stage {
            self.stage.send_replace(stage);
        }
    }

    /// Keeps `advice` out of the log, where it would look like a call to action. Pass an empty text to undo this.
    pub fn set_unlogged(&self, advice: &str) {
        advice.clone_into(&mut self.unlogged.lock());
    }

    fn logged_stage(&self) -> String {
        let (stage, unlogged) = (self.stage.borrow().clone(), self.unlogged.lock().clone());
        stage
            .strip_suffix(unlogged.as_str())
            .unwrap_or(&stage)
            .to_owned()
    }

    pub(super) fn count_repair(&self) {
        self.repairs.lock().push(Instant::now());
    }

    /// How long the next repair should still wait.
    pub(super) fn repair_pause(&self) -> Option<Duration> {
        let mut repairs = self.repairs.lock();
        repairs.retain(|it| it.elapsed() < Duration::from_secs(24 * 3600));
        let pause = pause_before((repairs.len() + 1).try_into().unwrap_or(u32::MAX));
        pause
            .checked_sub(repairs.last()?.elapsed())
            .filter(|it| !it.is_zero())
    }

    pub(super) fn set_lacks_copy(&self, lacks_copy: bool) {
        *self.lacks_copy.lock() = lacks_copy;
    }

    pub(super) fn lacks_copy(&self) -> bool {
        *self.lacks_copy.lock()
    }

    pub(super) fn set_majority(&self, majority: BTreeSet<NodeId>) {
        *self.majority.lock() = Some(majority);
    }

    pub(super) fn take_majority(&self) -> Option<BTreeSet<NodeId>> {
        self.majority.lock().take()
    }

    pub(super) fn set_successor(&self, successor: Successor) {
        *self.successor.lock() = Some(successor);
    }

    pub(super) fn take_successor(&self) -> Option<Successor> {
        self.successor.lock().take()
    }

    pub(super) fn is_archive_due(&self) -> bool {
        self.archive_retry
            .lock()
            .is_none_or(|(at, _)| at <= Instant::now())
    }

    pub(super) fn note_download(&self, has_helped: bool) {
        *self.failed_download.lock() = (!has_helped).then(Instant::now);
    }

    /// Whether a serving member should stop to repair itself from the archive. After a download that didn't help, the
    /// member waits a day, so that the archive has a new base backup.
    pub(super) fn is_archive_worth_a_stop(&self) -> bool {
        let failed = *self.failed_download.lock();
        self.is_archive_due()
            && failed.is_none_or(|at| at.elapsed() > Duration::from_secs(24 * 3600))
    }

    /// Schedules the next try of the archive. The pause after a failure grows with `took`, because a member doesn't
    /// serve while it reads the archive.
    pub(super) fn note_archive(&self, has_helped: bool, took: Duration) {
        let mut retry = self.archive_retry.lock();
        let failures = retry.map_or(0, |it| it.1).saturating_add(1);
        let pause = pause_before(failures.saturating_add(PROMPT_REPAIRS + 2)).max(4 * took);
        *retry = (!has_helped).then(|| (Instant::now() + pause, failures));
    }

    /// Logs the stage every few seconds, until it is dropped.
    pub async fn log(self) {
        sleep(LOG_AFTER).await;
        loop {
            tracing::warn!(stage = self.logged_stage(), "still starting");
            sleep(LOG_EVERY).await;
        }
    }
}

/// The pause before a repair. It keeps a member with a failing disk from fetching copy after copy from the healthy
/// members.
fn pause_before(repairs_in_last_day: u32) -> Duration {
    match repairs_in_last_day.checked_sub(PROMPT_REPAIRS + 1) {
        None => Duration::ZERO,
        Some(excess) => PAUSE_MAX.min(Duration::from_secs(2_u64.saturating_pow(excess))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlogged_advice_reaches_only_the_health_pages() {
        let progress = Progress::default();
        progress.set_unlogged(": act");
        progress.set_stage_with_advice("waiting", ": act");
        assert_eq!(progress.logged_stage(), "waiting");
        assert_eq!(*progress.follow().borrow(), "waiting: act");
        progress.set_unlogged("");
        assert_eq!(progress.logged_stage(), "waiting: act");
    }

    #[test]
    fn pause_doubles_after_three_repairs_up_to_an_hour() {
        let seconds = [1, 3, 4, 5, 10, 16, 500].map(|it| pause_before(it).as_secs());
        assert_eq!(seconds, [0, 0, 1, 2, 64, 3600, 3600]);
    }
}
