//! Decides where a new leader resumes uploading to the archive.
//!
//! The state records the archive's timeline, but that alone isn't enough to continue it. After `--force-new-cluster`,
//! or after volumes were rolled back, the bucket can hold different entries at the same indexes. So the bucket's newest
//! entries must also be in this member's log.

use super::archiver::Archiver;
use anyhow::{bail, ensure};
use quorate_archive::object::ObjectError;
use quorate_archive::{ArchiveLine, CLOCK_SLACK_MS, Keys, LogName, LogObject, Point, succession};
use quorate_base::canary::{Canary, planted};
use quorate_base::types::Position;
use quorate_raft::log::SegmentedLog;
use quorate_store::mvcc::Archived;
use std::io;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const AHEAD: &str = "the bucket is ahead of this cluster";
pub(super) const PURGED: &str = "the log no longer has the entries that the bucket lacks";
pub(super) const DIFFERENT: &str = "the bucket has entries that this cluster doesn't";
pub(super) const UNREADABLE: &str = "the newest object in the bucket cannot be read";
pub(super) const MISSING: &str = "entries are missing from the bucket";

/// A leader that can't decrypt the newest object waits this many upload intervals for the right key, within the limits
/// below. After that it assumes that the key was replaced on purpose.
const KEY_WAIT_INTERVALS: u32 = 60;
const KEY_WAIT_MIN: Duration = Duration::from_secs(5);
const KEY_WAIT_MAX: Duration = Duration::from_secs(60);

/// A timeline of the archive that this leader can continue.
pub(super) struct Continuation {
    pub(super) archived: Archived,
    /// The bucket holds the timeline's entries up to this point.
    pub(super) sent: Point,
    /// The object that ends there, if the current chapter has one.
    pub(super) newest: Option<LogName>,
    /// The current chapter's base, unless it is missing, followed by a gap, or encrypted to other keys than this member's.
    pub(super) base: Option<FoundBase>,
    /// Whether the bucket has a base, and no known gap after it.
    pub(super) is_restorable: bool,
}

pub(super) struct FoundBase {
    pub(super) bytes: u64,
    pub(super) age: Duration,
    pub(super) keys: Keys,
}

/// Finds where to resume uploading. Returns `None` if a new timeline must begin.
pub(super) async fn position(
    archiver: &Archiver,
    term: u64,
) -> anyhow::Result<Option<Continuation>> {
    let (node, bucket) = (&archiver.node, &archiver.bucket);
    // After this, the state has everything that earlier leaders announced.
    node.reads
        .barrier(Instant::now() + archiver.time_limit)
        .await?;
    ensure!(node.replica.consensus.leads(term), "the leader has changed");
    let keys = archiver.keys();
    archiver.check_encryption().await?;
    let Some(archived) = node.replica.store().archived() else {
        // Starting a new timeline requires an expensive checkpoint, so first make sure that the bucket responds.
        bucket.lines().await?;
        return Ok(None);
    };
    let Archived { line, chapter, .. } = archived;
    if Box::pin(must_record_choice(archiver, line)).await? {
        tracing::warn!(%line, "--keep-own-data: starting a new timeline that replaces the other cluster's");
        return Ok(None);
    }
    let chapters = bucket.chapters(line).await?;
    let base = bucket.base(line, chapter).await?;
    let newest = bucket.logs(line, chapter, archived.sent).await?.pop();
    let mut sent = newest.map_or(
        Point {
            index: archived.sent,
            ..chapter
        },
        |it| it.end,
    );
    let log = node.replica.log();
    let broken = match newest {
        _ if planted(Canary::ArchiveLineReused) => {
            sent.index = sent.index.min(node.archive.take_note());
            None
        }
        _ if chapters.last() > Some(&chapter) => Some(AHEAD),
        _ if !reaches_back(log, sent.index) => Some(PURGED),
        Some(name) => compare(archiver, archived, name).await?,
        // Entries are missing if the chapter has a base, because a base is uploaded only after its first entries.
        None if base.is_some() || archived.sent > chapter.index => Some(MISSING),
        None => None,
    };
    if let Some(reason) = broken {
        tracing::warn!(%line, reason, "cannot continue the archive's timeline; starting a new one");
        return Ok(None);
    }
    sent.index += u64::from(planted(Canary::ArchiveSkipsAtTakeover));
    let is_restorable = match archived.restorable {
        Some(_) => base.is_some() || bucket.first_with_base(line, &chapters).await?.is_some(),
        // The previous leader may have found a gap.
        None => bucket.is_unbroken(line).await?,
    };
    let base = match base.zip(newest).filter(|_| is_restorable) {
        Some((base, newest)) if archiver.base_has_keys(line, chapter, &keys).await? => {
            let newest = bucket.head(&newest.path(line)).await?;
            let written_ms = newest.map_or(0, |it| it.modified_ms.saturating_sub(base.modified_ms));
            Some(FoundBase {
                bytes: base.bytes,
                age: age(chapter, node.replica.unix_ms(), written_ms),
                keys,
            })
        }
        _ => None,
    };
    Ok(Some(Continuation {
        archived,
        sent,
        newest,
        base,
        is_restorable,
    }))
}

