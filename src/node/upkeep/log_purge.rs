//! How much of the log is kept, and which followers are not waited for any longer.

use crate::raft::{Consensus, Role, SnapshotTransfers, Status};
use crate::types::{NodeId, Position};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Entries kept behind a snapshot for members that were away for a moment, at most (etcd's
/// `--snapshot-catchup-entries`).
const CATCH_UP_ENTRIES_MAX: u64 = 5_000;
/// And bytes of them.
const CATCH_UP_BYTES_MAX: u64 = 64 << 20;
/// Log files beyond which no follower is waited for: one that is getting a snapshot gets another, and one
/// that falls behind gets one.
const LOG_BYTES_MAX: u64 = 1 << 30;
/// Log bytes that make a snapshot due, whatever the number of entries: bounds replay and disk.
const SNAPSHOT_BYTES: u64 = 256 << 20;

/// What the log may take, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct LogLimits {
    /// See [`SNAPSHOT_BYTES`], [`CATCH_UP_BYTES_MAX`] and [`LOG_BYTES_MAX`].
    pub(super) until_snapshot: u64,
    catch_up: u64,
    in_all: u64,
}

impl LogLimits {
    /// On a small disk they are parts of it.
    pub(in crate::node) fn on_disk_of(capacity_bytes: u64) -> Self {
        Self {
            until_snapshot: SNAPSHOT_BYTES.min(capacity_bytes / 8),
            catch_up: CATCH_UP_BYTES_MAX.min(capacity_bytes / 16),
            in_all: LOG_BYTES_MAX.min(capacity_bytes / 4),
        }
    }
}
/// A connected follower whose lag pins more entries than this many snapshot intervals gets a
/// snapshot instead.
const LAG_SNAPSHOTS_MAX: u64 = 4;
/// A laggard whose lag shrank within this time is catching up.
const LAG_WATCHED: Duration = Duration::from_secs(1);
/// Pause between two rounds of kicks.
const KICK_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct LogPurge {
    snapshot_entries: u64,
    limits: LogLimits,
    /// The log is purged up to here, or will be.
    asked: u64,
    last_kick: Option<Instant>,
    /// How far each laggard was behind, and when.
    lags: BTreeMap<NodeId, (u64, Instant)>,
}

impl LogPurge {
    pub(super) fn new(snapshot_entries: u64, limits: LogLimits) -> Self {
        Self {
            snapshot_entries,
            limits,
            asked: 0,
            last_kick: None,
            lags: BTreeMap::new(),
        }
    }

    /// Purges what is not needed any more, and kicks followers that keep too much of the log.
    pub(super) async fn purge(
        &mut self,
        consensus: &Consensus,
        sends: &SnapshotTransfers,
        status: &Status,
    ) -> std::io::Result<()> {
        let target = self.target(consensus, sends, status);
        if target > self.asked {
            self.asked = target;
            consensus.purge(target).await?;
        }
        self.kick_laggards(consensus, status, target);
        Ok(())
    }

    fn target(&self, consensus: &Consensus, sends: &SnapshotTransfers, status: &Status) -> u64 {
        let log = consensus.log();
        let entries_max = CATCH_UP_ENTRIES_MAX.min(self.snapshot_entries / 2);
        // Any member may have to continue the archive, unless its log no longer reaches back that far.
        let archived = consensus.store().load().archived().map(|it| it.sent);
        let archived =
            archived.filter(|sent| *sent >= self.asked.max(status.purged.map_or(0, |at| at.index)));
        Purge {
            snapshot: status.snapshot.map_or(0, |at| at.index),
            last: status.last_log_index.unwrap_or(0),
            keep: log.tail_entries(entries_max, self.limits.catch_up),
            needed_after: sends.needed_after().into_iter().chain(archived).min(),
            is_full: log.stats().bytes_kept >= self.limits.in_all,
        }
        .target()
    }

    /// Ends the stream of a follower that cannot keep up, so that the entries on their way to it
    /// can be purged. What it lacks then comes as a snapshot. One that is catching up is left alone
    /// while there is room: under load a snapshot would put it back to where it was.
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
        let is_full = consensus.log().stats().bytes_kept > self.limits.in_all;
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
            self.asked = 0;
        }
    }

    /// The laggards that did not come closer since they were last looked at.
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

/// What decides how far the log may be purged.
struct Purge {
    snapshot: u64,
    last: u64,
    /// Entries at the end that a short absence may need.
    keep: u64,
    /// The archive, or a follower that is getting a snapshot, needs what comes after this.
    needed_after: Option<u64>,
    /// The log takes as much as it may.
    is_full: bool,
}

impl Purge {
    /// Up to the snapshot, less what a short absence may need, and less what a follower needs that is
    /// getting a snapshot now, unless the log has grown too large to wait for any.
    fn target(&self) -> u64 {
        let target = self.snapshot.min(self.last.saturating_sub(self.keep));
        match self.needed_after {
            Some(needed) if !self.is_full => target.min(needed),
            _ => target,
        }
    }
}

/// Which laggards lose their stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kick {
    None,
    /// Those that do not come closer.
    Stuck,
    /// There is no room to wait for any.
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
    fn the_purge_stops_at_the_snapshot_and_at_what_an_absence_may_need() {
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
    fn a_follower_that_gets_a_snapshot_is_waited_for_until_the_log_is_full() {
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
            "it needs nothing that would go"
        );
    }

    #[test]
    fn a_laggard_is_kicked_if_stuck_or_if_there_is_no_room() {
        let limit = LAG_SNAPSHOTS_MAX * 1000;
        assert_eq!(Kick::of(limit, false, 1000), Kick::None);
        assert_eq!(Kick::of(limit + 1, false, 1000), Kick::Stuck);
        assert_eq!(Kick::of(1, true, 1000), Kick::All);
        assert_eq!(Kick::of(0, true, 1000), Kick::None);
    }
    #[test]
    fn on_a_small_disk_the_log_is_small() {
        let large = LogLimits::on_disk_of(u64::MAX);
        assert_eq!(large, LogLimits::on_disk_of(4 << 30));
        let small = LogLimits::on_disk_of(200 << 20);
        assert_eq!(small.until_snapshot, 25 << 20);
        assert!(small.until_snapshot + small.in_all < 100 << 20);
    }
}
