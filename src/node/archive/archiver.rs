//! State that the archive tasks share: the node, the bucket and error reporting.

use super::key_file::KeyFile;
use crate::{Deployment, Node};
use anyhow::ensure;
use parking_lot::Mutex;
use quorate_archive::notices::Override;
use quorate_archive::{ArchiveLine, Bucket, CHAPTER_MS_MAX, Point};
use quorate_base::config::{ArchiveSettings, BucketKind, Config};
use quorate_base::env::Env;
use quorate_base::mark::reached;
use quorate_base::types::Revision;
use quorate_store::mvcc::{Archived, Head};
use quorate_store::state_machine::{Caller, Command};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
pub(super) const DAY: Duration = Duration::from_millis(CHAPTER_MS_MAX);
/// Each member scans the bucket once per this many upload intervals, and at least every five minutes.
const SURVEY_INTERVALS: u32 = 300;
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(300);
/// Small checks are repeated once per this many upload intervals, within the limits below. A longer pause keeps
/// operators waiting, and a shorter one makes an idle cluster pay for more requests.
const CHECK_INTERVALS: u32 = 10;
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(10);
/// A persistent error is logged this often.
const ERROR_PAUSE: Duration = Duration::from_secs(60);
/// A stopping member that was the leader within this time uploads the remaining entries itself, because its successor
/// may not have taken over the archive yet.
const RECENTLY: Duration = Duration::from_secs(30);

pub(super) struct Archiver {
    pub(super) node: Arc<Node>,
    pub(super) bucket: Bucket,
    pub(super) settings: ArchiveSettings,
    /// The codes from `--keep-own-data`, which identify the histories that the operator has given up.
    pub(super) given_up: Vec<String>,
    /// Whether this member has each of these settings.
    pub(super) overrides: [(Override, bool); 2],
    /// The peer URLs in `--initial-cluster`. `None` for a pod, whose list is never out of date.
    pub(super) listed_peers: Option<BTreeSet<String>>,
    /// The timeout of a proposal.
    pub(super) time_limit: Duration,
    pub(super) key_file: Option<KeyFile>,
    /// Whether the bucket was marked as encrypted when this member last looked.
    pub(super) has_marker: AtomicBool,
    /// Since when this leader has been unable to decrypt the bucket's newest object.
    pub(super) locked_out: Mutex<Option<Instant>>,
    role: Mutex<Role>,
    held: Mutex<Option<Held>>,
    /// When a failed upload, a failed check, a key problem and a failed deletion were last logged.
    logged: Mutex<Option<Instant>>,
    logged_check: Mutex<Option<Instant>>,
    logged_keys: Mutex<Option<Instant>>,
    logged_retention: Mutex<Option<Instant>>,
}

/// This member's recent role in Raft, which decides whether it uploads the remaining entries when it stops.
#[derive(Clone, Copy, Default)]
pub(super) struct Role {
    led: Option<Instant>,
    /// The term in which this member follows another one. `None` if the term has changed since this member began to
    /// stop.
    followed: Option<u64>,
    pub(super) is_stopping: bool,
}

/// The newest state that this member knows to be restorable. It can be ahead of the last announcement.
#[derive(Clone, Copy)]
pub(super) struct Held {
    pub(super) revision: Revision,
    /// The state's change digest, if known.
    pub(super) changes: Option<u64>,
}

impl Role {
    pub(super) fn has_led(self) -> bool {
        self.led.is_some_and(|at| at.elapsed() < RECENTLY)
    }

    /// Whether this member can leave the upload of the remaining entries to its leader.
    pub(super) fn relies_on_leader(self) -> bool {
        self.followed.is_some() && !self.has_led()
    }

    fn note(&mut self, term: u64, leads: bool, has_leader: bool, is_stopping: bool) {
        if leads {
            self.led = Some(Instant::now());
        }
        if self.is_stopping {
            // Distrust any change of term. When all members stop at once, this member can become the leader, commit
            // writes and hand over between two calls of this method.
            self.followed = self.followed.filter(|followed| *followed == term);
        } else {
            self.followed = (has_leader && !leads).then_some(term);
            self.is_stopping = is_stopping;
        }
    }
}

impl Archiver {
    pub(super) fn new(
        node: Arc<Node>,
        settings: &ArchiveSettings,
        config: &Config,
        env: &Env,
    ) -> anyhow::Result<Self> {
        let bucket = Bucket::open(&settings.url, settings.uses_machine_role, env)?;
        let key_file = config.archive_key_file.as_ref();
        let key_file = key_file.map(|path| KeyFile::new(path, env));
        if let Some(file) = &key_file
            && let Some(keys) = file.read_if_changed()?
        {
            bucket.set_keys(keys);
        }
        let listed = config.initial_cluster.iter().flat_map(|it| it.1.clone());
        Ok(Self {
            node,
            bucket,
            settings: settings.clone(),
            given_up: config.keep_own_data.clone(),
            overrides: Override::ALL.map(|it| (it, it.is_set(config))),
            listed_peers: (Deployment::of(config).has_fixed_list()).then(|| listed.collect()),
            time_limit: config.request_timeout(),
            key_file,
            has_marker: AtomicBool::new(false),
            locked_out: Mutex::default(),
            role: Mutex::default(),
            held: Mutex::default(),
            logged: Mutex::default(),
            logged_check: Mutex::default(),
            logged_keys: Mutex::default(),
            logged_retention: Mutex::default(),
        })
    }

