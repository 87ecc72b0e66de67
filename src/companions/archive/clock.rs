//! Finds a time in a timeline whose clock may have been stepped.
//!
//! A step back splits the timeline into stretches, within which time only advances. A step forward looks like an idle
//! period, and is recognized only if a step back undoes it.

use super::{CLOCK_SLACK_MS, LogName};
use quorate_store::mvcc::Point;
use std::cmp::Reverse;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Located {
    Nowhere,
    At(Place),
    /// The time could mean either of these points.
    Unclear(Point, Point),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The last point at or before the requested time, among those that object names record.
    pub point: Point,
    /// The first entry since the clock was last stepped back before `point`. The times of earlier entries can't be
    /// compared with the time of `point`.
    pub since: u64,
    /// Whether the timeline ends before the requested time. `point` is then the state at that time only if the cluster
    /// was idle in between.
    pub is_after_end: bool,
}

/// Whether the log of chapter `number` must be listed to find `time`.
///
/// A chapter is likely to contain `time` if that lies between its start and the next chapter's, or if the clock went
/// back in between. Its neighbors are listed too, because the clock can have been stepped anywhere between two bases.
pub(super) fn is_near(time: u64, chapters: &[Point], number: usize) -> bool {
    let is_likely = |number: usize| match (chapters.get(number), chapters.get(number + 1)) {
        (Some(from), Some(to)) => {
            to.unix_ms < from.unix_ms || (from.unix_ms..to.unix_ms).contains(&time)
        }
        (from, _) => from.is_some_and(|from| from.unix_ms <= time),
    };
    number == 0 || number + 1 == chapters.len() || (number - 1..=number + 1).any(is_likely)
}

/// The points that the names of chapters and log objects record, in log order.
pub(super) fn points(chapters: &[Point], mut logs: Vec<LogName>) -> Vec<Point> {
    // A deposed leader that resumes from a pause can upload old entries with a late timestamp. Leave such an object
    // out: the next leader's object covers the same entries, and sorts first.
    logs.sort_unstable_by_key(|it| (it.first, Reverse(it.end.index), it.end.unix_ms));
    logs.dedup_by(|next, earlier| next.end.index <= earlier.end.index);
    // A chapter is timestamped only after the state was copied, so its time can be seconds later than that of its first
    // entries. Leave such a point out, because it would look like a clock step back.
    let is_in_order = |chapter: &&Point| {
        let next = logs.get(logs.partition_point(|it| it.end.index <= chapter.index));
        Some(*chapter) == chapters.first()
            || next.is_none_or(|next| next.chapter != **chapter || !steps_back(**chapter, next.end))
    };
    let mut points = Vec::from_iter(chapters.iter().filter(is_in_order).copied());
    points.extend(logs.iter().map(|it| it.end));
    points.sort_unstable_by_key(|it| (it.index, it.unix_ms));
    points.dedup_by_key(|it| it.index);
    points
}

fn steps_back(before: Point, after: Point) -> bool {
    after.unix_ms.saturating_add(CLOCK_SLACK_MS) < before.unix_ms
}

/// Finds `time` among `points`, which are in log order.
pub fn locate(time: u64, points: &[Point]) -> Located {
    let steps = points.array_windows().filter(|[a, b]| steps_back(*a, *b));
    let steps = Vec::from_iter(steps.map(|[high, low]| (low.unix_ms, high.unix_ms)));
    // A gap between two timestamps counts as a clock step forward if a step back covers most of the gap.
    let is_step = |from: u64, to: u64| {
        steps.iter().any(|&(low, high)| {
            let shared = to.min(high).saturating_sub(from.max(low));
            to - from >= high - low && shared >= (to - from) / 2
        })
    };
    let (mut places, mut skipped) = (Vec::new(), None);
    for stretch in points.chunk_by(|a, b| !steps_back(*a, *b)) {
        let count = stretch.iter().take_while(|it| it.unix_ms <= time).count();
        let Some(&point) = stretch[..count].last() else {
            continue;
        };
        let place = |is_after_end| Place {
            point,
            since: stretch[0].index,
            is_after_end,
        };
        match stretch.get(count) {
            _ if point.unix_ms == time => places.push(place(false)),
            Some(&next) if is_step(point.unix_ms, next.unix_ms) => skipped = Some((point, next)),
            Some(_) => places.push(place(false)),
            None if stretch.last() == points.last() => places.push(place(true)),
            None => {}
        }
    }
    match (&places[..], skipped) {
        ([only], _) => Located::At(*only),
        ([first, .., last], _) => Located::Unclear(first.point, last.point),
        // The clock jumped over `time`, so it isn't known which of the writes came before that time.
        ([], Some((before, after))) => Located::Unclear(before, after),
        ([], None) => Located::Nowhere,
    }
}
