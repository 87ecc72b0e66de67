//! The leader uploads the entries that it has applied, one object at a time, so the archive has no gaps. The log itself
//! is the queue.

use super::archiver::{Archiver, DAY, Held, announce};
use super::base::{self, Upload};
use super::gaps::{Found, Gaps};
use super::requests::{Requests, Wanted};
use super::takeover::{self, Continuation};
use super::{entries, origin};
use crate::{Backup, NodeError};
use anyhow::{Context, ensure};
use futures_util::FutureExt;
use quorate_archive::{ArchiveLine, Keys, Point, retention};
use quorate_base::canary::{Canary, planted};
use quorate_base::env::tasks::TaskSet;
use quorate_base::mark::reached;
use quorate_store::mvcc::{Archived, Head};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

const HOUR: Duration = Duration::from_secs(3600);
/// The upload progress is committed to the Raft log once per this many upload intervals, or once per
/// `ANNOUNCE_PAUSE_MAX` if that is shorter. A healthy archive's reported lag stays below that period plus one interval.
const ANNOUNCE_INTERVALS: u32 = 10;
const ANNOUNCE_PAUSE_MAX: Duration = Duration::from_secs(10);
/// If the uploaded entries changed no data, progress is announced only after this many of them. It has to be announced
/// eventually, so that the log can be purged.
const IDLE_ENTRIES_MAX: u64 = 1000;
/// A new base backup is due once the log uploaded since the previous one exceeds both that backup's size and this
/// minimum.
const CHAPTER_BYTES_MIN: u64 = 256 << 20;
/// Pause after a failed base upload. It doubles up to an hour.
const BASE_PAUSE: Duration = Duration::from_secs(5);
/// The pause between two bases that close a gap, in case something keeps deleting objects. It doubles up to the
/// maximum, and starts over after an hour without a gap.
const BRIDGE_PAUSE_MIN: Duration = Duration::from_secs(1);
const BRIDGE_PAUSE_MAX: Duration = Duration::from_secs(300);
/// If an upload interval overruns by this much, the leader's process may have been paused.
const STALL: Duration = Duration::from_secs(1);

pub(super) struct Sender {
    archiver: Arc<Archiver>,
    term: u64,
    /// The progress that was last announced. `None` until a new timeline has begun.
    archived: Option<Archived>,
    announced: Instant,
    /// When the sender last recorded the applied log position.
    noted: Instant,
    sent: Point,
    /// The hash of all changes to the state (`Digest::changes`), as of the newest uploaded entry for which it was
    /// recorded.
    changes: Option<u64>,
    is_restorable: bool,
    /// The newest chapter whose base is known to have been uploaded. Gaps in earlier chapters are closed.
    based: Option<Point>,
    /// The newest chapter with a gap, until a later chapter has its base.
    broken: Option<Point>,
    /// When the last base that closes a gap was due, and the pause before the next one.
    last_bridge: Option<(Instant, Duration)>,
    base: Base,
    /// The keys of the newest base that was started.
    base_keys: Keys,
    /// Whether the next base is urgent: it is the first one, was requested, or is needed for new keys.
    is_base_urgent: bool,
    requests: Requests,
    gaps: Gaps,
    retention: TaskSet<()>,
}

/// When the next base is due.
struct Base {
    due: Instant,
    /// The base is also due once the log has grown by this many more bytes.
    bytes_left: u64,
    pause: Duration,
    /// When to check that the current chapter's base still exists. `None` if it has none.
    check: Option<Instant>,
}

