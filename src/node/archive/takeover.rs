//! Where a new leader continues the archive.
//!
//! The state names a line, but that proves little: after `--force-new-cluster`, or with volumes that were rolled back, the bucket
//! can have another history under the same indexes. So the bucket's newest entries must be in this member's log.

use super::archiver::Archiver;
use crate::archive::{LogName, LogObject, Point};
use crate::canary::{Canary, planted};
use crate::mvcc::Archived;
use crate::raft::log::SegmentedLog;
use crate::types::Position;
use anyhow::ensure;
use std::io;
use tokio::time::Instant;

/// A line that can be continued.
pub(super) struct Continuation {
    pub(super) archived: Archived,
    /// The bucket has the line up to here.
    pub(super) sent: Point,
    /// The size of the current chapter's base, unless it is missing.
    pub(super) base_bytes: Option<u64>,
    /// Whether any chapter has its base.
    pub(super) is_restorable: bool,
}

/// `None` if a new line must begin.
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
    let Some(archived) = node.replica.store().archived() else {
        // A new line costs a checkpoint, so make sure that the bucket responds.
        bucket.lines().await?;
        return Ok(None);
    };
    let Archived { line, chapter, .. } = archived;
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
        _ if chapters.last() > Some(&chapter) => Some("the bucket is ahead of this cluster"),
        _ if !reaches_back(log, sent.index) => {
            Some("the log no longer has the entries that the bucket lacks")
        }
        Some(name) => match bucket.log(line, name).await? {
            Ok(object) if matches(log, name, &object)? => None,
            Ok(_) => Some("the bucket has entries that this cluster doesn't"),
            Err(_) => Some("the newest object in the bucket cannot be read"),
        },
        // A base is uploaded only after the chapter's first entries.
        None if base.is_some() || archived.sent > chapter.index => {
            Some("entries are missing from the bucket")
        }
        None => None,
    };
    if let Some(reason) = broken {
        tracing::warn!(%line, reason, "cannot continue the archive's line; starting a new one");
        return Ok(None);
    }
    sent.index += u64::from(planted(Canary::ArchiveSkipsAtTakeover));
    Ok(Some(Continuation {
        archived,
        sent,
        is_restorable: base.is_some() || bucket.first_with_base(line, &chapters).await?.is_some(),
        base_bytes: base.map(|base| base.bytes),
    }))
}

/// Whether the log still has every entry after `index`.
pub(super) fn reaches_back(log: &SegmentedLog, index: u64) -> bool {
    log.state()
        .purged
        .is_none_or(|purged| purged.index <= index)
}

/// Terms are not enough, because a cluster that was rolled back uses the same terms again.
fn matches(log: &SegmentedLog, name: LogName, object: &LogObject) -> io::Result<bool> {
    let own = log.read(name.first, name.end.index + 1, usize::MAX)?;
    let last = Position {
        term: object.entries.last().map_or(0, |entry| entry.term),
        index: name.end.index,
    };
    let has_last = own
        .last()
        .map(|entry| entry.position)
        .or(log.state().purged)
        == Some(last);
    let mut pairs = own.iter().rev().zip(object.entries.iter().rev());
    Ok(has_last
        && pairs
            .all(|(own, theirs)| own.position.term == theirs.term && own.payload == theirs.payload))
}
