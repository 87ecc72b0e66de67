//! Deletes whole chapters that are too old. Ages come from the bucket's clock, so a member with a wrong clock can't
//! delete anything early.
//!
//! A chapter expires when the next base in its timeline is old enough. Any base can turn out to be damaged, so the two
//! newest stay unless a proof (`archive verify`) has restored the newest, and nothing is deleted after a failed proof.
//! The last chapters of another timeline may be a lost cluster's only backup. They go only if the current timeline
//! descends from them.

use super::bucket::{Bucket, BucketError, Listed};
use super::descent::{self, EMPTY_REVISION, ENDED_AFTER_MS, Timeline};
use super::origin::{Relation, Source};
use super::requests::Request;
use super::{CHAPTER_MS_MAX, names};
use quorate_base::mark::reached;
use quorate_store::mvcc::{ArchiveLine, Point};
use std::time::Duration;

type Result<T> = std::result::Result<T, BucketError>;

/// The timeline that is being written.
struct Own<'a> {
    bucket: &'a Bucket,
    timeline: &'a Timeline,
    all: &'a [Timeline],
    /// Objects older than this, by the bucket's clock, are outside the retention period.
    cutoff: u64,
    /// Whether this timeline alone can restore any point in the retention period.
    covers_retention: bool,
}

/// Deletes expired chapters. `line` is the current timeline, and `chapter` is its newest chapter. Returns the number of
/// objects that the bucket still lists after the deletion.
pub async fn delete_old(
    bucket: &Bucket,
    line: ArchiveLine,
    chapter: Point,
    keep: Duration,
) -> Result<usize> {
    // Delete nothing unless the newest base exists and can be read, so that there is always something to restore.
    let Some(base) = bucket.base(line, chapter).await?.filter(|it| it.bytes > 0) else {
        return Ok(0);
    };
    let last_byte = base.bytes - 1..base.bytes;
    bucket
        .get_range(&names::base(line, chapter), last_byte)
        .await?;
    if bucket.last_proof(line).await?.is_some_and(|proof| !proof.1) {
        tracing::warn!(%line, "deleting nothing from the archive until `quorate archive verify` succeeds again");
        return Ok(0);
    }
    let all = bucket.timelines().await?;
    let Some(timeline) = all.iter().find(|it| it.line == line) else {
        return Ok(0);
    };
    let keep = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    // Keep objects for a while beyond the retention period, because a restore in progress may still be reading them.
    let cutoff = timeline
        .written_ms
        .saturating_sub(keep)
        .saturating_sub(keep.min(CHAPTER_MS_MAX));
    let expired = expired_chapters(bucket, timeline, cutoff).await?;
    let own = Own {
        bucket,
        timeline,
        all: &all,
        cutoff,
        covers_retention: expired.is_some(),
    };
    let mut left = own.delete(timeline, expired.unwrap_or(0)).await?;
    // A recently written timeline may belong to another running cluster, which applies its own retention period.
    let has_ended =
        |it: &&Timeline| timeline.written_ms.saturating_sub(it.written_ms) >= ENDED_AFTER_MS;
    for other in all.iter().filter(has_ended) {
        left += own.trim(other).await?;
    }
    Ok(left)
}

