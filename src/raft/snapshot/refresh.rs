//! Replaces an old snapshot by a new one before it is sent.
//!
//! A follower that gets an old snapshot must apply everything logged since, entry by entry, while
//! its store compacts what the snapshot brought: with large values that took a third of the time
//! until a new member served. A new snapshot costs a flush and hard links, and an interrupted
//! transfer can still reuse whole files of the old one.

use super::snapshots::{Snapshot, Snapshots};
use crate::raft::apply::applier::SharedStore;
use crate::raft::log::SegmentedLog;
use crate::types::Position;
use std::io;

/// With fewer bytes logged since, applying them is quicker than making another snapshot.
const BYTES_MAX: u64 = 32 << 20;

#[derive(Clone)]
pub(in crate::raft) struct Refresher {
    snapshots: Snapshots,
    store: SharedStore,
    log: SegmentedLog,
    entries_max: u64,
}

impl Refresher {
    /// `snapshot_entries`: how often housekeeping makes a snapshot anyway.
    pub(in crate::raft) fn new(
        snapshots: Snapshots,
        store: SharedStore,
        log: SegmentedLog,
        snapshot_entries: u64,
    ) -> Self {
        Self {
            snapshots,
            store,
            log,
            entries_max: snapshot_entries / 2,
        }
    }

    /// Makes another snapshot if this one is old. Returns whether there is a newer one now.
    pub(in crate::raft) async fn refresh(&self, snapshot: &Snapshot) -> io::Result<bool> {
        let index = |at: Option<Position>| at.map_or(0, |at| at.index);
        let covered = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let since = index(self.log.state().last).saturating_sub(covered);
        if since <= self.log.tail_entries(self.entries_max, BYTES_MAX)
            || index(self.store.load().applied()) <= covered
        {
            return Ok(false);
        }
        let newer = self.snapshots.build(self.store.clone()).await?;
        let is_newer = newer.meta.last_log_id > snapshot.meta.last_log_id;
        tracing::info!(
            id = newer.snapshot.id(),
            since,
            "not sending outdated snapshot"
        );
        Ok(is_newer)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Member, at, last_of};
    use super::*;
    use crate::env::disk_memory::MemoryDisk;
    use crate::env::{Disk, Env};
    use crate::raft::log::{LogEntry, LogOptions};
    use std::path::Path;
    use std::sync::Arc;

    /// A log of entries of this size, up to an index.
    fn log(last: u64, bytes: u64) -> SegmentedLog {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
        let (dir, threads) = (Path::new("log"), Env::real().threads);
        let log = SegmentedLog::open(dir, &disk, &threads, LogOptions::default()).unwrap();
        let payload = vec![0; usize::try_from(bytes).unwrap()];
        let entries = (1..=last).map(|index| LogEntry {
            position: at(index),
            payload: payload.clone().into(),
        });
        log.append(entries.collect(), Box::new(drop)).unwrap();
        log
    }

    /// A member has applied nine entries and is to send its snapshot of three. Returns whether it
    /// makes another, and where its newest snapshot ends then.
    async fn refreshed(log: SegmentedLog, snapshot_entries: u64) -> (bool, Option<u64>) {
        let member = Member::new();
        let old = member.built(3).await;
        let store = member.applier(9).store();
        let refresher = Refresher::new(member.snapshots.clone(), store, log, snapshot_entries);
        let refreshed = refresher.refresh(&old).await.unwrap();
        if let Some(newer) = member.snapshots.current().filter(|_| refreshed) {
            assert!(
                !refresher.refresh(&newer).await.unwrap(),
                "nothing is newer"
            );
        }
        (refreshed, last_of(&member.snapshots))
    }

    #[tokio::test]
    async fn another_snapshot_is_made_if_much_was_logged_since() {
        assert_eq!(refreshed(log(9, 100), 12).await, (false, Some(3)));
        assert_eq!(refreshed(log(9, 100), 11).await, (true, Some(9)), "entries");
        let sixth = BYTES_MAX / 6;
        assert_eq!(refreshed(log(9, sixth), 1000).await, (false, Some(3)));
        let more = refreshed(log(9, sixth + 1), 1000).await;
        assert_eq!(more, (true, Some(9)), "bytes");
        // Entries that are logged but not applied are in no snapshot.
        assert_eq!(refreshed(log(99, 100), 11).await, (true, Some(9)));
    }
}
