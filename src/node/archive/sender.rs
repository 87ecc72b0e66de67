//! A leader sends what it has applied, one object at a time, so no hole can arise. The log itself is the queue.

use super::archiver::{Archiver, DAY, announce};
use super::base;
use super::takeover::{Continuation, reaches_back};
use crate::archive::object::{self, ENTRY_BYTES_MAX};
use crate::archive::{Line, LogName, LogObject, Point, names, retention};
use crate::canary::{Canary, planted};
use crate::mvcc::hash::digest::MARK_FORMAT;
use crate::mvcc::{Archived, Head};
use crate::node::Backup;
use anyhow::{Context, ensure};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

const HOUR: Duration = Duration::from_secs(3600);
/// Progress is announced once in this many intervals, or this long. A healthy archive's lag stays just below that.
const ANNOUNCE_INTERVALS: u32 = 10;
const ANNOUNCE_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Entries that change nothing are announced only when there are this many, so that the log can be purged.
const IDLE_ENTRIES_MAX: u64 = 1000;
/// A new base is due when the log since the last one is larger than that base, and than this.
const CHAPTER_BYTES_MIN: u64 = 256 << 20;
/// After a failed base. It doubles up to an hour.
const BASE_PAUSE: Duration = Duration::from_secs(5);
/// A leader that is this late for an interval may have been paused.
const STALL: Duration = Duration::from_secs(1);

pub(super) struct Sender {
    archiver: Arc<Archiver>,
    term: u64,
    /// As last announced. `None` before a new line has begun.
    archived: Option<Archived>,
    announced: Instant,
    /// When it last looked at what is applied.
    noted: Instant,
    sent: Point,
    /// The digest of changes at the newest note that was sent.
    changes: Option<u64>,
    is_restorable: bool,
    base: Base,
    /// At most one upload, which returns the size of the base.
    uploads: JoinSet<anyhow::Result<u64>>,
    retention: JoinSet<()>,
}

/// When the next base is due.
struct Base {
    due: Instant,
    /// The log can grow by this much until then.
    bytes_left: u64,
    pause: Duration,
    /// When to check that the current chapter's base still exists. `None` if it has none.
    check: Option<Instant>,
}

