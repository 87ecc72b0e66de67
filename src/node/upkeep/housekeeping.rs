//! Checks that run ten times a second on Raft's runtime: snapshots, log purging, a stalled leader, a slow or damaged
//! state, and when to count the keys.

use super::log_purge::{LogLimits, LogPurge};
use super::preferred_leader::PreferredLeader;
use super::stalled_leader::StalledLeader;
use crate::membership::hand_over_to_intact;
use quorate_raft::{Consensus, FatalError, RepairStatus, Snapshots, Status};
use std::time::Duration;
use tokio::sync::mpsc;

const TICK: Duration = Duration::from_millis(100);
/// The store counts as slow once this many memtables are waiting to be flushed.
const IMMUTABLE_MEMTABLES_SLOW: u64 = 2;
/// A member counts as caught up after it has been at most this many entries behind for `PACE_TICKS` consecutive ticks.
/// It then counts the keys in its store.
const PACE_ENTRIES_MAX: u64 = 1_000;
const PACE_TICKS: u32 = 20;
/// A member that never catches up counts its keys anyway after this many ticks, which is ten minutes.
const PACE_TIMEOUT_TICKS: u32 = 6_000;

pub(crate) struct Housekeeping {
    consensus: Consensus,
    snapshots: Snapshots,
    snapshot_entries: u64,
    log_limits: LogLimits,
    last_snapshot: Progress,
    log_purge: LogPurge,
    stalled_leader: StalledLeader,
    preferred_leader: PreferredLeader,
    catch_up: CatchUp,
    halt: mpsc::Sender<FatalError>,
    /// Unreadable rows are reported here, and the scrubber decides when to repair them.
    repairs: RepairStatus,
}

/// The log's position when the last snapshot was requested.
struct Progress {
    index: u64,
    log_bytes: u64,
}

impl Housekeeping {
    /// Fatal errors are sent to `halt`, which stops the process.
    pub(crate) fn new(
        consensus: Consensus,
        snapshots: Snapshots,
        snapshot_entries: u64,
        log_limits: LogLimits,
        halt: mpsc::Sender<FatalError>,
        repairs: RepairStatus,
    ) -> Self {
        let status = consensus.status();
        let index = status.snapshot.map_or(0, |at| at.index);
        let last_snapshot = Progress {
            index,
            log_bytes: consensus.log().stats().bytes_written,
        };
        let snapshot_entries = snapshot_entries.max(1);
        Self {
            consensus,
            snapshots,
            snapshot_entries,
            log_limits,
            last_snapshot,
            log_purge: LogPurge::new(snapshot_entries, log_limits),
            stalled_leader: StalledLeader::new(TICK),
            preferred_leader: PreferredLeader::new(TICK),
            catch_up: CatchUp::default(),
            halt,
            repairs,
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            if let Err(error) = self.tick().await {
                // Consensus is stopping, which ends the process.
                tracing::debug!(%error, "housekeeping stopped");
                return;
            }
            self.consensus.ticker().tick(TICK).await;
        }
    }

    async fn tick(&mut self) -> std::io::Result<()> {
        let status = self.consensus.status();
        self.stalled_leader.check(&self.consensus, &status).await?;
        self.preferred_leader
            .check(&self.consensus, &status)
            .await?;
        self.snapshot_if_due(&status).await?;
        self.log_purge
            .purge(&self.consensus, self.snapshots.transfers(), &status)
            .await?;
        self.watch_store();
        if self.consensus.is_stuck() || self.repairs.has_diverged() {
            hand_over_to_intact(&self.consensus).await;
        }
        self.count_keys_when_caught_up(&status);
        Ok(())
    }

    /// Counts the keys of a newly opened or installed state, but only after this member has caught up and has had time
    /// to report that it is serving. Counting earlier would slow both down by competing for the disk and the CPU.
    fn count_keys_when_caught_up(&mut self, status: &Status) {
        let applied = status.applied.map_or(0, |at| at.index);
        // `None` if this member has had no contact with the cluster since it started.
        let behind = status
            .cluster_committed
            .map(|at| at.index.saturating_sub(applied));
        let installs = self.consensus.snapshots_installed();
        if self.catch_up.is_over(installs, behind) {
            self.consensus.count_keys();
        }
    }

    /// Reports the store as slow well before RocksDB would block writers, at four memtables waiting to be flushed.
    /// Entries are then no longer applied on Raft's thread.
    ///
    /// Also reports damage. If rows contradict each other, this stops the member at once, because any of its responses
    /// could be wrong.
    fn watch_store(&self) {
        let store = self.consensus.store().load();
        let damage = store.damage().map(str::to_owned);
        if let Some(damage) = damage.or_else(|| self.snapshots.transfers().damage()) {
            let mut report = self.repairs.lock();
            if store.is_inconsistent() {
                // The channel has one slot. If it is full, the process is already stopping.
                self.halt.try_send(FatalError::Damaged(damage)).ok();
            } else if report.state_damage.is_empty() {
                report.state_damage = damage;
            }
        }
        let sizes = store.sizes();
        // Treat the store as slow if its properties cannot be read.
        let slow = sizes.map_or(true, |sizes| {
            sizes.stalled || sizes.immutable_memtables >= IMMUTABLE_MEMTABLES_SLOW
        });
        self.consensus.set_store_is_slow(slow);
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
