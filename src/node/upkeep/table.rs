//! The table of a member's periodic checks.

use super::corrupt_check::{Compared, CorruptCheck};
use super::disk_space::{self, DiskWatch};
use super::housekeeping::{DamageWatch, Housekeeping};
use super::lost_waiters::LostWaiters;
use super::memory_limit::CgroupLimit;
use super::pauses::Pauses;
use super::preferred_leader::PreferredLeader;
use super::stalled_leader::StalledLeader;
use super::undo_space::UndoSpace;
use super::{auto_compaction, undo_retention::Retention};
use crate::lifecycle::{Chores, CopyCheck, Divergence, LostQuorum, RepairCheck};
use crate::membership::SpareCheck;
use crate::schedule::{self, PULSE, Row, SECOND};
use crate::times::TimeKeeper;
use crate::{Node, Running};
use quorate_base::config::{Config, MemoryLimit};
use quorate_base::env::{Disk, Env, Worker};
use quorate_base::layout::Layout;
use quorate_raft::Status;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(100);
/// The idle period of the checks that read files. A member that writes nothing acknowledges nothing that it could lose.
const RARELY: Duration = Duration::from_secs(5);
const MINUTE: Duration = Duration::from_secs(60);

pub struct Upkeep {
    node: Arc<Node>,
    chores: Chores,
    config: Config,
    disk: Arc<dyn Disk>,
    disk_worker: Worker,
    undo_worker: Worker,
    follows_cgroup: bool,
}

impl Upkeep {
    pub fn new(node: Arc<Node>, running: &Running, config: &Config, env: &Env) -> io::Result<Self> {
        Ok(Self {
            node,
            chores: running.chores.clone(),
            config: config.clone(),
            disk: env.disk.clone(),
            disk_worker: env.threads.worker("disk-watch")?,
            undo_worker: env.threads.worker("undo-space")?,
            // A simulation must not depend on the machine that it runs on.
            follows_cgroup: config.memory_limit == MemoryLimit::Cgroup && !env.threads.is_inline(),
        })
    }

    /// Each row has the period while there is a [cause](schedule), the period while there is none, and the check.
    #[rustfmt::skip]
    fn table(&self) -> Vec<Row<'_>> {
        let Self { node, chores, config, disk, disk_worker, undo_worker, .. } = self;
        let (consensus, scrubber) = (&node.replica.consensus, &chores.scrubber);
        let time_limit = config.request_timeout();
        let marks = config.corrupt_check_time.map_or(MINUTE, |it| it.min(MINUTE));
        let times = TimeKeeper { disk: disk.clone(), file: Layout::Times.under(&config.data_dir), worker: disk_worker.clone() };
        let mut rows = vec![
            // Health
            self.availability(),
            Row::new(TICK, PULSE, StalledLeader::new(consensus)),
            Row::new(TICK, SECOND, PreferredLeader::new(consensus)),
            Row::new(TICK, PULSE, Pauses::new(&node.replica.meters.paused_ms)),
            Row::new(SECOND, SECOND, LostQuorum::new(consensus, &node.membership.links, config)),
            // Members that are gone
            Row::new(2 * PULSE, 2 * PULSE, SpareCheck::new(node.membership.reconfigurer.clone(), config.replace_after)),
            Row::new(SECOND, SECOND, &*chores.admission),
            Row::new(SECOND, SECOND, LostWaiters::new(node)),
            // The log and the state
            Row::new(TICK, SECOND, Housekeeping::new(node, config)),
            Row::new(TICK, MINUTE, chores.commit_notes.clone()),
            Row::call(SECOND, RARELY, || node.compactor.wake()),
            Row::job(node.compactor.run()),
            // Damage
            Row::new(TICK, PULSE, DamageWatch { node, halt: &scrubber.halt }),
            Row::new(2 * TICK, PULSE, RepairCheck::new(scrubber)),
            Row::new(SECOND, SECOND, Divergence::new(scrubber)),
            Row::new(SECOND, RARELY, CopyCheck(scrubber)),
            Row::new(marks, marks, CorruptCheck::new(node, Compared::Marks, time_limit)),
            Row::job(scrubber.run(config.scrub_interval)),
            // Space
            Row::new(disk_space::INTERVAL, RARELY, DiskWatch::new(node, disk, disk_worker, config)),
            Row::new(SECOND, SECOND, UndoSpace::new(node, undo_worker, time_limit)),
            // History
            Row::job(times.run(&node.times, &node.reads)),
            Row::call(SECOND, RARELY, || { node.archive.take_note(); }),
            Row::new(SECOND, SECOND, Retention::new(node, config.undo_retention, time_limit)),
            Row::job(auto_compaction::run(node, config.auto_compaction, time_limit)),
        ];
        if let Some(every) = config.corrupt_check_time {
            rows.push(Row::new(every, every, CorruptCheck::new(node, Compared::Rows, time_limit)));
        }
        if let Some((files, snapshot)) = chores.lost_files() {
            rows.push(Row::new(2 * TICK, RARELY, files));
            rows.push(Row::new(SECOND, RARELY, snapshot));
        }
        if self.follows_cgroup {
            rows.push(Row::new(SECOND, RARELY, CgroupLimit::new(&node.replica, disk_worker)));
        }
        rows
    }

    fn availability(&self) -> Row<'_> {
        let idle_period = self.config.election_timeout.min(PULSE);
        let period = (self.config.election_timeout / 3).min(PULSE);
        Row::new(period, idle_period, &*self.node.availability)
    }

    /// Runs until it is dropped, which must happen before the state can close. When consensus stops, all checks end
    /// except that of the availability, so that nothing competes with the last flush.
    pub async fn run(self) {
        let consensus = &self.node.replica.consensus;
        let look = || {
            let status = consensus.status();
            let is_unsettled = is_unsettled(&status);
            (status, is_unsettled)
        };
        let run = |rows| schedule::run(rows, consensus.ticker(), consensus.applied(), look);
        tokio::select! {
            biased;
            _ = consensus.stopped() => {}
            () = run(self.table()) => {}
        }
        run(vec![self.availability()]).await;
    }
}

/// Whether this member has no leader, or knows of an entry that it hasn't applied.
fn is_unsettled(status: &Status) -> bool {
    let known = status.cluster_committed.map(|it| it.index);
    status.leader.is_none() || status.applied.map(|it| it.index) < known.max(status.last_log_index)
}
