//! Deletes whole chapters that are too old. Ages come from the bucket's clock, so a member's wrong clock deletes nothing.
//!
//! A chapter expires with the next base of its own line. A line's last base has none, and may be the only backup of a
//! cluster that has since started empty. So it stays until the line that is being written has clearly replaced it.

use super::bucket::{Bucket, BucketError};
use super::{CHAPTER_MS_MAX, CLOCK_SLACK_MS, LogName, names};
use crate::mvcc::{Line, Point};
use std::time::Duration;

/// Even an idle cluster writes a base every day, so a line that is silent for this long has ended.
const ENDED_AFTER_MS: u64 = 2 * CHAPTER_MS_MAX;

/// The line that is being written. `now` and `cutoff` are times on the bucket's clock.
struct Own {
    line: Line,
    /// Its newest base.
    chapter: Point,
    now: u64,
    /// Objects from before this time are past the retention.
    cutoff: u64,
    /// Whether it can restore the whole retention period by itself.
    covers_retention: bool,
}

/// `line` is being written, and `chapter` is its newest one. Returns how many objects should be gone but aren't.
pub async fn delete_old(
    bucket: &Bucket,
    line: Line,
    chapter: Point,
    keep: Duration,
) -> Result<usize, BucketError> {
    // Nothing goes unless something newer can be restored.
    if bucket.base(line, chapter).await?.is_none() {
        return Ok(0);
    }
    let newest = bucket.list(&names::chapter(line, chapter), "").await?;
    let now = newest.iter().map(|it| it.modified_ms).max().unwrap_or(0);
    let keep = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    // The extra time is for restores that are under way.
    let cutoff = now
        .saturating_sub(keep)
        .saturating_sub(keep.min(CHAPTER_MS_MAX));
    let chapters = bucket.chapters(line).await?;
    let first_needed = last_base_before(bucket, line, &chapters, cutoff).await?;
    let mut left = delete(bucket, line, &chapters[..first_needed.unwrap_or(0)], cutoff).await?;
    let own = Own {
        line,
        chapter,
        now,
        cutoff,
        covers_retention: first_needed.is_some(),
    };
    for other in bucket.lines().await?.into_iter().filter(|it| *it != line) {
        let chapters = bucket.chapters(other).await?;
        let expired = own.expired_in(bucket, other, &chapters).await?;
        left += delete(bucket, other, &chapters[..expired], cutoff).await?;
    }
    Ok(left)
}

impl Own {
    /// How many of another line's chapters have expired.
    async fn expired_in(
        &self,
        bucket: &Bucket,
        line: Line,
        chapters: &[Point],
    ) -> Result<usize, BucketError> {
        let Some(&last) = chapters.last() else {
            return Ok(0);
        };
        let objects = bucket.list(&names::chapter(line, last), "").await?;
        let written = objects.iter().map(|it| it.modified_ms).max();
        let written = written.unwrap_or(last.unix_ms);
        // It may belong to a running cluster, which has a retention of its own.
        if self.now.saturating_sub(written) < ENDED_AFTER_MS {
            return Ok(0);
        }
        if written < self.cutoff {
            let logs = objects.iter().map(|it| LogName::parse(last, it.name()));
            let end = logs.flatten().max().map_or(last, |log| log.end);
            let Some(reason) = self.reason_to_keep(end) else {
                return Ok(chapters.len());
            };
            tracing::info!(%line, reason, "keeping the last backup of another line in the archive");
        }
        let first_needed = last_base_before(bucket, line, chapters, self.cutoff).await?;
        Ok(first_needed.unwrap_or(0))
    }

    /// Why this line doesn't replace one that ended at `end`.
    fn reason_to_keep(&self, end: Point) -> Option<&'static str> {
        if end.unix_ms > self.line.started_ms.saturating_add(CLOCK_SLACK_MS) {
            Some("it was written at the same time as this cluster's line")
        } else if end.revision > self.chapter.revision {
            Some("it reached a higher revision than this cluster")
        } else if !self.covers_retention {
            Some("this cluster's line is newer than the retention")
        } else {
            None
        }
    }
}

/// The position of the chapter that a restore to `cutoff` starts from. The ones before it have expired.
async fn last_base_before(
    bucket: &Bucket,
    line: Line,
    chapters: &[Point],
    cutoff: u64,
) -> Result<Option<usize>, BucketError> {
    let mut found = None;
    for (number, &chapter) in chapters.iter().enumerate() {
        match bucket.base(line, chapter).await? {
            Some(base) if base.modified_ms >= cutoff => break,
            Some(_) => found = Some(number),
            None => {}
        }
    }
    Ok(found)
}

/// Deletes chapters and the line's old proofs, and returns how many of their objects are still there.
async fn delete(
    bucket: &Bucket,
    line: Line,
    chapters: &[Point],
    cutoff: u64,
) -> Result<usize, BucketError> {
    let mut left = 0;
    for &chapter in chapters {
        tracing::info!(%line, base = %chapter, "deleting an expired base and its log from the archive");
        // The base goes first, so that a half-deleted chapter offers no restore.
        bucket.delete(vec![names::base(line, chapter)]).await?;
        left += delete_until(bucket, &names::chapter(line, chapter), u64::MAX).await?;
    }
    let proofs_cutoff = cutoff.saturating_sub(7 * CHAPTER_MS_MAX);
    Ok(left + delete_until(bucket, &names::proofs(line), proofs_cutoff).await?)
}

/// Deletes a folder's objects from before a time, and returns how many of them are still there.
async fn delete_until(bucket: &Bucket, folder: &str, cutoff: u64) -> Result<usize, BucketError> {
    let old = async || {
        let listed = bucket.list(folder, "").await?.into_iter();
        Ok(Vec::from_iter(
            listed
                .filter(|it| it.modified_ms < cutoff)
                .map(|it| it.path),
        ))
    };
    let paths = old().await?;
    if paths.is_empty() {
        return Ok(0);
    }
    bucket.delete(paths).await?;
    Ok(old().await?.len())
}