/// Whether `--keep-own-data` gives up a timeline, and the archive doesn't record that yet. Only a new timeline's origin
/// can record it.
async fn must_record_choice(archiver: &Archiver, line: ArchiveLine) -> anyhow::Result<bool> {
    if archiver.given_up.is_empty() {
        return Ok(false);
    }
    let all = archiver.bucket.timelines().await?;
    let restoration = archiver.node.replica.restoration();
    Ok(!succession::to_give_up(&archiver.given_up, Some(line), restoration, &all).is_empty())
}

/// The age of a chapter. `written_ms` is the time from its base to its newest object, by the bucket's clock. A member's
/// clock may have jumped, so the larger age is used: an early base costs little, but a late one lengthens restores.
fn age(chapter: Point, now_ms: u64, written_ms: u64) -> Duration {
    match chapter.unix_ms > now_ms.saturating_add(CLOCK_SLACK_MS) {
        true => Duration::MAX,
        false => Duration::from_millis(now_ms.saturating_sub(chapter.unix_ms).max(written_ms)),
    }
}

/// Compares the bucket's newest object with the log. Returns the reason if the timeline cannot be continued.
async fn compare(
    archiver: &Archiver,
    archived: Archived,
    name: LogName,
) -> anyhow::Result<Option<&'static str>> {
    let object = archiver.bucket.log(archived.line, name).await?;
    let log = archiver.node.replica.log();
    let mut locked_out = archiver.locked_out.lock();
    let since = locked_out.take();
    match object {
        Ok(object) => Ok((!matches(log, name, &object, u64::MAX)?).then_some(DIFFERENT)),
        Err(ObjectError::Key(error)) => {
            let since = *locked_out.insert(since.unwrap_or_else(Instant::now));
            let wait = archiver.settings.interval * KEY_WAIT_INTERVALS;
            let wait = wait.clamp(KEY_WAIT_MIN, KEY_WAIT_MAX);
            // A member without any key never starts over, because it would do so in plaintext.
            ensure!(
                since.elapsed() >= wait && archiver.key_file.is_some(),
                "cannot decrypt the archive's newest object: {error}. Otherwise, a leader with other keys starts a new \
                 timeline after {wait:?}"
            );
            tracing::error!(
                line = %archived.line,
                "the archive's key was replaced; keep the old key, because the earlier timeline cannot be restored without it"
            );
            Ok(Some("the newest object is encrypted to another key"))
        }
        Err(error @ ObjectError::Io(_)) => bail!(error),
        Err(_) => Ok(Some(UNREADABLE)),
    }
}

/// Whether the log still has every entry after `index`.
pub(super) fn reaches_back(log: &SegmentedLog, index: u64) -> bool {
    log.state()
        .purged
        .is_none_or(|purged| purged.index <= index)
}

/// Whether the local log has the same entries as `object`, up to the index `until`. Payloads are compared as well as
/// terms, because a cluster that was rolled back reuses the same terms.
pub(super) fn matches(
    log: &SegmentedLog,
    name: LogName,
    object: &LogObject,
    until: u64,
) -> io::Result<bool> {
    let index = name.end.index.min(until);
    let theirs = (name.first..=index).zip(&object.entries);
    let theirs: Vec<_> = theirs.map(|(_, entry)| entry).collect();
    let own = log.read(name.first, index + 1, usize::MAX)?;
    let last = Position {
        term: theirs.last().map_or(0, |entry| entry.term),
        index,
    };
    let has_last = own
        .last()
        .map(|entry| entry.position)
        .or(log.state().purged)
        == Some(last);
    let mut pairs = own.iter().rev().zip(theirs.iter().rev());
    Ok(has_last
        && pairs
            .all(|(own, theirs)| own.position.term == theirs.term && own.payload == theirs.payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_that_was_set_back_does_not_postpone_the_next_base() {
        let chapter = Point {
            unix_ms: 100_000,
            ..Point::default()
        };
        let seconds = |now: u64, written: u64| age(chapter, now * 1000, written * 1000).as_secs();
        assert_eq!(seconds(160, 50), 60);
        assert_eq!(seconds(99, 0), 0, "members' clocks differ a little");
        assert_eq!(seconds(110, 50), 50);
        assert_eq!(seconds(10, 50), u64::MAX);
    }
}