    pub(super) fn role(&self) -> Role {
        *self.role.lock()
    }

    pub(super) fn note_role(&self, is_stopping: bool) {
        let replica = &self.node.replica;
        let term = replica.term();
        let (leads, has_leader) = (replica.consensus.leads(term), replica.has_leader());
        self.role.lock().note(term, leads, has_leader, is_stopping);
    }

    pub(super) fn held(&self) -> Option<Held> {
        *self.held.lock()
    }

    pub(super) fn set_held(&self, held: Held) {
        *self.held.lock() = Some(held);
    }

    pub(super) fn forget_held(&self) {
        *self.held.lock() = None;
    }

    /// The chapter that starts with a base of the state at `head`. Announcing a chapter advances the log index, so
    /// chapter names are unique even in an idle cluster whose clock stands still.
    pub(super) fn chapter_at(&self, head: &Head) -> Point {
        Point {
            index: head.applied.map_or(0, |applied| applied.index),
            revision: head.revision,
            unix_ms: self.node.replica.unix_ms(),
        }
    }

    /// Names a timeline that starts with `chapter`. Its ID is random unless one is given.
    pub(super) fn new_line(&self, chapter: Point, id: Option<u64>) -> ArchiveLine {
        let line = ArchiveLine {
            started_ms: chapter.unix_ms,
            random: id.unwrap_or_else(|| self.node.replica.randomness.next_u64()),
        };
        reached("archive-timeline-started");
        tracing::info!(archive = %self.bucket.url, %line, "starting a new archive timeline");
        line
    }

    pub(super) fn survey_pause(&self) -> Duration {
        (self.settings.interval * SURVEY_INTERVALS).min(SURVEY_PAUSE_MAX)
    }

    pub(super) fn check_pause(&self) -> Duration {
        (self.settings.interval * CHECK_INTERVALS).clamp(CHECK_PAUSE_MIN, CHECK_PAUSE_MAX)
    }

    pub(super) fn is_directory(&self) -> bool {
        self.bucket.url.kind == BucketKind::Directory
    }

    /// Reports a failed upload, and pauses before the next attempt.
    pub(super) async fn failed(&self, error: &anyhow::Error) {
        self.report_upload(Some(format!("{error:#}")));
        sleep(RETRY_PAUSE).await;
    }

    /// Reports the outcome of a request that this member has made as the leader.
    pub(super) fn report_upload(&self, error: Option<String>) {
        let had_error = self.node.archive.set_upload_error(error.clone());
        self.log_outcome(error, had_error, &self.logged);
    }

    /// Reports the outcome of one of this member's [checks](super::checks).
    pub(super) fn report_check(&self, error: Option<String>) {
        let had_error = self.node.archive.set_check_error(error.clone());
        self.log_outcome(error, had_error, &self.logged_check);
    }

    fn log_outcome(&self, error: Option<String>, had_error: bool, logged: &Mutex<Option<Instant>>) {
        match error {
            Some(error) if is_due(logged, ERROR_PAUSE) => {
                tracing::warn!(archive = %self.bucket.url, error, "cannot write to the archive");
            }
            None if had_error && !self.node.archive.is_failing() => {
                reached("archive-reachable-again");
                tracing::info!(archive = %self.bucket.url, "the archive is reachable again");
            }
            _ => {}
        }
    }

    pub(super) fn report_key_problem(&self, problem: Option<String>) {
        if let Some(error) = &problem
            && is_due(&self.logged_keys, ERROR_PAUSE)
        {
            tracing::warn!(archive = %self.bucket.url, error, "cannot use the archive's key");
        }
        self.node
            .archive
            .update(|status| status.key_error = problem);
    }

    /// Only logs a warning, because undeleted old objects cost money but don't harm the archive.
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

/// Commits the archive's progress, so that all members know it. Has no effect unless this member still leads in `term`.
pub(super) async fn announce(
    node: &Node,
    term: u64,
    archived: Option<Archived>,
    time_limit: Duration,
) -> anyhow::Result<()> {
    let command = Command::Archived { term, archived };
    node.writes
        .propose(&Caller::Member, command, Instant::now() + time_limit)
        .await?;
    ensure!(
        node.replica.store().archived() == archived,
        "the leader has changed"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_relies_on_its_leader_only_if_no_election_happens_while_it_stops() {
        let mut role = Role::default();
        role.note(2, false, true, false);
        role.note(3, false, true, true);
        role.note(3, false, false, true);
        assert!(role.relies_on_leader());
        role.note(5, false, true, true);
        assert!(!role.relies_on_leader());
    }
}
