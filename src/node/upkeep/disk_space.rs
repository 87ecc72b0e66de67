//! Monitors free disk space. A member that runs low goes on standby before its writes fail, and the cluster continues
//! without it.
//!
//! Standby requires that a majority of the voters still have space. The member hands over leadership, accepts no more
//! entries, and rejects the calls that it cannot serve. It resumes by itself once it has space again. If the cluster
//! needs it for a quorum, it keeps accepting entries and uses up its reserve:
//!
//! * If a majority lacks space, or this is the only member, it raises the NOSPACE alarm, as etcd does. The cluster then
//!   accepts only commands that free space.
//! * If other members are offline, it holds out until they return. It raises the alarm once it has used half of its
//!   remaining space.
//!
//! The member clears its alarm once a majority has space again.

use super::disk_alarm::DiskAlarm;
use super::disk_check::DiskCheck;
use crate::disk_budget::disk_reserve::{Load, Space};
use crate::membership::hand_over;
use crate::schedule::{Check, Facts};
use crate::{Node, NodeError};
use quorate_base::config::Config;
use quorate_base::env::{Disk, Worker};
use quorate_base::mark::reached;
use quorate_base::types::NodeId;
use quorate_raft::{DiskSpace, Role};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time between checks. It shrinks as free space nears the reserve, so that even the fastest load can't use much of the
/// reserve between two checks.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);
const INTERVAL_MIN: Duration = Duration::from_millis(25);
const BYTES_PER_SECOND_MAX: u32 = 2 << 30;
/// The alarm isn't raised for offline members until they have been offline this long, however little space is left.
/// This is needed because all other members appear to be offline just after a start.
const ABSENCE_MAX: Duration = Duration::from_secs(10);
/// How long a majority must have space before the alarm is cleared. A member that has just started reports enough space
/// until it has checked its disk.
const RECOVERY_MIN: Duration = Duration::from_secs(3);
/// The alarm is cleared at once if a majority has space this soon after it seemed full. The peer that reported a full
/// disk had probably not yet noticed that space was freed.
const FALSE_ALARM_MAX: Duration = Duration::from_millis(1500);
/// The time limit for asking full peers again. It is short because writes keep using up the reserve meanwhile.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(100);

/// Monitors the disk that holds the data directory. An alarm that is disarmed too early is raised again.
pub(super) struct DiskWatch<'n> {
    node: &'n Node,
    reserve: DiskCheck,
    /// Disk queries run on this worker, because they can block indefinitely.
    worker: &'n Worker,
    time_limit: Duration,
    alarm: DiskAlarm<'n>,
    streaks: Streaks,
    /// The last measurement.
    space: Option<Space>,
    is_readable: bool,
}

impl Check for DiskWatch<'_> {
    async fn check(&mut self, _: &Facts) {
        if self.space.is_none() && self.alarm.load().await.is_err() {
            return;
        }
        while Box::pin(self.measure()).await.is_ok()
            && let Some(time) = self.time_to_fill().filter(|it| *it < INTERVAL)
        {
            sleep(time.max(INTERVAL_MIN)).await;
        }
    }

    fn patience(&self) -> Duration {
        let is_enough = self.node.replica.consensus.disk_space() == DiskSpace::Enough;
        let time = self.time_to_fill();
        time.filter(|_| is_enough && !self.alarm.is_raised())
            .unwrap_or_default()
    }
}

impl<'n> DiskWatch<'n> {
    pub(super) fn new(
        node: &'n Node,
        disk: &Arc<dyn Disk>,
        worker: &'n Worker,
        config: &Config,
    ) -> Self {
        Self {
            node,
            reserve: DiskCheck {
                disk: disk.clone(),
                data_dir: config.data_dir.clone(),
                compactor: node.compactor.clone(),
            },
            worker,
            time_limit: config.request_timeout(),
            alarm: DiskAlarm::new(node, disk.clone(), worker.clone(), &config.data_dir),
            streaks: Streaks::default(),
            space: None,
            is_readable: true,
        }
    }

