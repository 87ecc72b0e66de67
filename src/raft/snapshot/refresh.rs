//! Replaces an outdated snapshot with a new one before it is sent.
//!
//! A follower that receives an old snapshot must apply every entry logged since, while its store is
//! still compacting the snapshot's files. With large values, that took a third of the time that a
//! new member needed to start serving. A new snapshot costs only a flush and hard links, and an
//! interrupted transfer can still reuse complete files of the old one.

use super::snapshots::{Snapshot, Snapshots};
use crate::apply::handles::SharedStore;
use crate::log::SegmentedLog;
use arc_swap::ArcSwap;
use quorate_base::mark::reached;
use quorate_base::types::Position;
use quorate_store::mvcc::Store;
use std::io;
use std::sync::{Arc, Weak};

/// A snapshot is outdated once more bytes than this have been logged since it was built. Below that, applying the
/// entries is faster than building a new snapshot.
pub(crate) const REPLAY_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone)]
pub(crate) struct Refresher {
    snapshots: Snapshots,
    /// Weak, because openraft's calls to a silent peer outlive consensus, and must not keep the state open.
    store: Weak<ArcSwap<Store>>,
    log: SegmentedLog,
    entries_max: u64,
}

impl Refresher {
    /// `snapshot_entries` is the number of entries between regular snapshots.
    pub(crate) fn new(
        snapshots: Snapshots,
        store: &SharedStore,
        log: SegmentedLog,
        snapshot_entries: u64,
    ) -> Self {
        Self {
            snapshots,
            store: Arc::downgrade(store),
            log,
            entries_max: snapshot_entries / 2,
        }
    }

    /// Builds a new snapshot if this one is outdated. Returns whether there is a newer one now.
    pub(crate) async fn refresh(&self, snapshot: &Snapshot) -> io::Result<bool> {
        let Some(store) = self.store.upgrade() else {
            return Ok(false);
        };
        let index = |at: Option<Position>| at.map_or(0, |at| at.index);
        let covered = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let since = index(self.log.state().last).saturating_sub(covered);
        if since <= self.log.tail_entries(self.entries_max, REPLAY_BYTES_MAX)
            || index(store.load().applied()) <= covered
            // The old snapshot is only slower, which is no reason to use up the ballast or the last free space.
            || !self.snapshots.has_room()
        {
            return Ok(false);
        }
        let newer = self.snapshots.build(store).await?;
        let is_newer = newer.meta.last_log_id > snapshot.meta.last_log_id;
        reached("snapshot-outdated");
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
    use super::super::tests::{Fixture, at, last_of};
    use super::*;
    use crate::log::{LogEntry, LogOptions};
    use quorate_base::env::disk_memory::MemoryDisk;
    use quorate_base::env::{Disk, Env};
    use std::path::Path;

    /// A log with entries 1 to `last`, each with a payload of `bytes` bytes.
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

    /// Refreshes a snapshot at index 3 on a member that has applied 9 entries. Returns whether a
    /// new snapshot was built, and the last index of the current one.
    async fn refreshed(log: SegmentedLog, snapshot_entries: u64) -> (bool, Option<u64>) {
        let member = Fixture::new();
        let old = member.built(3).await;
        let store = member.applier(9).store();
        let refresher = Refresher::new(member.snapshots.clone(), &store, log, snapshot_entries);
        let refreshed = refresher.refresh(&old).await.unwrap();
        if let Some(newer) = member.snapshots.current().filter(|_| refreshed) {
            assert!(
                !refresher.refresh(&newer).await.unwrap(),
                "a fresh snapshot must not be rebuilt"
            );
        }
        (refreshed, last_of(&member.snapshots))
    }

    #[tokio::test]
    async fn snapshot_is_rebuilt_after_many_entries_or_bytes() {
        assert_eq!(refreshed(log(9, 100), 12).await, (false, Some(3)));
        assert_eq!(refreshed(log(9, 100), 11).await, (true, Some(9)), "entries");
        let sixth = REPLAY_BYTES_MAX / 6;
        assert_eq!(refreshed(log(9, sixth), 1000).await, (false, Some(3)));
        let more = refreshed(log(9, sixth + 1), 1000).await;
        assert_eq!(more, (true, Some(9)), "bytes");
        // A snapshot doesn't include entries that are logged but not yet applied.
        assert_eq!(refreshed(log(99, 100), 11).await, (true, Some(9)));
    }

    #[tokio::test]
    async fn outdated_snapshot_is_kept_if_the_disk_has_no_room_for_another() {
        let member = Fixture::new();
        let old = member.built(3).await;
        let store = member.applier(9).store();
        let refresher = Refresher::new(member.snapshots.clone(), &store, log(9, 100), 11);
        member.snapshots.set_has_room(false, true);
        assert!(!refresher.refresh(&old).await.unwrap());
        member.snapshots.set_has_room(true, true);
        assert!(refresher.refresh(&old).await.unwrap());
    }
}
