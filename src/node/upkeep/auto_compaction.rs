//! Automatic compaction, following etcd's `v3compactor`. Every member samples the revision, and the leader compacts.

use crate::{Node, NodeError};
use quorate_base::config::AutoCompaction;
use quorate_base::types::Revision;
use quorate_store::state_machine::command::Command;
use quorate_store::state_machine::{Caller, Refusal};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Maximum time between periodic compactions, however long the retention is.
const PERIODIC_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// How often the revision is sampled in each interval.
const SAMPLES_PER_INTERVAL: u32 = 10;
/// Time between checks when the retention is a number of revisions.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// Runs until the node has stopped, or it is dropped. Each attempt may take `time_limit`.
pub(super) async fn run(node: &Node, mode: AutoCompaction, time_limit: Duration) {
    let Some(mut schedule) = Schedule::new(mode, Instant::now()) else {
        return;
    };
    let name = schedule.name();
    let retention = match mode {
        AutoCompaction::Off => return,
        AutoCompaction::Periodic(period) => format!("{period:?}"),
        AutoCompaction::Revisions(count) => count.to_string(),
    };
    let started_ms = node.replica.unix_ms();
    // Ignore timestamps recorded since this process started, so that a clock that jumps ahead can't make recent
    // revisions look old.
    let before_start = |age: Duration| {
        let then = node
            .replica
            .unix_ms()
            .saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        node.times.newest_at(then.min(started_ms))
    };
    loop {
        schedule.sample(node.replica.revision());
        sleep(schedule.pause()).await;
        if !node.replica.is_leader() {
            continue;
        }
        let Some(revision) = schedule
            .due(Instant::now(), node.replica.revision())
            .or_else(|| schedule.overdue(Instant::now(), before_start))
        else {
            continue;
        };
        let started = Instant::now();
        tracing::info!(revision, retention, "starting auto {name} compaction");
        let command = Command::Compact { revision };
        let proposed = node
            .writes
            .propose(&Caller::Member, command, started + time_limit);
        let failure = match proposed.await {
            Ok(reply) => reply.result.err().map(|refusal| match refusal {
                // A client has already compacted this far, which counts as success.
                Refusal::Compacted => String::new(),
                refusal => refusal.to_string(),
            }),
            Err(NodeError::Stopped) => return,
            Err(error) => Some(error.to_string()),
        };
        match failure.filter(|failure| !failure.is_empty()) {
            None => {
                schedule.done(revision, Instant::now());
                let took = started.elapsed();
                tracing::info!(
                    revision,
                    retention,
                    ?took,
                    "completed auto {name} compaction"
                );
            }
            Some(error) => {
                tracing::warn!(revision, retention, error, "failed auto {name} compaction");
            }
        }
    }
}

/// Decides when to compact, and to which revision. It does no I/O and reads no clock.
#[derive(Debug)]
enum Schedule {
    Periodic(Periodic),
    Revisions { retained: i64, last: Revision },
}

/// Compacts to the revision from one retention period ago: first after a whole period, then once per interval.
///
/// With a retention of one hour, the revision is sampled every six minutes and eleven samples are kept. The oldest is
/// then an hour old when the eleventh is taken.
#[derive(Debug)]
struct Periodic {
    retention: Duration,
    /// Oldest first.
    samples: VecDeque<Revision>,
    last: Revision,
    started: Instant,
    succeeded: Instant,
}

impl Schedule {
    /// Returns `None` if automatic compaction is off.
    fn new(mode: AutoCompaction, now: Instant) -> Option<Self> {
        Some(match mode {
            AutoCompaction::Off => return None,
            AutoCompaction::Periodic(retention) => Self::Periodic(Periodic {
                retention,
                samples: VecDeque::new(),
                last: 0,
                succeeded: now,
                started: now,
            }),
            AutoCompaction::Revisions(retained) => Self::Revisions { retained, last: 0 },
        })
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Periodic(_) => "periodic",
            Self::Revisions { .. } => "revision",
        }
    }

    /// The time between two checks.
    fn pause(&self) -> Duration {
        match self {
            Self::Periodic(periodic) => periodic.pause(),
            Self::Revisions { .. } => REVISION_INTERVAL,
        }
    }

    /// Records the current revision. Followers do this too.
    fn sample(&mut self, revision: Revision) {
        if let Self::Periodic(periodic) = self {
            periodic.sample(revision);
        }
    }

    /// The revision to compact to, if a compaction is due and would not repeat the last one.
    fn due(&mut self, now: Instant, revision: Revision) -> Option<Revision> {
        match self {
            Self::Periodic(periodic) => periodic.due(now),
            Self::Revisions { retained, last } => {
                let target = revision - *retained;
                (target > 0 && target != *last).then_some(target)
            }
        }
    }

    /// The revision to compact to while the samples don't yet cover a retention period, as after a restart.
    /// `newest_before(age)` returns the revision that was current `age` ago, or 0 if that is unknown.
    fn overdue(
        &self,
        now: Instant,
        newest_before: impl Fn(Duration) -> Revision,
    ) -> Option<Revision> {
        let Self::Periodic(it) = self else {
            return None;
        };
        let has_rested = it.last == 0 || now.duration_since(it.succeeded) >= it.interval();
        let is_young = now.duration_since(it.started) < it.retention;
        Some(newest_before(it.retention))
            .filter(|target| is_young && has_rested && *target > it.last.max(1))
    }

    fn done(&mut self, revision: Revision, now: Instant) {
        match self {
            Self::Periodic(periodic) => {
                periodic.last = revision;
                periodic.succeeded = now;
            }
            Self::Revisions { last, .. } => *last = revision,
        }
    }
}

