//! The leader decides how much history before the compacted revision is retained for undo (`--undo-retention`).
//!
//! A compaction only limits what clients can read. A log entry (`Command::SetUndoRetention`) says what can be deleted:
//! everything before the revision that was the newest one retention period ago, by the leader's
//! [`times`](crate::times). So every member retains the same history, whatever its own flag and clock say.
//!
//! * A leader without the flag keeps the previous setting for one more period, then turns retention off. Forgetting the
//!   flag on one member destroys nothing, and removing it everywhere takes effect eventually.
//! * A clock that is wrong for a while must not make recent history look old. So time that the clock skips doesn't count,
//!   and a member that has just started waits for its clock to be corrected.
//!
//! [`undo_space`](super::undo_space) drops history earlier if space is short.

use crate::Node;
use crate::schedule::{Check, Facts};
use quorate_base::mark::reached;
use quorate_base::types::Revision;
use quorate_store::mvcc::UndoRetention;
use quorate_store::state_machine::{Caller, Command};
use std::time::Duration;
use tokio::time::Instant;

/// The start of the retained history advances this many times per retention period, and at least every `STEP_MAX`. Each
/// step costs every member a flush.
const STEPS_PER_PERIOD: u32 = 12;
const STEP_MAX: Duration = Duration::from_secs(300);
/// After startup, a member drops no history by age for this long, or for one retention period if that is shorter. The
/// machine may have booted with a wrong clock.
const CLOCK_SETTLES: Duration = Duration::from_secs(3600);
/// The clock has jumped if it gains more than this between two checks.
const JUMP_MIN: Duration = Duration::from_secs(1);

pub(super) struct Retention<'a> {
    node: &'a Node,
    time_limit: Duration,
    planner: Planner,
    clock: CautiousClock,
}

impl<'a> Retention<'a> {
    pub(super) fn new(node: &'a Node, wanted: Option<Duration>, time_limit: Duration) -> Self {
        Self {
            node,
            time_limit,
            planner: Planner::new(wanted),
            clock: CautiousClock::new(Instant::now(), node.replica.unix_ms()),
        }
    }
}

impl Check for Retention<'_> {
    async fn check(&mut self, facts: &Facts) {
        let Self {
            node,
            time_limit,
            planner,
            clock,
        } = self;
        let now = Instant::now();
        clock.read(now, node.replica.unix_ms());
        if facts.status.leader != Some(facts.status.id) {
            planner.leads_since = None;
            return;
        }
        let store = node.replica.store();
        let history = History {
            past: store.past(),
            compacted: store.compact_revision(),
        };
        drop(store);
        let newest = |ago| {
            clock
                .before(ago)
                .map_or(0, |then| node.times.newest_at(then))
        };
        let Some((since, retention)) = planner.step(now, &history, newest) else {
            return;
        };
        let command = Command::SetUndoRetention {
            since,
            retention_ms: in_ms(retention),
        };
        match node
            .writes
            .propose(&Caller::Member, command, now + *time_limit)
            .await
        {
            Ok(reply) => match reply.result {
                Ok(_) if history.past.is_none() => {
                    reached("undo-retention-enabled");
                    tracing::info!(?retention, "undo retention enabled");
                }
                Ok(_) if retention.is_zero() => {
                    tracing::info!("undo retention disabled");
                }
                Ok(_) => tracing::debug!(since, "moved the start of retained history forward"),
                Err(error) => tracing::debug!(%error, "cannot update retained history"),
            },
            Err(error) => tracing::debug!(%error, "cannot update retained history"),
        }
    }
}

fn in_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The wall clock, checked against the monotonic one.
struct CautiousClock {
    started: Instant,
    now: Instant,
    unix_ms: u64,
    /// When the clock last jumped forward, and the sum of its recent jumps.
    jumped: Option<(Instant, Duration)>,
}

impl CautiousClock {
    fn new(now: Instant, unix_ms: u64) -> Self {
        Self {
            started: now,
            now,
            unix_ms,
            jumped: None,
        }
    }

    fn read(&mut self, now: Instant, unix_ms: u64) {
        let advanced = Duration::from_millis(unix_ms.saturating_sub(self.unix_ms));
        let gained = advanced.saturating_sub(now - self.now);
        if gained > JUMP_MIN {
            let earlier = self.jumped.map_or(Duration::ZERO, |(_, sum)| sum);
            self.jumped = Some((now, earlier.saturating_add(gained)));
        }
        (self.now, self.unix_ms) = (now, unix_ms);
    }

    /// The latest timestamp that is certainly at least `ago` old. `None` if the clock can't be trusted yet.
    fn before(&mut self, ago: Duration) -> Option<u64> {
        if self.now - self.started < ago.min(CLOCK_SETTLES) {
            return None;
        }
        // Forget jumps that are older than `ago`, because everything recorded before them is old enough anyway.
        self.jumped = self.jumped.filter(|(at, _)| self.now - *at < ago);
        let skipped = self.jumped.map_or(Duration::ZERO, |(_, sum)| sum);
        self.unix_ms.checked_sub(in_ms(ago.saturating_add(skipped)))
    }
}

struct History {
    past: Option<UndoRetention>,
    compacted: Revision,
}

/// Decides how much history to retain. It does no I/O and reads no clock.
struct Planner {
    /// This member's `--undo-retention`, if it is set.
    wanted: Option<Duration>,
    leads_since: Option<Instant>,
    stepped: Option<Instant>,
}

