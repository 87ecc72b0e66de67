//! Which objects a restore needs, and where it stops.

use super::error::RestoreError;
use crate::archive::{Bucket, CLOCK_SLACK_MS, Goal, Line, LogName, Point};
use anyhow::anyhow;
use std::cmp::Reverse;

pub(super) struct Plan {
    pub(super) line: Line,
    pub(super) goal: Goal,
    pub(super) base: Point,
    /// In the order of their first entries, the longest first. They can overlap, and go beyond the goal.
    pub(super) objects: Vec<LogName>,
    /// The chapters after the base's.
    pub(super) later: Vec<Point>,
}

/// How many chapters begin no later than the goal.
pub(super) fn chapters_before(goal: Goal, chapters: &[Point]) -> Result<usize, RestoreError> {
    check_clock(goal, chapters.iter().copied())?;
    Ok(chapters
        .iter()
        .take_while(|it| !goal.is_before(**it))
        .count())
}

impl Plan {
    /// `chapters` begin with that of the base.
    pub(super) async fn make(
        bucket: &Bucket,
        line: Line,
        goal: Goal,
        chapters: &[Point],
    ) -> Result<Self, RestoreError> {
        let base = chapters[0];
        let mut objects = Vec::new();
        // The first chapter beyond the goal can begin with entries from before it.
        for &chapter in chapters.iter().take(chapters_before(goal, chapters)? + 1) {
            objects.extend(bucket.logs(line, chapter, base.index + 1).await?);
        }
        objects.sort_unstable_by_key(|it| (it.first, Reverse(it.end.index), it.end.unix_ms));
        // A deposed leader that wakes up gives old entries a late time. Its successor's object covers them, and comes first.
        let mut ends: Vec<_> = objects.iter().map(|it| it.end).collect();
        ends.dedup_by(|next, earlier| next.index <= earlier.index);
        check_clock(goal, [base].into_iter().chain(ends))?;
        Ok(Self {
            line,
            goal,
            base,
            objects,
            later: chapters[1..].to_vec(),
        })
    }
}

/// A clock that was set back makes a time occur twice. `points` are in the order of the log.
fn check_clock(goal: Goal, points: impl Iterator<Item = Point>) -> Result<(), RestoreError> {
    let Goal::Time(time) = goal else {
        return Ok(());
    };
    let (mut first, mut latest) = (None, 0);
    for point in points {
        if point.unix_ms <= time && latest <= time {
            first = Some(point.revision);
        }
        if let Some(first) = first.filter(|_| {
            point.unix_ms <= time && point.unix_ms + CLOCK_SLACK_MS < latest && time < latest
        }) {
            return Err(anyhow!(
                "a clock was set back, so {goal} occurs twice: around revision {first} and around revision {}. Pass a \
                 revision to --at",
                point.revision
            )
            .into());
        }
        latest = latest.max(point.unix_ms);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_occurs_twice_is_refused_with_both_revisions() {
        let check = |second: u64, seconds: &[u64]| {
            let point = |(index, second): (u64, &u64)| Point {
                index,
                revision: index.cast_signed(),
                unix_ms: second * 1000,
            };
            let checked = check_clock(Goal::Time(second * 1000), (1..).zip(seconds).map(point));
            checked.map_err(|error| error.to_string())
        };
        let set_back = [10, 20, 30, 15, 25, 40];
        let refusal = check(22, &set_back).unwrap_err();
        assert!(
            refusal.contains("revision 2 and around revision 4"),
            "{refusal}"
        );
        assert_eq!(
            [12, 35].map(|second| check(second, &set_back)),
            [Ok(()), Ok(())]
        );
        assert_eq!(
            check(29, &[10, 30, 29, 40]),
            Ok(()),
            "members' clocks differ a little"
        );
    }
}
