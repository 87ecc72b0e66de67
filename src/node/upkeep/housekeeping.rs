//! Snapshots, log purging, a slow or damaged state, and when to count the keys.

use super::log_purge::{LogLimits, LogPurge};
use crate::Node;
use crate::membership::hand_over_to_intact;
use crate::schedule::{Check, Facts};
use quorate_base::config::Config;
use quorate_raft::{Consensus, FatalError, Snapshots, Status};
use std::time::Duration;
use tokio::sync::mpsc;

/// The store counts as slow once this many memtables are waiting to be flushed.
const IMMUTABLE_MEMTABLES_SLOW: u64 = 2;
/// A member counts as caught up after it has been at most this many entries behind for `PACE_TICKS` consecutive ticks.
/// It then counts the keys in its store.
const PACE_ENTRIES_MAX: u64 = 1_000;
const PACE_TICKS: u32 = 20;
/// A member that never catches up counts its keys anyway after this many ticks, which is ten minutes.
const PACE_TIMEOUT_TICKS: u32 = 6_000;

pub(super) struct Housekeeping<'a> {
    consensus: &'a Consensus,
    snapshots: &'a Snapshots,
    snapshot_entries: u64,
    log_limits: LogLimits,
    last_snapshot: Progress,
    log_purge: LogPurge,
    catch_up: CatchUp,
    /// Whether the keys are still to be counted, or the store is slow.
    is_waiting: bool,
}

/// The log's position when the last snapshot was requested.
struct Progress {
    index: u64,
    log_bytes: u64,
}

impl Check for Housekeeping<'_> {
    async fn check(&mut self, facts: &Facts) {
        let status = &facts.status;
        // These fail only while consensus stops.
        self.snapshot_if_due(status).await.ok();
        let sends = self.snapshots.transfers();
        self.log_purge
            .purge(self.consensus, sends, status)
            .await
            .ok();
        let is_slow = self.watch_store();
        self.is_waiting = !self.count_keys_when_caught_up(status) || is_slow;
    }

    fn patience(&self) -> Duration {
        match self.is_waiting {
            true => Duration::ZERO,
            false => Duration::MAX,
        }
    }
}

impl<'a> Housekeeping<'a> {
    pub(super) fn new(node: &'a Node, config: &Config) -> Self {
        let consensus = &node.replica.consensus;
        let capacity = node
            .compactor
            .disk_budget
            .disk
            .capacity_bytes(&config.data_dir);
        let log_limits = LogLimits::on_disk_of(capacity.unwrap_or(u64::MAX));
        let snapshot_entries = config.snapshot_count.max(1);
        Self {
            consensus,
            snapshots: &node.compactor.snapshots,
            snapshot_entries,
            log_limits,
            last_snapshot: Progress {
                index: consensus.status().snapshot.map_or(0, |at| at.index),
                log_bytes: consensus.log().stats().bytes_written,
            },
            log_purge: LogPurge::new(snapshot_entries, log_limits),
            catch_up: CatchUp::default(),
            is_waiting: true,
        }
    }

    /// Counts the keys of a newly opened or installed state, but only after this member has caught up and has had time
    /// to report that it is serving. Counting earlier would slow both down by competing for the disk and the CPU.
    fn count_keys_when_caught_up(&mut self, status: &Status) -> bool {
        let applied = status.applied.map_or(0, |at| at.index);
        // `None` if this member has had no contact with the cluster since it started.
        let behind = status
            .cluster_committed
            .map(|at| at.index.saturating_sub(applied));
        let installs = self.consensus.snapshots_installed();
        let is_over = self.catch_up.is_over(installs, behind);
        if is_over {
            self.consensus.count_keys();
        }
        is_over
    }

    /// Reports the store as slow well before RocksDB would block writers, at four memtables waiting to be flushed.
    /// Entries are then no longer applied on Raft's thread.
    fn watch_store(&self) -> bool {
        let sizes = self.consensus.store().load().sizes();
        // Treat the store as slow if its properties cannot be read.
        let slow = sizes.map_or(true, |sizes| {
            sizes.stalled || sizes.immutable_memtables >= IMMUTABLE_MEMTABLES_SLOW
        });
        self.consensus.set_store_is_slow(slow);
        slow
    }