impl Planner {
    fn new(wanted: Option<Duration>) -> Self {
        // Round down to milliseconds, the precision of the log entry.
        let whole = |wanted| Duration::from_millis(in_ms(wanted));
        Self {
            wanted: wanted.map(whole),
            leads_since: None,
            stepped: None,
        }
    }

    /// The update that the leader should propose now, if any: the first retained revision, and the retention period.
    /// `newest(ago)` returns the revision that was current `ago` before now, or 0 if that is unknown.
    fn step(
        &mut self,
        now: Instant,
        history: &History,
        newest: impl FnOnce(Duration) -> Revision,
    ) -> Option<(Revision, Duration)> {
        let led = now - *self.leads_since.get_or_insert(now);
        let before = history
            .past
            .map(|past| Duration::from_millis(past.retention_ms));
        let retention = self
            .wanted
            .or(before.filter(|before| led < *before))
            .unwrap_or(Duration::ZERO);
        let Some(past) = history.past else {
            return (!retention.is_zero()).then_some((history.compacted, retention));
        };
        if retention.is_zero() {
            return Some((history.compacted, retention));
        }
        let since = newest(retention).clamp(past.since, history.compacted);
        let pause = (retention / STEPS_PER_PERIOD).min(STEP_MAX);
        let is_due = self.stepped.is_none_or(|last| now - last >= pause);
        // Revisions start at 1, so moving the start to 0 or less would drop nothing.
        let moves = since > past.since.max(0) && is_due;
        if !moves && before == Some(retention) {
            return None;
        }
        self.stepped = Some(now);
        Some((since, retention))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::SECOND;

    const HOUR: Duration = Duration::from_secs(3600);
    const DAY: Duration = Duration::from_secs(86_400);

    fn past(since: Revision, retention: Duration) -> Option<UndoRetention> {
        Some(UndoRetention {
            since,
            event_bytes: 0,
            retention_ms: in_ms(retention),
            shortage: None,
        })
    }

    fn history(past: Option<UndoRetention>, compacted: Revision) -> History {
        History { past, compacted }
    }

    /// A history of one revision per second, beginning at `start`.
    fn a_second(start: Instant, now: Instant) -> impl Fn(Duration) -> Revision {
        move |ago| i64::try_from((now - start).saturating_sub(ago).as_secs()).unwrap()
    }

    #[test]
    fn one_day_retention_advances_its_start_every_five_minutes() {
        let start = Instant::now();
        let mut planner = Planner::new(Some(DAY));
        let (mut now, mut kept, mut steps) = (start, None, Vec::new());
        while now < start + DAY + HOUR {
            now += SECOND;
            // Kubernetes compacts to the revision from five minutes ago.
            let compacted = i64::try_from((now - start).as_secs()).unwrap() - 300;
            let history = history(kept, compacted.max(-1));
            if let Some((since, retention)) = planner.step(now, &history, a_second(start, now)) {
                steps.push((now - start, since));
                kept = past(since, retention);
            }
        }
        assert_eq!(steps[0], (SECOND, -1));
        assert_eq!(steps[1], (DAY + SECOND, 1));
        assert_eq!(steps.len(), 1 + 12, "{steps:?}");
        let last = steps.last().unwrap();
        let second = i64::try_from((last.0 - DAY).as_secs()).unwrap();
        assert_eq!(last.1, second);
    }

    #[test]
    fn a_clock_that_is_a_year_ahead_does_not_age_the_history() {
        let (start, today) = (Instant::now(), in_ms(20_000 * DAY));
        let wall = |passed: Duration| today + in_ms(passed);
        let year = 365 * DAY;
        let mut booted_wrong = CautiousClock::new(start, wall(year));
        booted_wrong.read(start + 40 * SECOND, wall(year + 40 * SECOND));
        assert_eq!(booted_wrong.before(DAY), None);
        booted_wrong.read(start + HOUR, wall(HOUR));
        assert_eq!(booted_wrong.before(DAY), Some(wall(HOUR) - in_ms(DAY)));

        let mut clock = CautiousClock::new(start, today);
        clock.read(start + 2 * DAY, wall(2 * DAY + year));
        assert_eq!(clock.before(DAY), Some(wall(DAY)));
        // If the new time was the right one, history expires again one period later.
        clock.read(start + 3 * DAY, wall(3 * DAY + year));
        assert_eq!(clock.before(DAY), Some(wall(2 * DAY + year)));
    }

    #[test]
    fn leader_without_the_flag_keeps_the_setting_for_one_more_period() {
        let start = Instant::now();
        let mut planner = Planner::new(None);
        assert_eq!(planner.step(start, &history(None, 50), |_| 90), None);
        let kept = history(past(7, DAY), 50);
        assert_eq!(planner.step(start, &kept, |_| 9), Some((9, DAY)));
        let late = start + DAY;
        assert_eq!(
            planner.step(late, &kept, |_| 9),
            Some((50, Duration::ZERO)),
            "retention ends after one period without the flag"
        );
        // An explicit zero ends retention immediately. Any other period also takes effect immediately.
        let mut planner = Planner::new(Some(Duration::ZERO));
        assert_eq!(
            planner.step(start, &kept, |_| 9),
            Some((50, Duration::ZERO))
        );
        assert_eq!(planner.step(start, &history(None, 50), |_| 9), None);
        let mut planner = Planner::new(Some(HOUR));
        assert_eq!(planner.step(start, &kept, |_| 0), Some((7, HOUR)));
    }
}