impl Own<'_> {
    /// Deletes what has expired in a timeline that has ended.
    async fn trim(&self, other: &Timeline) -> Result<usize> {
        let line = other.line;
        if other.is_false_start(self.all) {
            return self.delete_all(other).await;
        }
        // If a timeline has no base, its parent has the only copy of the state that it began with.
        let is_needed = descent::current(self.all).iter().any(|child| {
            child.first_base.is_none() && child.source().and_then(Source::parent) == Some(line)
        });
        if other.written_ms < self.cutoff {
            let needed = is_needed.then_some("a timeline without a base was started from it");
            let Some(reason) = needed.or(self.reason_to_keep(other)) else {
                return self.delete_all(other).await;
            };
            tracing::info!(%line, reason, "keeping the last backup of another timeline in the archive");
        }
        if is_needed || self.bucket.last_proof(line).await?.is_some_and(|it| !it.1) {
            return Ok(0);
        }
        let expired = expired_chapters(self.bucket, other, self.cutoff).await?;
        self.delete(other, expired.unwrap_or(0)).await
    }

    /// Returns the reason to keep the end of another timeline, or `None` if the current timeline replaces it.
    fn reason_to_keep(&self, other: &Timeline) -> Option<&'static str> {
        let relation = self.timeline.relation_to_ended(other);
        let began_with_data = match self.timeline.source() {
            Some(Source::Restored(from)) => from.revision > EMPTY_REVISION,
            _ => self.timeline.has_data(),
        };
        let is_replaced = match other.has_data() {
            true => relation == Some(Relation::Ancestor) && began_with_data,
            false => matches!(relation, Some(Relation::Ancestor | Relation::Replaced)),
        };
        if !is_replaced {
            Some(
                "this cluster's data doesn't come from that timeline, or the two ran at the same time",
            )
        } else if !self.covers_retention {
            Some("this cluster's timeline is newer than the retention")
        } else {
            None
        }
    }

    /// Deletes a timeline's first `count` chapters, the requests from their time, and old `archive verify` results.
    /// Returns how many of those objects still exist afterwards.
    async fn delete(&self, timeline: &Timeline, count: usize) -> Result<usize> {
        let (bucket, line) = (self.bucket, timeline.line);
        let mut left = 0;
        for &chapter in &timeline.chapters[..count] {
            reached("archive-base-expired");
            tracing::info!(%line, base = %chapter, "deleting an expired base and its log from the archive");
            // Delete the base first, so that a partly deleted chapter isn't offered for a restore.
            bucket.delete(vec![names::base(line, chapter)]).await?;
            left += delete_if(bucket, &names::chapter(line, chapter), |_| true).await?;
        }
        let first_kept = timeline.chapters.get(count).map_or(0, |it| it.index);
        let is_answered = |it: &Listed| {
            it.modified_ms < self.cutoff
                && Request::parse(it.name()).is_some_and(|it| it.entry < first_kept)
        };
        left += delete_if(bucket, &names::requests(line), is_answered).await?;
        let proofs_cutoff = self.cutoff.saturating_sub(7 * CHAPTER_MS_MAX);
        let is_old = |it: &Listed| it.modified_ms < proofs_cutoff;
        Ok(left + delete_if(bucket, &names::proofs(line), is_old).await?)
    }

    async fn delete_all(&self, timeline: &Timeline) -> Result<usize> {
        let (bucket, line) = (self.bucket, timeline.line);
        let mut left = self.delete(timeline, timeline.chapters.len()).await?;
        for directory in [names::requests(line), names::proofs(line)] {
            left += delete_if(bucket, &directory, |_| true).await?;
        }
        // The origin goes last, so that what remains after an interruption still has its place in the order.
        let origin = names::origin(line);
        if left == 0 && bucket.head(&origin).await?.is_some() {
            bucket.delete(vec![origin.clone()]).await?;
            left += usize::from(bucket.head(&origin).await?.is_some());
        }
        Ok(left)
    }
}

/// How many of a timeline's first chapters have expired. `None` if none of its bases is older than `cutoff`.
async fn expired_chapters(
    bucket: &Bucket,
    timeline: &Timeline,
    cutoff: u64,
) -> Result<Option<usize>> {
    let mut bases = Vec::new();
    for (number, &chapter) in timeline.chapters.iter().enumerate() {
        let base = bucket.base(timeline.line, chapter).await?;
        bases.extend(
            base.filter(|it| it.bytes > 0)
                .map(|it| (number, it.modified_ms)),
        );
    }
    // A restore to the time `cutoff` starts from the last of the old bases, so that base must stay.
    let old = bases.iter().take_while(|base| base.1 < cutoff).count();
    if old == 0 {
        return Ok(None);
    }
    let proof = bucket.last_proof(timeline.line).await?;
    let is_proven = proof
        .zip(bases.last())
        .is_some_and(|((proof, is_proven), newest)| is_proven && proof.modified_ms > newest.1);
    let spare = bases.len().saturating_sub(if is_proven { 1 } else { 2 });
    Ok(Some(bases[(old - 1).min(spare)].0))
}

/// Deletes some of a directory's objects, and returns how many of them still exist.
async fn delete_if(
    bucket: &Bucket,
    directory: &str,
    is_expired: impl Fn(&Listed) -> bool,
) -> Result<usize> {
    let expired = |listed: Vec<Listed>| {
        Vec::from_iter(listed.into_iter().filter(&is_expired).map(|it| it.path))
    };
    let paths = expired(bucket.list(directory, "").await?);
    if paths.is_empty() {
        return Ok(0);
    }
    bucket.delete(paths).await?;
    Ok(expired(bucket.list(directory, "").await?).len())
}
