//! Deletes whole chapters that are too old. Ages come from the bucket's clock, so a member's wrong clock deletes nothing.

use super::CHAPTER_MS_MAX;
use super::bucket::{Bucket, BucketError};
use super::names;
use crate::mvcc::{Line, Point};
use std::time::Duration;

/// `own` is the line that is being written, and `chapter` its newest one. Returns how many objects should be gone but aren't.
pub async fn delete_old(
    bucket: &Bucket,
    own: Line,
    chapter: Point,
    keep: Duration,
) -> Result<usize, BucketError> {
    // Nothing goes unless something newer can be restored.
    if bucket.base(own, chapter).await?.is_none() {
        return Ok(0);
    }
    let newest = bucket.list(&names::chapter(own, chapter), "").await?;
    let now = newest.iter().map(|it| it.modified_ms).max().unwrap_or(0);
    let keep = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    // The extra time is for restores that are under way.
    let cutoff = now
        .saturating_sub(keep)
        .saturating_sub(keep.min(CHAPTER_MS_MAX));
    let mut left = 0;
    for line in bucket.lines().await? {
        let chapters = bucket.chapters(line).await?;
        for &chapter in expired(bucket, line, &chapters, line == own, cutoff).await? {
            // The base goes first, so that a half-deleted chapter offers no restore.
            bucket.delete(vec![names::base(line, chapter)]).await?;
            left += delete_until(bucket, &names::chapter(line, chapter), u64::MAX).await?;
        }
        left += delete_until(
            bucket,
            &names::proofs(line),
            cutoff.saturating_sub(7 * CHAPTER_MS_MAX),
        )
        .await?;
    }
    Ok(left)
}

/// A chapter expires with the next base. The last one of a line that has ended expires with its newest object.
async fn expired<'c>(
    bucket: &Bucket,
    line: Line,
    chapters: &'c [Point],
    is_own: bool,
    cutoff: u64,
) -> Result<&'c [Point], BucketError> {
    let mut count = 0;
    for (number, &chapter) in chapters.iter().enumerate() {
        match bucket.base(line, chapter).await? {
            Some(base) if base.modified_ms >= cutoff => return Ok(&chapters[..count]),
            Some(_) => count = number,
            None => {}
        }
    }
    if let Some(&last) = chapters.last().filter(|_| !is_own) {
        let objects = bucket.list(&names::chapter(line, last), "").await?;
        if objects.iter().all(|it| it.modified_ms < cutoff) {
            return Ok(chapters);
        }
    }
    Ok(&chapters[..count])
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