    /// How soon the fastest load could reach the reserve. `None` if it has been reached, or the free space is unknown.
    fn time_to_fill(&self) -> Option<Duration> {
        let space = self.space.filter(|_| self.is_readable)?;
        let spare = space.free.checked_sub(space.wanted)?;
        Some(Duration::from_secs(spare) / BYTES_PER_SECOND_MAX)
    }

    async fn measure(&mut self) -> Result<(), NodeError> {
        let (node, before) = (self.node, self.space);
        let (reserve, store) = (self.reserve.clone(), node.replica.store());
        let queued = node.writes.queued_bytes() as u64;
        let consensus = &node.replica.consensus;
        let applied = *consensus.applied().borrow();
        let unapplied = match consensus.disk_space() {
            // Don't reserve space for unapplied entries. A deposed leader's last entries are never applied, and are
            // removed only after standby has ended.
            DiskSpace::Standby => 0,
            DiskSpace::Enough | DiskSpace::LowButNeeded => consensus.log().bytes_after(applied),
        };
        let log = consensus.log().stats().bytes_kept;
        let blocks_quorum = consensus.disk_space() == DiskSpace::LowButNeeded
            && (consensus.refuses_entries() || node.compactor.snapshots.free_bytes_wanted() > 0)
            && Others::of(node).offline > 0;
        let check = move || {
            let claimed = reserve.compactor.disk_budget.claimed();
            let load = Load {
                queued,
                unapplied,
                claimed,
                log,
                blocks_quorum,
            };
            reserve.check(&store, load, before)
        };
        let checked = self.worker.run(check).await;
        match checked.map_err(|_| NodeError::Stopped)? {
            Ok(space) => {
                (self.space, self.is_readable) = (Some(space), true);
                if space.free != u64::MAX {
                    node.replica.meters.free_bytes.set(space.free);
                }
                self.adjust(space).await
            }
            Err(error) => {
                if std::mem::take(&mut self.is_readable) {
                    tracing::warn!(%error, "cannot determine free disk space");
                }
                Ok(())
            }
        }
    }

    async fn adjust(&mut self, space: Space) -> Result<(), NodeError> {
        let (node, alarm) = (self.node, &mut self.alarm);
        let consensus = &node.replica.consensus;
        alarm.forget_if_disarmed().await?;
        let (before, others) = (consensus.disk_space(), Others::confirmed(node, space).await);
        consensus.set_backlog_room(space.backlog_room);
        consensus.set_spare_disk_bytes(space.free.saturating_sub(space.wanted_for_recovery()));
        // Update the usable size only while space is steady and sufficient. A lower value shrinks the log's limits,
        // which can start a snapshot. That snapshot must not compete with another program for the last free bytes.
        if space.is_steady && space.free >= space.wanted {
            consensus.set_usable_disk_bytes(space.usable);
        }
        // While the alarm is raised, always require `wanted_for_recovery`. After a restart, `before` no longer shows
        // the shortage, so the alarm would otherwise be cleared at the lower threshold `wanted`.
        let plan = match alarm.is_raised() {
            true => space.plan(DiskSpace::LowButNeeded, &others),
            false => space.plan(before, &others),
        };
        node.replica.meters.missing_bytes.set(match plan {
            Plan::Continue => 0,
            _ => space.wanted_for_recovery().saturating_sub(space.free),
        });
        let step = self.streaks.step(space, plan, &others, Instant::now());
        // Clearing the alarm blocks this check, and so delays the end of standby. The quorum may need this member at any
        // moment. So on standby, use a short time limit, and postpone the clearing if standby is about to end.
        let (is_on_standby, is_resuming) = (before == DiskSpace::Standby, plan != Plan::StandBy);
        if step == AlarmStep::Clear && alarm.is_raised() && !(is_on_standby && is_resuming) {
            let time_limit = if is_on_standby {
                2 * INTERVAL
            } else {
                self.time_limit
            };
            match alarm.clear(Instant::now() + time_limit).await {
                Ok(()) => {}
                Err(NodeError::Stopped) => return Err(NodeError::Stopped),
                Err(error) => tracing::warn!(%error, "cannot clear NOSPACE alarm"),
            }
        }
        // Postpone standby until the alarm is cleared, because a member on standby applies no entries and would not see
        // that change.
        let disk_space = match (before, plan.disk_space()) {
            (DiskSpace::LowButNeeded, DiskSpace::Standby)
                if step == AlarmStep::ClearSoon && alarm.is_raised() =>
            {
                before
            }
            (_, disk_space) => disk_space,
        };
        if disk_space != before {
            consensus.set_disk_space(disk_space);
            match disk_space {
                DiskSpace::Enough => reached("disk-space-recovered"),
                DiskSpace::LowButNeeded => reached("disk-low-but-needed"),
                DiskSpace::Standby => reached("disk-low-standby"),
            }
            let (free, wanted) = (space.free, space.wanted_for_recovery());
            match disk_space {
                DiskSpace::Enough if free < node.compactor.snapshots.free_bytes_last_wanted() => {
                    tracing::info!(free, "trying again to catch up with the leader");
                }
                DiskSpace::Enough => tracing::info!(free, wanted, "disk space has recovered"),
                DiskSpace::LowButNeeded => tracing::warn!(
                    free,
                    wanted,
                    "disk space is low, but the cluster needs this member for quorum"
                ),
                DiskSpace::Standby => tracing::warn!(
                    free,
                    wanted,
                    "disk space is low; this member is on standby until space is freed"
                ),
            }
        }
        if disk_space == DiskSpace::Standby && consensus.status().role == Role::Leader {
            hand_over(consensus).await;
        }
        if step == AlarmStep::Raise {
            self.raise(space).await?;
        }
        Ok(())
    }

