//! Decides how much of the log to keep, and when to stop waiting for a slow follower.

use quorate_base::types::{NodeId, Position};
use quorate_raft::{Consensus, Role, SnapshotTransfers, Status};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of entries kept behind a snapshot for members that were briefly offline (etcd's
/// `--snapshot-catchup-entries`).
const CATCH_UP_ENTRIES_MAX: u64 = 5_000;
/// Maximum total size of those entries.
const CATCH_UP_BYTES_MAX: u64 = 64 << 20;
/// Beyond this log size, no entries are kept for followers. One that falls behind gets a snapshot, even if it is
/// already receiving one.
const LOG_BYTES_MAX: u64 = 1 << 30;
/// A snapshot is due after this many bytes of log, regardless of the number of entries. This bounds replay time and
/// disk usage.
const SNAPSHOT_BYTES: u64 = 256 << 20;
/// Other programs can shrink the limits to those of a disk of this size.
const SHARED_DISK_BYTES_MIN: u64 = 256 << 20;

/// Limits on the log's size, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogLimits {
    /// See [`SNAPSHOT_BYTES`], [`CATCH_UP_BYTES_MAX`] and [`LOG_BYTES_MAX`].
    pub(super) until_snapshot: u64,
    catch_up: u64,
    total: u64,
}

impl LogLimits {
    /// On a small disk, the limits are fractions of its capacity.
    pub(crate) fn on_disk_of(capacity_bytes: u64) -> Self {
        Self {
            until_snapshot: SNAPSHOT_BYTES.min(capacity_bytes / 8),
            catch_up: CATCH_UP_BYTES_MAX.min(capacity_bytes / 16),
            total: LOG_BYTES_MAX.min(capacity_bytes / 4),
        }
    }

    /// The limits on a disk that other programs have mostly filled. `total` stays, because purging the entries that a
    /// follower or the archive still needs would make a passing shortage worse.
    pub(super) fn within(self, usable_bytes: u64) -> Self {
        let small = Self::on_disk_of(usable_bytes.max(SHARED_DISK_BYTES_MIN));
        Self {
            until_snapshot: self.until_snapshot.min(small.until_snapshot),
            catch_up: self.catch_up.min(small.catch_up),
            total: self.total,
        }
    }
}

/// A connected follower gets a snapshot if its lag prevents purging more than this many snapshot intervals' worth of
/// entries.
const LAG_SNAPSHOTS_MAX: u64 = 4;
/// A lagging follower counts as catching up if its lag shrank within this time.
const LAG_WATCHED: Duration = Duration::from_secs(1);
/// The minimum time between two rounds of resetting lagging followers' replication streams.
const KICK_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct LogPurge {
    snapshot_entries: u64,
    limits: LogLimits,
    /// The highest index that a purge was requested for.
    requested: u64,
    last_kick: Option<Instant>,
    /// The smallest lag seen for each lagging follower, and when it was seen.
    lags: BTreeMap<NodeId, (u64, Instant)>,
}

impl LogPurge {
    pub(super) fn new(snapshot_entries: u64, limits: LogLimits) -> Self {
        Self {
            snapshot_entries,
            limits,
            requested: 0,
            last_kick: None,
            lags: BTreeMap::new(),
        }
    }

    /// Purges the entries that are no longer needed, and resets the replication streams of followers that prevent too
    /// much of the log from being purged.
    pub(super) async fn purge(
        &mut self,
        consensus: &Consensus,
        sends: &SnapshotTransfers,
        status: &Status,
    ) -> std::io::Result<()> {
        let target = self.target(consensus, sends, status);
        if target > self.requested {
            self.requested = target;
            consensus.purge(target).await?;
        }
        self.kick_laggards(consensus, status, target);
        Ok(())
    }

    fn target(&self, consensus: &Consensus, sends: &SnapshotTransfers, status: &Status) -> u64 {
        let log = consensus.log();
        let entries_max = CATCH_UP_ENTRIES_MAX.min(self.snapshot_entries / 2);
        // Keep the entries that aren't archived yet, because any member may become the leader and have to upload them.
        // That is pointless if some of them are already purged.
        let archived = consensus.store().load().archived().map(|it| it.sent);
        let archived = archived
            .filter(|sent| *sent >= self.requested.max(status.purged.map_or(0, |at| at.index)));
        let limits = self.limits.within(consensus.usable_disk_bytes());
        Purge {
            snapshot: status.snapshot.map_or(0, |at| at.index),
            last: status.last_log_index.unwrap_or(0),
            keep: log.tail_entries(entries_max, limits.catch_up),
            needed_after: sends.needed_after().into_iter().chain(archived).min(),
            is_full: log.stats().bytes_kept >= self.limits.total,
        }
        .target()
    }

