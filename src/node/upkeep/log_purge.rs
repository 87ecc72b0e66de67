//! Decides how much of the log to keep, and when to stop waiting for a slow follower.

use quorate_base::env::process::open_files_max;
use quorate_base::types::{NodeId, Position};
use quorate_raft::{Consensus, Role, SnapshotTransfers, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of entries kept behind a snapshot for members that were briefly offline (etcd's
/// `--snapshot-catchup-entries`).
const CATCH_UP_ENTRIES_MAX: u64 = 5_000;
/// Maximum total size of those entries.
const CATCH_UP_BYTES_MAX: u64 = 64 << 20;
/// Beyond this log size, entries are kept only for a newcomer: a follower that is receiving a snapshot, or catching up
/// after one. Any other follower that falls behind gets a snapshot.
const LOG_BYTES_MAX: u64 = 1 << 30;
/// For a newcomer, the log can also grow by this multiple of the state's size. A newcomer that misses more than that
/// during one copy is too slow to ever catch up. The factor allows for the state being compressed, unlike the log.
const LOG_PER_STATE_BYTE: u64 = 4;
/// The bytes of log that can be kept for a newcomer, per file that the process may open.
///
/// Every log segment of 16 MiB stays open, so those segments use at most a sixteenth of the limit on open files.
const LOG_BYTES_PER_FILE_ALLOWED: u64 = 1 << 20;
/// A snapshot is due after this many bytes of log, regardless of the number of entries. This bounds replay time and
/// disk usage.
const SNAPSHOT_BYTES: u64 = 256 << 20;
/// When other programs fill the disk, the log's limits shrink, but never below those for a disk of this size.
const SHARED_DISK_BYTES_MIN: u64 = 256 << 20;

/// Limits on the log's size, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogLimits {
    /// See [`SNAPSHOT_BYTES`], [`CATCH_UP_BYTES_MAX`] and [`LOG_BYTES_MAX`].
    pub(super) until_snapshot: u64,
    catch_up: u64,
    total: u64,
}

impl LogLimits {
    /// On a small disk, the limits are fractions of its capacity.
    pub(super) fn on_disk_of(capacity_bytes: u64) -> Self {
        Self {
            until_snapshot: SNAPSHOT_BYTES.min(capacity_bytes / 8),
            catch_up: CATCH_UP_BYTES_MAX.min(capacity_bytes / 16),
            total: LOG_BYTES_MAX.min(capacity_bytes / 4),
        }
    }

    /// The limits on a disk that other programs have mostly filled. `total` doesn't shrink, because purging the entries
    /// that a follower or the archive still needs would make a temporary shortage worse.
    pub(super) fn within(self, usable_bytes: u64) -> Self {
        let small = Self::on_disk_of(usable_bytes.max(SHARED_DISK_BYTES_MIN));
        Self {
            until_snapshot: self.until_snapshot.min(small.until_snapshot),
            catch_up: self.catch_up.min(small.catch_up),
            total: self.total,
        }
    }

    /// Whether a log of `log` bytes can keep growing for a newcomer. `spare` is the free space beyond the disk's
    /// reserve. The extra allowance ends before that space runs out, so that the log never puts this member on standby.
    fn has_room_for_newcomer(self, log: u64, state: u64, spare: u64, files_max: u64) -> bool {
        let extra = match spare > self.until_snapshot {
            true => state.saturating_mul(LOG_PER_STATE_BYTE),
            false => 0,
        };
        log.saturating_sub(extra.min(files_max.saturating_mul(LOG_BYTES_PER_FILE_ALLOWED)))
            < self.total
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
    /// Where the log ended at the first purge since this member started.
    last_at_start: Option<u64>,
    last_kick: Option<Instant>,
    /// The smallest lag seen for each lagging follower, and when it was seen.
    lags: BTreeMap<NodeId, (u64, Instant)>,
    newcomers: Newcomers,
}

impl LogPurge {
    pub(super) fn new(snapshot_entries: u64, limits: LogLimits) -> Self {
        Self {
            snapshot_entries,
            limits,
            requested: 0,
            last_at_start: None,
            last_kick: None,
            lags: BTreeMap::new(),
            newcomers: Newcomers::default(),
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

    fn target(&mut self, consensus: &Consensus, sends: &SnapshotTransfers, status: &Status) -> u64 {
        let log = consensus.log();
        let kept_after = self.requested.max(status.purged.map_or(0, |at| at.index));
        let archived = self.needed_by_archive(consensus, kept_after);
        let limits = self.limits.within(consensus.usable_disk_bytes());
        let log_bytes = log.stats().bytes_kept;
        let last = status.last_log_index.unwrap_or(0);
        let entries_max = CATCH_UP_ENTRIES_MAX.min(self.snapshot_entries / 2).min(
            log.surplus_until()
                .map_or(u64::MAX, |it| last.saturating_sub(it)),
        );
        let unarchived = archived.map_or(0, |it| last.saturating_sub(it));
        let usual = Purge {
            snapshot: status.snapshot.map_or(0, |at| at.index),
            last,
            keep: log.tail_entries(entries_max, limits.catch_up),
            needed_after: archived,
            // Drop unarchived entries only if they alone exceed a quarter of the limit. The archive must not get a gap
            // just because entries kept for a newcomer have filled the log.
            is_full: log_bytes >= limits.total
                && log.tail_entries(unarchived, limits.total / 4) < unarchived,
        }
        .target();
        let state = || consensus.store().load().sizes().map_or(0, |it| it.on_disk);
        // Wait for a follower that is connected and has space. If the state is large, also wait while the follower
        // restarts or is cut off, because copying the state again would be expensive. A silent replica is never
        // worth that, because no write depends on it.
        let is_awaited = |node| {
            consensus.peers().has_disk_space(node)
                || (!status.is_replica(node) && state() > limits.total)
        };
        let matched = status
            .matched
            .iter()
            .filter_map(|(node, at)| Some((*node, at.as_ref()?.index)));
        let behind = matched
            .filter(|(node, index)| (kept_after..usual).contains(index) && is_awaited(*node));
        let sent = sends.needed_after(kept_after);
        let Some(needed) = self.newcomers.needed_after(sent, behind) else {
            return usual;
        };
        match limits.has_room_for_newcomer(
            log_bytes,
            state(),
            consensus.spare_disk_bytes(),
            open_files_max().unwrap_or(u64::MAX),
        ) {
            true => usual.min(needed),
            false => usual,
        }
    }

    fn needed_by_archive(&mut self, consensus: &Consensus, kept_after: u64) -> Option<u64> {
        let last = consensus.log().state().last.map_or(0, |at| at.index);
        let replay_ends = last.min(*self.last_at_start.get_or_insert(last));
        let store = consensus.store().load();
        let is_replaying = store.applied().map_or(0, |at| at.index) < replay_ends;
        unarchived_after(store.archived()?.sent, kept_after, is_replaying)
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
        // A follower that is receiving a snapshot has no stream of entries.
        let has_stream =
            |node: &NodeId| consensus.peers().of(*node).snapshots_sent.in_flight.value() == 0;
        for node in kicked.into_iter().filter(has_stream) {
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

/// The index after which the log must be kept for the archive. Every member keeps those entries, because it may become
/// the leader and have to upload them.
///
/// Returns `None` if some entries after `sent` are already purged, because keeping the rest is pointless. That doesn't
/// apply while the log is replayed after a crash, because `sent` is out of date then.
fn unarchived_after(sent: u64, kept_after: u64, is_replaying: bool) -> Option<u64> {
    (sent >= kept_after || is_replaying).then_some(sent.max(kept_after))
}

/// The followers that have received a snapshot, and are still applying the entries that were written during the copy.
///
/// If the copy was large, applying them takes minutes. A short pause or a broken stream in that time must not start the
/// copy again.
#[derive(Default)]
struct Newcomers(BTreeSet<NodeId>);

impl Newcomers {
    /// Returns the index after which newcomers need the log. `sent` is the end of a snapshot that is being sent, or has
    /// just been sent. `behind` has the last entry of each follower that a purge would leave behind.
    fn needed_after(
        &mut self,
        sent: Option<u64>,
        behind: impl Iterator<Item = (NodeId, u64)>,
    ) -> Option<u64> {
        let (nodes, indexes): (BTreeSet<_>, Vec<_>) = behind
            .filter(|(node, index)| self.0.contains(node) || sent.is_some_and(|it| it <= *index))
            .unzip();
        self.0 = nodes;
        indexes.into_iter().chain(sent).min()
    }
}

/// The inputs that determine how far the log can be purged.
struct Purge {
    snapshot: u64,
    last: u64,
    /// Number of entries at the end to keep for members that were briefly offline.
    keep: u64,
    /// The archive still needs the entries after this index.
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
    fn entries_are_kept_for_the_archive_until_the_log_is_full() {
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
            "the archive needs none of the purged entries"
        );
    }

    #[test]
    fn archive_is_not_given_up_while_the_log_is_replayed() {
        for is_replaying in [false, true] {
            assert_eq!(unarchived_after(80, 60, is_replaying), Some(80));
        }
        assert_eq!(unarchived_after(40, 60, true), Some(60));
        assert_eq!(unarchived_after(40, 60, false), None);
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
    fn log_grows_with_the_state_for_a_newcomer_but_not_into_the_reserve() {
        const GIB: u64 = 1 << 30;
        let limits = LogLimits::on_disk_of(100 * GIB);
        assert!(limits.has_room_for_newcomer(30 * GIB, 20 * GIB, GIB, 1 << 20));
        assert!(!limits.has_room_for_newcomer(30 * GIB, GIB, GIB, 1 << 20));
        assert!(!limits.has_room_for_newcomer(GIB, 20 * GIB, GIB / 8, 1 << 20));
        assert!(!limits.has_room_for_newcomer(30 * GIB, 20 * GIB, GIB, 4096));
        assert!(limits.has_room_for_newcomer(GIB / 2, 20 * GIB, 0, 1 << 20));
    }

    #[test]
    fn newcomer_holds_the_log_until_it_has_caught_up() {
        let mut newcomers = Newcomers::default();
        let mut needed = |sent, behind: &[_]| newcomers.needed_after(sent, behind.iter().copied());
        assert_eq!(needed(Some(100), &[]), Some(100));
        assert_eq!(needed(Some(100), &[(2, 110), (3, 50)]), Some(100));
        assert_eq!(needed(None, &[(2, 400), (3, 60)]), Some(400));
        assert_eq!(needed(None, &[]), None);
        assert_eq!(
            needed(None, &[(2, 900)]),
            None,
            "it is an ordinary follower again"
        );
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