    /// Raises the alarm, but gives up if space returns first. Without a leader the proposal can wait for seconds, and
    /// it must not block writes in a cluster that has recovered by then.
    async fn raise(&mut self, space: Space) -> Result<(), NodeError> {
        let raised = tokio::select! {
            biased;
            raised = self.alarm.raise(Instant::now() + self.time_limit) => raised,
            () = Self::recovers(self.node, &self.reserve, self.worker, space) => Ok(()),
        };
        match raised {
            Ok(()) | Err(NodeError::Stopped) => raised,
            Err(error) => {
                tracing::warn!(%error, free = space.free, "cannot raise NOSPACE alarm");
                Ok(())
            }
        }
    }

    /// Returns once this member or a majority has space again.
    async fn recovers(node: &Node, reserve: &DiskCheck, worker: &Worker, mut space: Space) {
        loop {
            sleep(INTERVAL).await;
            let disk = node.compactor.disk_budget.disk.clone();
            let dir = reserve.data_dir.clone();
            if let Ok(Ok(free)) = worker.run(move || disk.free_bytes(&dir)).await {
                space.free = free;
            }
            let plan = space.plan(DiskSpace::LowButNeeded, &Others::of(node));
            if plan.disk_space() != DiskSpace::LowButNeeded {
                return;
            }
        }
    }
}