    /// Resets the stream of a follower that cannot keep up, so that the entries in flight to it can be purged. It then
    /// gets a snapshot. A follower that is catching up is left alone until the log is full, because under load a
    /// snapshot would leave it just as far behind.
    fn kick_laggards(&mut self, consensus: &Consensus, status: &Status, target: u64) {
        if status.role != Role::Leader {
            return;
        }
        let stuck = self.stuck(status, target);
        if self
            .last_kick
            .is_some_and(|last| last.elapsed() < KICK_PAUSE)
        {
            return;
        }
        let purged = status.purged.map_or(0, |at| at.index);
        let pinned = target.saturating_sub(purged);
        let is_full = consensus.log().stats().bytes_kept > self.limits.total;
        let kicked = match Kick::of(pinned, is_full, self.snapshot_entries) {
            Kick::None => return,
            Kick::Stuck => stuck,
            Kick::All => laggards(status, target),
        };
        for node in kicked {
            tracing::warn!(
                peer = format!("{node:x}"),
                pinned,
                "member is too far behind; it will get a snapshot"
            );
            consensus.reset_stream(node);
            self.last_kick = Some(Instant::now());
            self.requested = 0;
        }
    }

    /// The laggards whose lag has not shrunk for `LAG_WATCHED`.
    fn stuck(&mut self, status: &Status, target: u64) -> Vec<NodeId> {
        let last = status.last_log_index.unwrap_or(0);
        let behind = laggards(status, target);
        self.lags.retain(|node, _| behind.contains(node));
        let mut stuck = Vec::new();
        for node in behind {
            let matched = status.matched.get(&node).copied().flatten();
            let lag = last.saturating_sub(matched.map_or(0, |at| at.index));
            let (before, at) = self.lags.entry(node).or_insert((lag, Instant::now()));
            if lag < *before {
                (*before, *at) = (lag, Instant::now());
            } else if at.elapsed() >= LAG_WATCHED {
                stuck.push(node);
            }
        }
        stuck
    }
}

/// The inputs that determine how far the log can be purged.
struct Purge {
    snapshot: u64,
    last: u64,
    /// Number of entries at the end to keep for members that were briefly offline.
    keep: u64,
    /// The archive, or a follower that is receiving a snapshot, still needs the entries after this index.
    needed_after: Option<u64>,
    /// The log has reached its size limit.
    is_full: bool,
}

impl Purge {
    /// Purges up to the snapshot, but keeps the last `keep` entries. Also keeps those after `needed_after`, unless the
    /// log is full.
    fn target(&self) -> u64 {
        let target = self.snapshot.min(self.last.saturating_sub(self.keep));
        match self.needed_after {
            Some(needed) if !self.is_full => target.min(needed),
            _ => target,
        }
    }
}

/// Which lagging followers have their replication stream reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kick {
    None,
    /// Those that are not catching up.
    Stuck,
    /// All of them, because the log is full.
    All,
}

impl Kick {
    fn of(pinned: u64, is_full: bool, snapshot_entries: u64) -> Self {
        if pinned > 0 && is_full {
            Self::All
        } else if pinned > LAG_SNAPSHOTS_MAX * snapshot_entries {
            Self::Stuck
        } else {
            Self::None
        }
    }
}

fn laggards(status: &Status, target: u64) -> Vec<NodeId> {
    let behind = |at: &Option<Position>| at.map_or(0, |at| at.index) < target;
    status
        .matched
        .iter()
        .filter(|(_, at)| behind(at))
        .map(|(node, _)| *node)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_removes_only_snapshotted_entries_outside_the_catch_up_window() {
        let purge = |snapshot, last, keep| {
            let (needed_after, is_full) = (None, false);
            Purge {
                snapshot,
                last,
                keep,
                needed_after,
                is_full,
            }
            .target()
        };
        assert_eq!(purge(100, 150, 50), 100);
        assert_eq!(purge(100, 150, 80), 70);
        assert_eq!(purge(100, 50, 80), 0, "all of it is kept");
        assert_eq!(purge(0, 50, 0), 0, "no snapshot, no purge");
    }

    #[test]
    fn entries_are_kept_for_a_snapshot_receiver_until_the_log_is_full() {
        let purge = |needed_after, is_full| {
            Purge {
                snapshot: 100,
                last: 200,
                keep: 20,
                needed_after,
                is_full,
            }
            .target()
        };
        assert_eq!(purge(Some(60), false), 60);
        assert_eq!(purge(Some(60), true), 100);
        assert_eq!(
            purge(Some(160), false),
            100,
            "the follower needs none of the purged entries"
        );
    }

    #[test]
    fn lagging_followers_stream_is_reset_if_it_is_stuck_or_the_log_is_full() {
        let limit = LAG_SNAPSHOTS_MAX * 1000;
        assert_eq!(Kick::of(limit, false, 1000), Kick::None);
        assert_eq!(Kick::of(limit + 1, false, 1000), Kick::Stuck);
        assert_eq!(Kick::of(1, true, 1000), Kick::All);
        assert_eq!(Kick::of(0, true, 1000), Kick::None);
    }
    #[test]
    fn log_size_limits_shrink_on_a_small_disk() {
        let large = LogLimits::on_disk_of(u64::MAX);
        assert_eq!(large, LogLimits::on_disk_of(4 << 30));
        let small = LogLimits::on_disk_of(200 << 20);
        assert_eq!(small.until_snapshot, 25 << 20);
        assert!(small.until_snapshot + small.total < 100 << 20);
    }
}