    async fn snapshot_if_due(&mut self, status: &Status) -> std::io::Result<()> {
        let applied = status.applied.map_or(0, |at| at.index);
        let bytes = self.consensus.log().stats().bytes_written;
        let nodes = status.membership.nodes();
        let rank = nodes.filter(|(node, _)| **node < status.id).count();
        let entries = applied.saturating_sub(self.last_snapshot.index);
        let entries_due = entries >= staggered(self.snapshot_entries, rank);
        let logged = bytes.saturating_sub(self.last_snapshot.log_bytes);
        let limits = self.log_limits.within(self.consensus.usable_disk_bytes());
        let bytes_due = logged >= staggered(limits.until_snapshot, rank);
        let surplus = self.consensus.log().surplus_until();
        let files_due = surplus.is_some_and(|it| self.last_snapshot.index < it && it <= applied);
        if applied > 0 && (entries_due || bytes_due || files_due) && self.snapshots.has_room() {
            self.last_snapshot = Progress {
                index: applied,
                log_bytes: bytes,
            };
            self.consensus.trigger_snapshot().await?;
        }
        Ok(())
    }
}

/// Reports damage to the state, and [`RepairCheck`](crate::lifecycle::RepairCheck) decides when to repair it. If rows
/// contradict each other, this stops the member at once, because any of its responses could be wrong.
pub(super) struct DamageWatch<'a> {
    pub(super) node: &'a Node,
    pub(super) halt: &'a mpsc::Sender<FatalError>,
}

impl Check for DamageWatch<'_> {
    async fn check(&mut self, _: &Facts) {
        let (replica, sends) = (
            &self.node.replica,
            self.node.compactor.snapshots.transfers(),
        );
        let damage = replica.store().damage().map(str::to_owned);
        if let Some(damage) = damage.or_else(|| sends.damage()) {
            let mut report = replica.repairs.lock();
            if replica.store().is_inconsistent() {
                // The channel has one slot. If it is full, the process is already stopping.
                self.halt.try_send(FatalError::Damaged(damage)).ok();
            } else if report.state_damage.is_empty() {
                report.state_damage = damage;
            }
        }
        if replica.is_stuck() || replica.has_diverged() {
            Box::pin(hand_over_to_intact(&replica.consensus)).await;
        }
    }
}

/// The snapshot limit for a member, lowered according to `rank`, the number of members with lower IDs. All members log
/// the same entries, so with equal limits they would take their snapshots together, and every quorum would have busy
/// disks.
fn staggered(limit: u64, rank: usize) -> u64 {
    limit - limit / 16 * (rank % 5) as u64
}

/// Decides when a member has caught up. It counts the ticks with cluster contact since the state was opened or
/// installed, and the consecutive ticks with little lag.
#[derive(Default)]
struct CatchUp {
    installs: u64,
    ticks: u32,
    in_step: u32,
}

impl CatchUp {
    fn is_over(&mut self, installs: u64, behind: Option<u64>) -> bool {
        if std::mem::replace(&mut self.installs, installs) != installs {
            (self.ticks, self.in_step) = (0, 0);
            return false;
        }
        self.ticks = self.ticks.saturating_add(behind.is_some().into());
        self.in_step = match behind {
            Some(..=PACE_ENTRIES_MAX) => self.in_step.saturating_add(1),
            Some(_) | None => 0,
        };
        self.in_step >= PACE_TICKS || self.ticks >= PACE_TIMEOUT_TICKS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_rarely_take_snapshots_together_and_never_late() {
        let limits = [0, 1, 2].map(|rank| staggered(10_000, rank));
        assert_eq!(limits.iter().max(), Some(&10_000));
        let at = |index: u64| {
            limits
                .iter()
                .filter(|it| index.is_multiple_of(**it))
                .count()
        };
        let (alone, together): (Vec<_>, Vec<_>) = (1..=1_000_000)
            .map(at)
            .filter(|count| *count > 0)
            .partition(|count| *count == 1);
        assert!(together.len() * 8 < alone.len(), "{together:?}");
        assert_eq!(staggered(1, 4), 1);
    }

    #[test]
    fn member_counts_as_caught_up_after_consecutive_ticks_with_little_lag() {
        let mut catch_up = CatchUp::default();
        let mut over_after = |installs, behind| {
            let mut ticks = 1..=2 * PACE_TICKS;
            ticks.find(|_| catch_up.is_over(installs, behind))
        };
        assert_eq!(over_after(0, None), None, "the lag is unknown");
        assert_eq!(over_after(0, Some(PACE_ENTRIES_MAX + 1)), None);
        assert_eq!(over_after(0, Some(PACE_ENTRIES_MAX)), Some(PACE_TICKS));
        assert_eq!(
            over_after(0, Some(3)),
            Some(1),
            "the member stays caught up"
        );
        assert_eq!(
            over_after(1, Some(3)),
            Some(PACE_TICKS + 1),
            "a new snapshot restarts the count"
        );
        let slow = (0..PACE_TIMEOUT_TICKS).find(|_| catch_up.is_over(1, Some(u64::MAX)));
        assert!(slow.is_some(), "the wait must time out");
    }
}