/// The other voters, as this member sees them.
struct Others {
    /// Whether this member is a voter. False for a learner, and for a member that doesn't know the membership yet.
    is_voter: bool,
    voters: usize,
    with_space: usize,
    /// The number of voters that are not connected, or whose disks hang.
    offline: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plan {
    Continue,
    StandBy,
    /// Keep accepting entries until the offline voters are back. `runs_low` is true once more than half of the reserved
    /// space is used.
    HoldOut {
        runs_low: bool,
    },
    RaiseAlarm,
}

impl Plan {
    fn disk_space(self) -> DiskSpace {
        match self {
            Self::Continue => DiskSpace::Enough,
            Self::StandBy => DiskSpace::Standby,
            Self::HoldOut { .. } | Self::RaiseAlarm => DiskSpace::LowButNeeded,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AlarmStep {
    Raise,
    Keep,
    /// A majority has space, but has not had it for long enough yet.
    ClearSoon,
    Clear,
}

/// When each condition began. A condition must hold for a minimum time before the alarm is raised or cleared.
#[derive(Default)]
struct Streaks {
    holding_out: Option<Instant>,
    majority_has_space: Option<Instant>,
    majority_is_full: Option<Instant>,
    was_false_alarm: bool,
    /// The free space when this member began to wait for offline voters.
    free_before: u64,
}

impl Streaks {
    fn step(&mut self, space: Space, plan: Plan, others: &Others, now: Instant) -> AlarmStep {
        if self.holding_out.is_none() {
            self.free_before = space.free;
        }
        // The disk may be low only because another program filled it, and writes may still fit for a long time. So
        // while this member holds out, it raises the alarm only once `free_before` has halved, or almost no space is
        // left.
        let is_running_out = space.free < (self.free_before / 2).max(space.wanted / 8);
        let lasted = |since: &mut Option<Instant>, holds: bool| {
            *since = holds.then(|| since.unwrap_or(now));
            since.map(|since| now - since)
        };
        let with_space = others.with_space + usize::from(others.is_voter && plan == Plan::Continue);
        let held_out = lasted(&mut self.holding_out, matches!(plan, Plan::HoldOut { .. }));
        let had_space = lasted(&mut self.majority_has_space, with_space > others.voters / 2);
        let was_brief = self
            .majority_is_full
            .is_some_and(|since| now - since < FALSE_ALARM_MAX);
        lasted(&mut self.majority_is_full, plan == Plan::RaiseAlarm);
        self.was_false_alarm = plan == Plan::StandBy && (self.was_false_alarm || was_brief);
        match (plan, had_space) {
            (Plan::RaiseAlarm, _) => AlarmStep::Raise,
            (Plan::HoldOut { runs_low: true }, _)
                if held_out > Some(ABSENCE_MAX) && is_running_out =>
            {
                AlarmStep::Raise
            }
            (_, Some(time)) if time >= RECOVERY_MIN || self.was_false_alarm => AlarmStep::Clear,
            (_, Some(_)) => AlarmStep::ClearSoon,
            (_, None) => AlarmStep::Keep,
        }
    }
}

impl Others {
    /// The state of the other voters. If the known state would keep this member from going on standby, this first asks
    /// the peers with full disks whether they have space again.
    async fn confirmed(node: &Node, space: Space) -> Self {
        let (consensus, known) = (&node.replica.consensus, Self::of(node));
        if space.plan(consensus.disk_space(), &known).disk_space() != DiskSpace::LowButNeeded {
            return known;
        }
        consensus.recheck_full_peers(RECHECK_TIMEOUT).await;
        Self::of(node)
    }

    fn of(node: &Node) -> Self {
        let status = node.replica.consensus.status();
        let peers = node.replica.consensus.peers();
        let me = node.replica.identity.member_id;
        let others = || status.voters.iter().filter(|voter| **voter != me);
        let hangs = |voter| node.replica.consensus.has_hung_disk(voter);
        let is_offline = |voter: &&NodeId| peers.connected_for(**voter).is_none() || hangs(**voter);
        Self {
            is_voter: status.voters.contains(&me),
            voters: status.voters.len(),
            with_space: others()
                .filter(|voter| peers.has_disk_space(**voter) && !hangs(**voter))
                .count(),
            offline: others().filter(is_offline).count(),
        }
    }
}

impl Space {
    /// Recovery needs a quarter more space, so that the missed entries don't fill the disk again immediately.
    pub(super) fn wanted_for_recovery(self) -> u64 {
        self.wanted.saturating_add(self.wanted / 4)
    }

    fn plan(self, before: DiskSpace, others: &Others) -> Plan {
        let enough = match before {
            DiskSpace::Enough => self.wanted,
            DiskSpace::LowButNeeded | DiskSpace::Standby => self.wanted_for_recovery(),
        };
        let majority = others.voters / 2 + 1;
        if self.free >= enough {
            Plan::Continue
        } else if !others.is_voter || others.with_space >= majority {
            Plan::StandBy
        } else if others.with_space + others.offline >= majority {
            let runs_low = self.free < self.wanted / 2;
            Plan::HoldOut { runs_low }
        } else {
            Plan::RaiseAlarm
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The plan with `free` bytes, where the threshold is 100.
    fn plan(
        free: u64,
        before: DiskSpace,
        (voters, with_space, offline): (usize, usize, usize),
    ) -> Plan {
        let others = Others {
            is_voter: true,
            voters,
            with_space,
            offline,
        };
        Space {
            free,
            wanted: 100,
            ..Space::default()
        }
        .plan(before, &others)
    }

    #[test]
    fn full_member_goes_on_standby_if_not_needed_for_a_quorum() {
        let now = |free, others| plan(free, DiskSpace::Enough, others);
        assert_eq!(now(100, (3, 0, 0)), Plan::Continue);
        assert_eq!(now(99, (3, 2, 0)), Plan::StandBy);
        assert_eq!(now(0, (3, 2, 0)), Plan::StandBy);
        assert_eq!(now(99, (3, 1, 0)), Plan::RaiseAlarm, "another is full too");
        assert_eq!(now(99, (1, 0, 0)), Plan::RaiseAlarm);
        assert_eq!(
            now(99, (2, 1, 0)),
            Plan::RaiseAlarm,
            "a cluster of two needs both members"
        );
        let holds_out = |runs_low| Plan::HoldOut { runs_low };
        assert_eq!(
            now(99, (3, 1, 1)),
            holds_out(false),
            "the offline one may return"
        );
        assert_eq!(now(49, (3, 1, 1)), holds_out(true));
        assert_eq!(now(99, (5, 3, 0)), Plan::StandBy);
        assert_eq!(now(99, (5, 2, 0)), Plan::RaiseAlarm);
    }

    #[test]
    fn alarm_changes_only_after_peers_stay_offline_or_space_stays_free() {
        use AlarmStep::{Clear, ClearSoon, Keep, Raise};
        let (start, mut streaks) = (Instant::now(), Streaks::default());
        // Each row has the time in seconds, the free bytes, how many of the two other voters have space, and the
        // expected step. Voters without space are offline.
        for (second, free, with_space, expected) in [
            (0, 10, 1, Keep),
            (10, 10, 1, Keep),
            (11, 10, 1, Raise),
            (12, 10, 2, ClearSoon),
            (14, 10, 1, Keep),
            (15, 10, 2, ClearSoon),
            (17, 10, 2, ClearSoon),
            (18, 10, 2, Clear),
            (19, 125, 0, Keep),
            (30, 124, 1, Keep),
            (31, 125, 1, ClearSoon),
            (34, 125, 1, Clear),
            (40, 45, 1, Keep),
            (60, 30, 1, Keep),
            (61, 20, 1, Raise),
        ] {
            let others = Others {
                is_voter: true,
                voters: 3,
                with_space,
                offline: 2 - with_space,
            };
            let space = Space {
                free,
                wanted: 100,
                ..Space::default()
            };
            let plan = space.plan(DiskSpace::LowButNeeded, &others);
            let step = streaks.step(space, plan, &others, start + Duration::from_secs(second));
            assert_eq!(step, expected, "second {second}");
        }
    }

    #[test]
    fn alarm_is_cleared_at_once_only_if_a_peer_had_just_recovered() {
        for (second, expected) in [(1, AlarmStep::Clear), (2, AlarmStep::ClearSoon)] {
            let (start, mut streaks) = (Instant::now(), Streaks::default());
            let mut step = |second, with_space| {
                let others = Others {
                    is_voter: true,
                    voters: 3,
                    with_space,
                    offline: 0,
                };
                let space = Space {
                    free: 0,
                    wanted: 100,
                    ..Space::default()
                };
                let plan = space.plan(DiskSpace::LowButNeeded, &others);
                streaks.step(space, plan, &others, start + Duration::from_secs(second))
            };
            assert_eq!(step(0, 1), AlarmStep::Raise);
            assert_eq!([step(second, 2), step(second + 1, 2)], [expected; 2]);
        }
    }

    #[test]
    fn learner_with_a_full_disk_raises_no_alarm() {
        let others = Others {
            is_voter: false,
            voters: 0,
            with_space: 0,
            offline: 0,
        };
        let full = Space {
            free: 0,
            wanted: 9,
            ..Space::default()
        };
        assert_eq!(full.plan(DiskSpace::Enough, &others), Plan::StandBy);
    }

    #[test]
    fn member_resumes_once_it_has_space_for_the_missed_entries() {
        for before in [DiskSpace::Standby, DiskSpace::LowButNeeded] {
            assert_eq!(plan(124, before, (3, 2, 0)), Plan::StandBy);
            assert_eq!(plan(125, before, (3, 2, 0)), Plan::Continue);
        }
    }
}