impl Periodic {
    fn interval(&self) -> Duration {
        self.retention.min(PERIODIC_INTERVAL_MAX)
    }

    fn pause(&self) -> Duration {
        self.interval() / SAMPLES_PER_INTERVAL
    }

    fn sample(&mut self, revision: Revision) {
        let pause = self.pause().as_nanos().max(1);
        let kept = self.retention.as_nanos() / pause + 1;
        self.samples.push_back(revision);
        while self.samples.len() as u128 > kept {
            self.samples.pop_front();
        }
    }

    fn due(&self, now: Instant) -> Option<Revision> {
        let oldest = *self.samples.front()?;
        let is_time = now.duration_since(self.started) >= self.retention
            && now.duration_since(self.succeeded) >= self.interval();
        (is_time && oldest != self.last).then_some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const MINUTE: Duration = Duration::from_secs(60);

    /// Simulates the task for `time`, with one new revision per second. Returns the minute and the target revision of
    /// each compaction.
    fn walk(mode: AutoCompaction, time: Duration, leads: impl Fn(u64) -> bool) -> Vec<(u64, i64)> {
        let start = Instant::now();
        let mut schedule = Schedule::new(mode, start).unwrap();
        let mut now = start;
        let mut compacted = Vec::new();
        while now - start < time {
            let revision = |now: Instant| i64::try_from((now - start).as_secs()).unwrap() + 1;
            schedule.sample(revision(now));
            now += schedule.pause();
            let minute = (now - start).as_secs() / 60;
            if leads(minute)
                && let Some(target) = schedule.due(now, revision(now))
            {
                compacted.push((minute, target));
                schedule.done(target, now);
            }
        }
        compacted
    }

    #[test]
    fn ten_minute_retention_compacts_every_ten_minutes() {
        let mode = AutoCompaction::Periodic(10 * MINUTE);
        let compacted = walk(mode, 31 * MINUTE, |_| true);
        // From the second compaction on, the target is older than the retention period by a tenth of that period, as in
        // etcd.
        assert_eq!(compacted, [(10, 1), (20, 541), (30, 1141)]);
    }

    #[test]
    fn one_day_retention_compacts_every_hour() {
        let mode = AutoCompaction::Periodic(24 * HOUR);
        let compacted = walk(mode, 26 * HOUR + MINUTE, |_| true);
        let hours: Vec<u64> = compacted.iter().map(|(minute, _)| minute / 60).collect();
        assert_eq!(hours, [24, 25, 26]);
        assert_eq!(compacted[0].1, 1);
        assert_eq!(compacted[2].1, 2 * 3600 - 6 * 60 + 1);
    }

    #[test]
    fn new_leader_uses_the_samples_it_took_as_a_follower() {
        let mode = AutoCompaction::Periodic(10 * MINUTE);
        let compacted = walk(mode, 40 * MINUTE, |minute| minute >= 25);
        // The compaction is overdue, so it runs immediately, to the revision from ten minutes ago.
        assert_eq!(compacted[0], (25, 841));
        assert_eq!(compacted[1].0, 35);
    }

    #[test]
    fn history_from_before_a_restart_is_compacted_on_time() {
        let start = Instant::now();
        let mut schedule = Schedule::new(AutoCompaction::Periodic(24 * HOUR), start).unwrap();
        assert_eq!(schedule.overdue(start, |_| 0), None, "nothing is that old");
        assert_eq!(schedule.overdue(start, |_| 50), Some(50));
        schedule.done(50, start);
        assert_eq!(schedule.overdue(start + MINUTE, |_| 60), None);
        assert_eq!(schedule.overdue(start + HOUR, |_| 60), Some(60));
        assert_eq!(
            schedule.overdue(start + 24 * HOUR, |_| 60),
            None,
            "the samples take over"
        );
    }

    #[test]
    fn same_revision_is_not_compacted_twice() {
        let start = Instant::now();
        let mode = AutoCompaction::Periodic(10 * MINUTE);
        let mut schedule = Schedule::new(mode, start).unwrap();
        for _ in 0..20 {
            schedule.sample(7);
        }
        assert_eq!(schedule.due(start + 9 * MINUTE, 7), None);
        assert_eq!(schedule.due(start + 10 * MINUTE, 7), Some(7));
        // The compaction failed, so the next check retries it.
        assert_eq!(schedule.due(start + 11 * MINUTE, 7), Some(7));
        schedule.done(7, start + 11 * MINUTE);
        assert_eq!(schedule.due(start + 30 * MINUTE, 7), None);
    }

    #[test]
    fn revision_mode_retains_the_configured_number_of_revisions() {
        let compacted = walk(AutoCompaction::Revisions(1000), 21 * MINUTE, |_| true);
        assert_eq!(compacted, [(20, 201), (25, 501)]);
        let start = Instant::now();
        let mut schedule = Schedule::new(AutoCompaction::Revisions(10), start).unwrap();
        assert_eq!(schedule.due(start, 10), None);
        assert_eq!(schedule.due(start, 11), Some(1));
        schedule.done(1, start);
        assert_eq!(schedule.due(start, 11), None);
    }

    #[test]
    fn no_schedule_when_auto_compaction_is_off() {
        assert!(Schedule::new(AutoCompaction::Off, Instant::now()).is_none());
    }
}