impl Sender {
    pub(super) fn new(archiver: Arc<Archiver>, term: u64, from: Option<&Continuation>) -> Self {
        let now = Instant::now();
        let mut base = Base {
            due: now,
            bytes_left: CHAPTER_BYTES_MIN,
            pause: BASE_PAUSE,
            check: None,
        };
        let found = from.and_then(|it| it.base.as_ref());
        if let Some(found) = found {
            base.due += chapter_length(&archiver).saturating_sub(found.age);
            base.bytes_left = CHAPTER_BYTES_MIN.max(found.bytes);
            base.check = Some(now + archiver.survey_pause());
        }
        let archived = from.map(|it| it.archived);
        let sent = from.map(|it| it.sent).unwrap_or_default();
        // The bucket can be ahead of the last announcement.
        let announced = Point {
            index: archived.map_or(0, |it| it.sent),
            ..Point::default()
        };
        let notes = archiver.node.archive.between(announced, sent.index).1;
        Self {
            term,
            archived,
            announced: now,
            noted: now,
            sent,
            changes: notes
                .last()
                .map(|note| note.changes)
                .or(archived.and_then(|it| it.restorable)),
            is_restorable: from.is_some_and(|it| it.is_restorable),
            based: found.and(archived).map(|it| it.chapter),
            broken: None,
            last_bridge: None,
            base,
            base_keys: found.map_or_else(|| archiver.keys(), |it| it.keys.clone()),
            is_base_urgent: found.is_none(),
            requests: Requests::new(archiver.check_pause()),
            gaps: Gaps::new(archiver.clone(), from.and_then(|it| it.newest)),
            retention: TaskSet::new(),
            archiver,
        }
    }