impl Sender {
    pub(super) fn new(archiver: Arc<Archiver>, term: u64, from: Option<Continuation>) -> Self {
        let now = Instant::now();
        let mut base = Base {
            due: now,
            bytes_left: CHAPTER_BYTES_MIN,
            pause: BASE_PAUSE,
            check: None,
        };
        if let Some(Continuation {
            archived,
            base_bytes: Some(bytes),
            ..
        }) = &from
        {
            let age = archiver
                .node
                .replica
                .unix_ms()
                .saturating_sub(archived.chapter.unix_ms);
            base.due += chapter_length(&archiver).saturating_sub(Duration::from_millis(age));
            base.bytes_left = CHAPTER_BYTES_MIN.max(*bytes);
            base.check = Some(now + archiver.survey_pause());
        }
        let archived = from.as_ref().map(|it| it.archived);
        let sent = from.as_ref().map(|it| it.sent).unwrap_or_default();
        // The bucket can be further than the last announcement.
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
            base,
            uploads: JoinSet::new(),
            retention: JoinSet::new(),
            archiver,
        }
    }

    /// Ends only with an error, after which the leader looks at the bucket again.
    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        let mut ticks = interval(self.archiver.settings.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        if self.archived.is_some() {
            // Before anything slow, because the last leader may have left entries behind.
            self.send_applied().await?;
            self.start_retention();
        }
        loop {
            ticks.tick().await;
            if let Some(uploaded) = self.uploads.try_join_next() {
                self.base_ended(uploaded?).await;
            }
            if self.uploads.is_empty()
                && (Instant::now() >= self.base.due || self.base.bytes_left == 0)
            {
                self.base.check = None;
                self.begin_chapter().await?;
            }
            self.send_applied().await?;
            self.check_base().await?;
        }
    }

    /// Entries still upload to a bucket that someone has emptied, but nothing can be restored from it.
    async fn check_base(&mut self) -> anyhow::Result<()> {
        let is_due = self.base.check.is_some_and(|due| Instant::now() >= due);
        if let Some(Archived { line, chapter, .. }) = self.archived.filter(|_| is_due) {
            self.base.check = Some(Instant::now() + self.archiver.survey_pause());
            let base = self.archiver.bucket.base(line, chapter).await;
            ensure!(!matches!(base, Ok(None)), "the newest base was deleted");
        }
        Ok(())
    }

    /// Sends everything that is applied now.
    async fn send_applied(&mut self) -> anyhow::Result<()> {
        let applied = self.applied().await?;
        while self.sent.index < applied {
            self.send_object(applied).await?;
            self.announce_if_due().await;
        }
        self.announce_if_due().await;
        Ok(())
    }

    /// Takes a note, and returns the last entry to send.
    async fn applied(&mut self) -> anyhow::Result<u64> {
        let mut applied = self.archiver.node.archive.take_note();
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

    /// A leader that was paused may have been deposed meanwhile, and its newest note would then give old entries a late time.
    async fn check_leadership(&self) -> anyhow::Result<()> {
        let node = &self.archiver.node;
        // Without a quorum it still sends, because its entries may be the last that the cluster commits.
        node.reads.barrier(Instant::now() + STALL).await.ok();
        ensure!(
            node.replica.consensus.leads(self.term),
            "the leader has changed"
        );
        Ok(())
    }

    async fn send_object(&mut self, applied: u64) -> anyhow::Result<()> {
        let Archiver { node, bucket, .. } = &*self.archiver;
        let (replica, first) = (&node.replica, self.sent.index + 1);
        let archived = self.archived.context("no line has begun")?;
        let entries = replica.log().read(first, applied + 1, ENTRY_BYTES_MAX)?;
        let is_next = entries.first().is_some_and(|it| it.position.index == first);
        ensure!(is_next, "the log was purged before it could be archived");
        let (last, notes, marks) = node
            .archive
            .between(self.sent, self.sent.index + entries.len() as u64);
        let entries = entries
            .into_iter()
            .take_while(|entry| entry.position.index <= last);
        let entries = entries.map(|entry| object::Entry {
            term: entry.position.term,
            payload: entry.payload,
        });
        let object = LogObject {
            line: archived.line.random,
            cluster: replica.identity.cluster_id,
            member: replica.identity.name.clone(),
            level: replica.store().level(),
            first,
            entries: entries.collect(),
            notes: notes.iter().map(|note| note.point.into()).collect(),
            mark_format: MARK_FORMAT,
            marks,
        };
        let end = Point {
            index: last,
            ..notes.last().map_or(self.sent, |note| note.point)
        };
        let name = LogName {
            end,
            first,
            chapter: archived.chapter,
        };
        let (path, bytes) = (name.path(archived.line), object.pack()?);
        drop(object);
        while let Err(error) = bucket.put(&path, bytes.clone()).await {
            self.archiver.failed(&error.into()).await;
            ensure!(
                reaches_back(replica.log(), last),
                "the log was purged before it could be archived"
            );
        }
        self.archiver.succeeded();
        self.sent = end;
        self.changes = notes.last().map(|note| note.changes).or(self.changes);
        self.base.bytes_left = self.base.bytes_left.saturating_sub(bytes.len() as u64);
        Ok(())
    }

    fn progress(&self, line: Line, chapter: Point) -> Archived {
        Archived {
            line,
            chapter,
            sent: self.sent.index,
            restorable: self.changes.filter(|_| self.is_restorable),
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

    /// An announcement is an entry too, but changes no digest. So an idle cluster stays idle.
    async fn announce_if_due(&mut self) {
        let Some(last) = self.archived else { return };
        let now = self.progress(last.line, last.chapter);
        let pause = (self.archiver.settings.interval * ANNOUNCE_INTERVALS).min(ANNOUNCE_PAUSE_MAX);
        let has_news = now.restorable != last.restorable || now.sent > last.sent + IDLE_ENTRIES_MAX;
        let is_first = last.restorable.is_none() && now.restorable.is_some();
        if has_news
            && (is_first || self.announced.elapsed() >= pause)
            && let Err(error) = self.announce(now).await
        {
            tracing::debug!(%error, "cannot announce the archive's progress");
        }
    }

    /// Copying a busy state can take seconds, so entries keep going to the current chapter. They aren't announced, because
    /// the next chapter needs them again. The inner error is about the copy.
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

    /// The chapter goes through the log first, so that the next leader writes to the same one.
    async fn begin_chapter(&mut self) -> anyhow::Result<()> {
        let node = self.archiver.node.clone();
        let (backup, head) = match self.copy_state().await? {
            Ok(begun) => begun,
            Err(error) if self.archived.is_none() => return Err(error),
            Err(error) => {
                self.base_ended(Err(error)).await;
                return Ok(());
            }
        };
        let chapter = Point {
            index: head.applied.map_or(0, |applied| applied.index),
            revision: head.revision,
            unix_ms: node.replica.unix_ms(),
        };
        // A chapter has every entry after its base, so that it stands alone.
        if self.archived.is_none() || self.sent.index > chapter.index {
            (self.sent, self.changes) = (chapter, Some(head.digest.changes));
        }
        let line = self.archived.map(|it| it.line).unwrap_or_else(|| {
            let random = node.replica.randomness.next_u64();
            let line = Line { started_ms: chapter.unix_ms, random };
            tracing::info!(archive = %self.archiver.bucket.url, %line, "starting a new line in the archive");
            line
        });
        self.announce(self.progress(line, chapter)).await?;
        // A chapter that has a base always has entries, by which the next leader checks its log.
        self.send_applied().await?;
        self.start_upload(names::base(line, chapter), backup);
        Ok(())
    }

    fn start_upload(&mut self, path: String, backup: Backup) {
        let archiver = self.archiver.clone();
        self.uploads
            .spawn(async move { base::upload(&archiver.bucket, &path, backup).await });
    }

    async fn base_ended(&mut self, uploaded: anyhow::Result<u64>) {
        let error = uploaded
            .as_ref()
            .err()
            .map(|error| format!("cannot upload a base: {error:#}"));
        self.archiver.node.archive.set_base_error(error);
        self.base = match uploaded {
            Ok(bytes) => {
                tracing::info!(bytes, "uploaded a base to the archive");
                self.is_restorable = true;
                self.start_retention();
                self.announce_if_due().await;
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

    /// Only a new base makes older chapters expendable.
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

/// With a short retention, a day-long chapter would be kept far too long.
fn chapter_length(archiver: &Archiver) -> Duration {
    archiver.settings.keep.map_or(DAY, |keep| keep.min(DAY))
}
