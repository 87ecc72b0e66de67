//! Uploads the remaining entries when a member stops.
//!
//! This runs after the member has handed over leadership and left consensus, so no client waits for the bucket. It
//! needs no quorum: applied entries are committed, so any member can upload them, and readers tolerate overlaps.
//! Nothing can be announced anymore, but the next leader finds the objects by listing.

use super::archiver::{Archiver, Held, RETRY_PAUSE};
use super::base::{self, Upload};
use super::takeover::{self, reaches_back};
use super::{entries, origin, unannounced};
use anyhow::{bail, ensure};
use quorate_archive::object::ObjectError;
use quorate_archive::{ArchiveLine, BucketError, LogName, Point};
use quorate_base::canary::{Canary, planted};
use quorate_store::mvcc::Archived;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the bucket can delay a stop. The process must exit within 25 s of the signal.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// Where the bucket's copy of this member's log ends.
enum End {
    /// The next entries belong in `chapter`.
    At { chapter: Point, sent: Point },
    /// The bucket already has every applied entry.
    Complete,
    /// The timeline cannot be continued, for this reason.
    Broken(&'static str),
}

/// `upload` is the base that was under way when the member began to stop, if any.
pub(super) async fn upload_rest(archiver: &Archiver, upload: &mut Upload) {
    let role = archiver.role();
    if planted(Canary::ArchiveStopSkipsRest) || role.relies_on_leader() {
        return;
    }
    if !role.has_led() && archiver.node.replica.store().archived().is_none() {
        return;
    }
    if has_everything(archiver) && !upload.is_urgent() {
        return;
    }
    let mut last_error = None;
    let attempts = async {
        while let Err(error) = attempt(archiver, upload).await {
            last_error = Some(format!("{error:#}"));
            if !error.is::<BucketError>() {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    let is_finished = timeout(TIME_LIMIT, attempts).await.is_ok();
    let (url, revision) = (&archiver.bucket.url, archiver.node.replica.revision());
    if has_everything(archiver) {
        tracing::info!(archive = %url, revision, "the archive has every write of this member");
        if !is_finished {
            tracing::warn!(archive = %url, "stopping before the new base is uploaded; the next leader starts it again");
        }
        return;
    }
    let error = last_error.or_else(|| archiver.node.archive.status()?.error);
    let error = error.unwrap_or_else(|| format!("the upload took more than {TIME_LIMIT:?}"));
    let missing = match restorable_revision(archiver) {
        Some(held) if held + 1 == revision => format!("at most revision {revision}"),
        Some(held) if held < revision => format!(
            "at most revisions {} to {revision}; `quorate archive list` shows where the archive ends",
            held + 1
        ),
        Some(_) => "changes to leases, users or members".to_owned(),
        None => format!("a base, and so everything up to revision {revision}"),
    };
    tracing::error!(
        archive = %url,
        missing,
        error,
        "stopping, but the newest writes may be missing from the archive; keep the data directory until a leader has uploaded them"
    );
}

fn has_everything(archiver: &Archiver) -> bool {
    let store = archiver.node.replica.store();
    let changes = Some(store.head().digest.changes);
    store.archived().and_then(|it| it.restorable) == changes
        || archiver.held().and_then(|it| it.changes) == changes
}

/// A revision that can certainly be restored. The bucket can have later ones that this member doesn't know of.
fn restorable_revision(archiver: &Archiver) -> Option<i64> {
    let archived = archiver.node.replica.store().archived();
    let announced =
        archived
            .filter(|it| it.restorable.is_some())
            .map(|it| match it.sent >= it.chapter.index {
                true => it.chapter.revision,
                false => 0,
            });
    announced.max(archiver.held().map(|it| it.revision))
}

async fn attempt(archiver: &Archiver, upload: &mut Upload) -> anyhow::Result<()> {
    let Archiver { node, bucket, .. } = archiver;
    archiver.check_encryption().await?;
    let applied = node.archive.take_note();
    let Some(archived) = node.replica.store().archived() else {
        ensure!(
            is_last_leader(archiver),
            "the cluster has no timeline yet, and only the next leader can start one"
        );
        return upload_base(archiver, None).await;
    };
    let line = archived.line;
    let chapters = bucket.chapters(line).await?;
    let has_base = bucket.first_with_base(line, &chapters).await?.is_some();
    let was_restorable = has_base && archived.restorable.is_some();
    match find_end(archiver, archived, &chapters, applied).await? {
        End::At { chapter, mut sent } => {
            while sent.index < applied {
                if was_restorable {
                    archiver.set_held(Held {
                        revision: sent.revision,
                        changes: None,
                    });
                }
                let uploaded = entries::upload(archiver, line, chapter, sent, applied).await?;
                sent = uploaded.name.end;
            }
        }
        End::Complete => {}
        End::Broken(reason) => {
            ensure!(is_last_leader(archiver), reason);
            tracing::warn!(%line, reason, "cannot continue the archive's timeline; starting a new one");
            return upload_base(archiver, None).await;
        }
    }
    // The leader may have found a gap, or may have uploaded a base without announcing it.
    let is_restorable = was_restorable || bucket.is_unbroken(line).await?;
    match is_restorable {
        true => holds_everything(archiver),
        false => archiver.forget_held(),
    }
    if (upload.is_urgent() || !is_restorable)
        && let Some(Ok(bytes)) = upload.ended().await
    {
        tracing::info!(bytes, "uploaded a base to the archive");
        if is_restorable || bucket.is_unbroken(line).await? {
            holds_everything(archiver);
            return Ok(());
        }
    }
    if !is_restorable {
        upload_base(archiver, Some(line)).await?;
    }
    Ok(())
}

/// Whether this member still leads. Only then can it start a timeline, because two concurrent timelines would make a
/// restore ambiguous.
fn is_last_leader(archiver: &Archiver) -> bool {
    let replica = &archiver.node.replica;
    replica.consensus.leads(replica.term())
}

fn holds_everything(archiver: &Archiver) {
    let head = archiver.node.replica.store().head();
    archiver.set_held(Held {
        revision: head.revision,
        changes: Some(head.digest.changes),
    });
}

/// Finds where the bucket's copy of the log ends. Unlike a new leader, a stopping member can find the bucket ahead of
/// its own log, because its successor uploads too.
async fn find_end(
    archiver: &Archiver,
    archived: Archived,
    chapters: &[Point],
    applied: u64,
) -> anyhow::Result<End> {
    let (bucket, log, line) = (&archiver.bucket, archiver.node.replica.log(), archived.line);
    let begun = chapters.iter().filter(|it| it.index <= applied);
    let chapter = begun.fold(archived.chapter, |newest, it| newest.max(*it));
    let logs = bucket.logs(line, chapter, archived.sent).await?;
    let later = match chapters.iter().find(|it| it.index > applied) {
        Some(&next) => Some((next, bucket.logs(line, next, applied).await?)),
        None => None,
    };
    let has_applied = |it: &&LogName| (it.first..=it.end.index).contains(&applied);
    let mut all = logs.iter().chain(later.iter().flat_map(|it| &it.1));
    let holder = all.find(has_applied).copied();
    if let Some((next, logs)) = later.filter(|_| holder.is_none()) {
        // If the later chapter has a base but no entries, another member uploaded its newer state when it stopped. That
        // base includes everything that this member has applied.
        if !logs.is_empty() {
            return Ok(End::Broken("the bucket is ahead of this member"));
        }
        if bucket.base(line, next).await?.is_some() {
            return Ok(End::Complete);
        }
    }
    let newest = holder.or(logs.last().copied());
    let sent = match newest {
        Some(name) if name.first > applied => return Ok(End::Broken(takeover::MISSING)),
        Some(name) => name.end,
        None if chapter != archived.chapter => chapter,
        None if archived.sent > chapter.index => return Ok(End::Broken(takeover::MISSING)),
        None => Point {
            index: archived.sent,
            ..chapter
        },
    };
    if !reaches_back(log, sent.index.min(applied)) {
        return Ok(End::Broken(takeover::PURGED));
    }
    if let Some(name) = newest {
        match bucket.log(line, name).await? {
            Ok(object) if takeover::matches(log, name, &object, applied)? => {}
            Ok(_) => return Ok(End::Broken(takeover::DIFFERENT)),
            Err(error @ (ObjectError::Key(_) | ObjectError::Io(_))) => bail!(error),
            Err(_) => return Ok(End::Broken(takeover::UNREADABLE)),
        }
    }
    Ok(End::At { chapter, sent })
}

/// Uploads the final state as a base, in a new timeline if `line` is `None`. The cluster never learns of this chapter,
/// so a later leader that finds it at the end of its timeline starts a new timeline.
async fn upload_base(archiver: &Archiver, line: Option<ArchiveLine>) -> anyhow::Result<()> {
    let Archiver { node, bucket, .. } = archiver;
    ensure!(archiver.role().has_led(), "the timeline needs a new base");
    let (backup, head) = node.backups.for_archive().await?;
    let chapter = archiver.chapter_at(&head);
    let line = match line {
        Some(line) => line,
        None => {
            let line = archiver.new_line(chapter, unannounced::id(&node.replica, chapter.index));
            origin::record(archiver, line, chapter).await?;
            line
        }
    };
    let bytes = base::upload(bucket, (line, chapter), backup, &archiver.keys()).await?;
    tracing::info!(bytes, "uploaded a base to the archive");
    holds_everything(archiver);
    Ok(())
}