    /// Uploads until an error occurs. The leader then checks the bucket again before it resumes. The caller owns
    /// `upload`, so that a base can outlive this leader's term when the member stops.
    pub(super) async fn run(mut self, upload: &mut Upload) -> anyhow::Result<()> {
        let mut ticks = interval(self.archiver.settings.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        if let Some(archived) = self.archived {
            // Commit that encryption is on before using it, so that no later leader continues in plaintext.
            let progress = self.progress(archived.line, archived.chapter);
            if progress.is_encrypted != archived.is_encrypted {
                self.announce(progress).await?;
            }
            // Upload pending entries before any slow work, because the previous leader may not have uploaded them all.
            self.send_applied().await?;
            self.start_retention();
        }
        loop {
            let line = self.archived.map(|it| it.line).unwrap_or_default();
            let can_poll = self.archived.is_some() && !upload.is_running();
            let mut is_tick = false;
            tokio::select! {
                biased;
                Some(uploaded) = upload.ended() => self.base_ended(uploaded).await,
                found = self.gaps.next(line) => self.looked(found).await,
                wanted = self.requests.next(&self.archiver, line), if can_poll => match wanted {
                    Some(Wanted::Base(reason)) => self.want_base(reason),
                    Some(Wanted::Entry) => self.send_new_entry().await?,
                    None => {}
                },
                _ = ticks.tick() => is_tick = true,
            }
            if !upload.is_running() {
                self.begin_chapter_if_due(upload).await?;
            }
            if is_tick {
                self.send_applied().await?;
            }
            self.check_base().await?;
        }
    }

    fn want_base(&mut self, reason: &str) {
        reached("archive-needs-base");
        tracing::info!(reason, "starting a new base in the archive");
        (self.base.due, self.is_base_urgent) = (Instant::now(), true);
    }

    async fn looked(&mut self, found: Found) {
        match found {
            Found::Objects => {
                self.archiver.report_upload(None);
                self.announce_if_due().await;
            }
            Found::Gap(chapter) => self.note_gap(chapter, takeover::MISSING).await,
            Found::Error(error) => self.archiver.report_upload(Some(error.to_string())),
        }
    }

    /// Tells all members that the newest moment can't be restored, until a chapter after `chapter` has its base.
    async fn note_gap(&mut self, chapter: Point, reason: &str) {
        if Some(chapter) < self.based || Some(chapter) <= self.broken {
            return;
        }
        tracing::warn!("some objects that were uploaded are not in the archive");
        if self.broken.replace(chapter).is_none() {
            self.want_bridge(reason);
        }
        (self.is_restorable, self.base.check) = (false, None);
        self.archiver.forget_held();
        self.announce_if_due().await;
    }

    /// Schedules a base that closes a gap.
    fn want_bridge(&mut self, reason: &str) {
        self.want_base(reason);
        let mut pause = BRIDGE_PAUSE_MIN;
        if let Some((at, last)) = self.last_bridge.filter(|it| self.base.due < it.0 + HOUR) {
            self.base.due = self.base.due.max(at + last);
            pause = BRIDGE_PAUSE_MAX.min(last * 2);
        }
        self.base.bytes_left = u64::MAX;
        self.last_bridge = Some((self.base.due, pause));
    }

    async fn begin_chapter_if_due(&mut self, upload: &mut Upload) -> anyhow::Result<()> {
        let keys = self.archiver.keys();
        if keys != self.base_keys {
            self.base_keys = keys;
            self.want_base("the keys have changed");
        }
        if Instant::now() >= self.base.due || self.base.bytes_left == 0 {
            self.base.check = None;
            self.requests.cancel();
            if self.broken.is_some() {
                // The record that the archive is encrypted may be gone too.
                self.archiver.check_encryption().await?;
            }
            self.begin_chapter(upload).await?;
        }
        Ok(())
    }

    /// Checks that the current chapter's base still exists, and is the newest one. The bucket may have been emptied, or
    /// a stopping member may have added a base. In both cases entries would still upload, but a restore wouldn't find
    /// them. Also starts a search for gaps.
    async fn check_base(&mut self) -> anyhow::Result<()> {
        let is_due =
            (self.base.check).is_some_and(|due| Instant::now() >= due || self.gaps.wants_search());
        if let Some(Archived { line, chapter, .. }) = self.archived.filter(|_| is_due) {
            self.base.check = Some(Instant::now() + self.archiver.survey_pause());
            if matches!(self.archiver.bucket.base(line, chapter).await, Ok(None)) {
                self.note_gap(chapter, "the newest base was deleted").await;
                return Ok(());
            }
            let chapters = self.archiver.bucket.chapters(line).await;
            let is_ahead = chapters.is_ok_and(|all| all.last() > Some(&chapter));
            ensure!(!is_ahead, takeover::AHEAD);
            self.gaps.search(line, chapter, self.sent.index);
        }
        Ok(())
    }

    /// Commits an announcement and uploads it. The announcement is a log entry, so this works even in an idle cluster.
    async fn send_new_entry(&mut self) -> anyhow::Result<()> {
        let Archived { line, chapter, .. } = self.archived.context("no timeline has begun")?;
        self.announce(self.progress(line, chapter)).await?;
        self.send_applied().await
    }

    /// Sends everything that is applied now.
    async fn send_applied(&mut self) -> anyhow::Result<()> {
        let applied = self.applied().await?;
        while self.sent.index < applied {
            let line = self.send_object(applied).await?;
            // Keep announcing progress during a long catch-up, so that the log can be purged.
            if let Some(found) = self.gaps.next(line).now_or_never() {
                self.looked(found).await;
            }
        }
        self.announce_if_checked().await;
        Ok(())
    }

    /// Records the applied position with the current time, and returns the index of the last entry to upload.
    async fn applied(&mut self) -> anyhow::Result<u64> {
        let mut applied = self.archiver.node.archive.take_note();
        // Fail if entries of a later term were applied. A leader whose disk hung applies its successor's entries all at
        // once, and would give them timestamps that are too late.
        let last = self.archiver.node.replica.store().applied();
        ensure!(
            last.is_none_or(|last| last.term <= self.term),
            NodeError::Behind
        );
        if planted(Canary::ArchiveUncommitted) {
            applied = self
                .archiver
                .node
                .replica
                .log()
                .state()
                .last
                .map_or(0, |last| last.index);
        }
        let since_note = std::mem::replace(&mut self.noted, Instant::now()).elapsed();
        if self.sent.index < applied && since_note > self.archiver.settings.interval + STALL {
            self.check_leadership().await?;
        }
        Ok(applied)
    }

    /// Fails if this member is no longer the leader. A paused leader may have been deposed meanwhile, and would then
    /// archive old entries with a timestamp that is too late.
    async fn check_leadership(&self) -> anyhow::Result<()> {
        let node = &self.archiver.node;
        // Ignore a failed barrier: a leader without a quorum must still upload, because its entries may be the last
        // that the cluster commits.
        node.reads.barrier(Instant::now() + STALL).await.ok();
        ensure!(
            node.replica.consensus.leads(self.term),
            "the leader has changed"
        );
        Ok(())
    }

    /// Returns the timeline.
    async fn send_object(&mut self, applied: u64) -> anyhow::Result<ArchiveLine> {
        let Archived { line, chapter, .. } = self.archived.context("no timeline has begun")?;
        let uploaded = entries::upload(&self.archiver, line, chapter, self.sent, applied).await?;
        self.sent = uploaded.name.end;
        self.changes = uploaded.changes.or(self.changes);
        self.base.bytes_left = self.base.bytes_left.saturating_sub(uploaded.bytes);
        self.gaps.note_upload(uploaded.name);
        self.note_held();
        Ok(line)
    }

    fn note_held(&self) {
        if self.is_restorable {
            self.archiver.set_held(Held {
                revision: self.sent.revision,
                changes: self.changes,
            });
        }
    }

    fn progress(&self, line: ArchiveLine, chapter: Point) -> Archived {
        Archived {
            line,
            chapter,
            sent: self.sent.index,
            restorable: self.changes.filter(|_| self.is_restorable),
            is_encrypted: self.archiver.key_file.is_some(),
        }
    }

    async fn announce(&mut self, archived: Archived) -> anyhow::Result<()> {
        self.announced = Instant::now();
        announce(
            &self.archiver.node,
            self.term,
            Some(archived),
            self.archiver.time_limit,
        )
        .await?;
        self.archived = Some(archived);
        Ok(())
    }

    /// An upload counts as progress only once it is known to continue the earlier ones. If that isn't known yet, the
    /// lookup announces it.
    async fn announce_if_checked(&mut self) {
        if self.gaps.are_uploads_checked() {
            self.announce_if_due().await;
        }
    }

    /// Announces progress if there is any. An announcement is itself a log entry, but it doesn't change the digest, so
    /// it doesn't trigger another announcement in an idle cluster.
    async fn announce_if_due(&mut self) {
        let Some(last) = self.archived else { return };
        let now = self.progress(last.line, last.chapter);
        let pause = (self.archiver.settings.interval * ANNOUNCE_INTERVALS).min(ANNOUNCE_PAUSE_MAX);
        let has_news = now.restorable != last.restorable || now.sent > last.sent + IDLE_ENTRIES_MAX;
        let is_urgent = last.restorable.is_some() != now.restorable.is_some();
        if has_news
            && (is_urgent || self.announced.elapsed() >= pause)
            && let Err(error) = self.announce(now).await
        {
            tracing::debug!(%error, "cannot announce the archive's progress");
        }
    }

    /// Copies the state for a new base backup. The inner error means that the copy failed.
    ///
    /// Copying can take seconds under load, so entries are uploaded to the current chapter meanwhile. Their upload
    /// isn't announced, because the log must keep them until they are uploaded to the next chapter too.
    async fn copy_state(&mut self) -> anyhow::Result<anyhow::Result<(Backup, Head)>> {
        let node = self.archiver.node.clone();
        let mut copy = pin!(node.backups.for_archive());
        loop {
            if let Ok(copied) = timeout(self.archiver.settings.interval, &mut copy).await {
                return Ok(copied.map_err(Into::into));
            }
            if self.archived.is_some() {
                let applied = self.applied().await?;
                while self.sent.index < applied {
                    self.send_object(applied).await?;
                }
            }
        }
    }

    /// Starts a new chapter. It is recorded in the Raft log first, so that the next leader writes to the same chapter.
    async fn begin_chapter(&mut self, upload: &mut Upload) -> anyhow::Result<()> {
        let (backup, head) = match self.copy_state().await? {
            Ok(begun) => begun,
            Err(error) if self.archived.is_none() => return Err(error),
            Err(error) => {
                self.base_ended(Err(error)).await;
                return Ok(());
            }
        };
        let chapter = self.archiver.chapter_at(&head);
        // Upload from the base's position on, even if the previous chapter already has later entries. A chapter must
        // contain every entry after its base backup, so that it can be restored without other chapters.
        if self.archived.is_none() || self.sent.index > chapter.index {
            (self.sent, self.changes) = (chapter, Some(head.digest.changes));
        }
        let line = match self.archived {
            Some(archived) => archived.line,
            None => {
                let line = self.archiver.new_line(chapter, None);
                origin::record(&self.archiver, line, chapter).await?;
                line
            }
        };
        self.announce(self.progress(line, chapter)).await?;
        // Upload entries before the base backup. A chapter with a base backup then always has entries that the next
        // leader can compare with its own log.
        self.send_applied().await?;
        let (archiver, keys) = (self.archiver.clone(), self.base_keys.clone());
        upload.start(self.is_base_urgent, async move {
            archiver.record_keys(line, chapter, &keys).await?;
            base::upload(&archiver.bucket, (line, chapter), backup, &keys).await
        });
        Ok(())
    }

    async fn base_ended(&mut self, uploaded: anyhow::Result<u64>) {
        let error = uploaded
            .as_ref()
            .err()
            .map(|error| format!("cannot upload a base: {error:#}"));
        self.archiver.node.archive.set_base_error(error);
        self.base = match uploaded {
            Ok(bytes) => {
                reached("archive-base-uploaded");
                tracing::info!(bytes, "uploaded a base to the archive");
                self.based = self.archived.map(|it| it.chapter);
                if self.broken >= self.based {
                    return self.want_bridge(takeover::MISSING);
                }
                (self.is_restorable, self.is_base_urgent, self.broken) = (true, false, None);
                self.gaps.note_base();
                self.note_held();
                self.start_retention();
                self.announce_if_checked().await;
                Base {
                    due: Instant::now() + chapter_length(&self.archiver),
                    bytes_left: CHAPTER_BYTES_MIN.max(bytes),
                    pause: BASE_PAUSE,
                    check: Some(Instant::now() + self.archiver.survey_pause()),
                }
            }
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot upload a base to the archive"
                );
                Base {
                    due: Instant::now() + self.base.pause,
                    bytes_left: u64::MAX,
                    pause: HOUR.min(self.base.pause * 2),
                    check: None,
                }
            }
        };
    }

    /// Starts deleting old chapters in the background. Chapters become unnecessary only when a newer base backup
    /// exists.
    fn start_retention(&mut self) {
        while self.retention.try_join_next().is_some() {}
        let (Some(keep), Some(archived), true) = (
            self.archiver.settings.keep,
            self.archived,
            self.retention.is_empty(),
        ) else {
            return;
        };
        let archiver = self.archiver.clone();
        self.retention.spawn(async move {
            match retention::delete_old(&archiver.bucket, archived.line, archived.chapter, keep)
                .await
            {
                Ok(0) => {}
                Ok(left) => archiver
                    .cannot_delete(&format!("{left} objects still exist after their deletion")),
                Err(error) => archiver.cannot_delete(&error.to_string()),
            }
        });
    }
}

/// The time that one chapter covers: a day, or the retention period if that is shorter. Otherwise old data would be
/// kept far longer than a short retention period asks for.
fn chapter_length(archiver: &Archiver) -> Duration {
    archiver.settings.keep.map_or(DAY, |keep| keep.min(DAY))
}
