//! What the parts of the archive's thread share: the node, the bucket, and the reporting of errors.

use crate::archive::{Bucket, CHAPTER_MS_MAX};
use crate::config::ArchiveSettings;
use crate::env::Env;
use crate::mvcc::Archived;
use crate::node::Node;
use crate::state_machine::Command;
use anyhow::ensure;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
pub(super) const DAY: Duration = Duration::from_millis(CHAPTER_MS_MAX);
/// Members look at the bucket once in this many intervals: every five minutes by default.
const SURVEY_INTERVALS: u32 = 300;
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// A lasting error is logged this often.
const ERROR_PAUSE: Duration = Duration::from_secs(60);

pub(super) struct Archiver {
    pub(super) node: Arc<Node>,
    pub(super) bucket: Bucket,
    pub(super) settings: ArchiveSettings,
    /// For a proposal.
    pub(super) time_limit: Duration,
    /// When the current error was last logged, and when a failed deletion was.
    logged: Mutex<Option<Instant>>,
    logged_retention: Mutex<Option<Instant>>,
}

impl Archiver {
    pub(super) fn new(
        node: Arc<Node>,
        settings: &ArchiveSettings,
        time_limit: Duration,
        env: &Env,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            node,
            bucket: Bucket::open(&settings.url, settings.uses_machine_role, env)?,
            settings: settings.clone(),
            time_limit,
            logged: Mutex::default(),
            logged_retention: Mutex::default(),
        })
    }

    pub(super) fn survey_pause(&self) -> Duration {
        (self.settings.interval * SURVEY_INTERVALS).min(SURVEY_PAUSE_MAX)
    }

    /// Reports an error, and pauses before the next attempt.
    pub(super) async fn failed(&self, error: &anyhow::Error) {
        let error = format!("{error:#}");
        if is_due(&self.logged, ERROR_PAUSE) {
            tracing::warn!(archive = %self.bucket.url, error, "cannot write to the archive");
        }
        self.node
            .archive
            .update(|status| status.error = Some(error));
        sleep(RETRY_PAUSE).await;
    }

    pub(super) fn succeeded(&self) {
        let mut had_error = false;
        self.node
            .archive
            .update(|status| had_error = status.error.take().is_some());
        if had_error {
            tracing::info!(archive = %self.bucket.url, "the archive is reachable again");
        }
    }

    /// Leftovers cost money, but don't harm the archive.
    pub(super) fn cannot_delete(&self, error: &str) {
        if is_due(&self.logged_retention, DAY) {
            tracing::warn!(archive = %self.bucket.url, error, "cannot delete old objects from the archive");
        }
    }
}

fn is_due(logged: &Mutex<Option<Instant>>, pause: Duration) -> bool {
    let mut logged = logged.lock();
    let is_due = logged.is_none_or(|at| at.elapsed() >= pause);
    if is_due {
        *logged = Some(Instant::now());
    }
    is_due
}

/// Tells all members how far the archive is. It has no effect unless this member still leads in `term`.
pub(super) async fn announce(
    node: &Node,
    term: u64,
    archived: Option<Archived>,
    time_limit: Duration,
) -> anyhow::Result<()> {
    let (caller, command) = (node.replica.itself(), Command::Archived { term, archived });
    node.writes
        .propose(&caller, command, Instant::now() + time_limit)
        .await?;
    ensure!(
        node.replica.store().archived() == archived,
        "the leader has changed"
    );
    Ok(())
}
