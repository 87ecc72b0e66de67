//! Finds the periods in which a watch failed to tell the program about changes in time.

use super::traffic::{Call, Traffic, Watcher};
use super::truth::Event;
use lab_judges::report::figures::SECOND;
use serde::Serialize;

/// An event that takes longer than this to reach the program is late.
const LATE: u64 = SECOND;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Gap {
    pub(super) keys: String,
    pub(super) node: usize,
    pub(super) from: u64,
    pub(super) to: u64,
    /// The number of changes that reached the program late, through this watch, a later watch or a read.
    pub(super) late: u64,
    /// The number of changes that never reached the program.
    pub(super) missed: u64,
}

/// `end` is when the program ended.
pub(super) fn gaps(traffic: &Traffic, events: &[Event], end: u64) -> Vec<Gap> {
    let mut gaps: Vec<Gap> = Vec::new();
    for (number, watcher) in traffic.watchers.iter().enumerate() {
        let later = &traffic.watchers[number + 1..];
        let first = gaps.len();
        for (due, learned, until) in delays(watcher, later, &traffic.calls, events, end) {
            if gaps[first..].last().is_none_or(|it| it.to < due) {
                gaps.push(Gap {
                    keys: watcher.span.to_string(),
                    node: watcher.node,
                    from: due,
                    to: due,
                    late: 0,
                    missed: 0,
                });
            }
            if let Some(gap) = gaps.last_mut() {
                gap.to = gap.to.max(learned.unwrap_or(until));
                gap.late += u64::from(learned.is_some());
                gap.missed += u64::from(learned.is_none());
            }
        }
    }
    gaps.sort_by_key(|it| it.from);
    gaps
}

/// Three times for each late or missed event: when it was due, when the program learned of it (`None` for never), and
/// when this watcher's period ended.
///
/// That period ends when the watcher is closed. If the watcher failed, it lasts until the program opens a replacement,
/// or until `end`.
fn delays(
    watcher: &Watcher,
    later: &[Watcher],
    calls: &[Call],
    events: &[Event],
    end: u64,
) -> Vec<(u64, Option<u64>, u64)> {
    let closed = watcher.closed.unwrap_or(end).min(end);
    let events = &events[events.partition_point(|it| it.revision < watcher.start)..];
    let owed = |until: u64| {
        let events = events.iter().take_while(move |it| it.at <= until);
        events.filter(|it| wants(watcher, it))
    };
    let due = |event: &Event| event.at.max(watcher.opened);
    // A canceled watch also counts as failed if an event was overdue, because programs cancel a watch to move it away
    // from a silent member.
    let is_overdue = |it: &Event| delivery(watcher, it).is_none() && due(it) + LATE < closed;
    let has_failed = closed < end && (watcher.is_broken || owed(closed).any(is_overdue));
    let is_successor = |it: &&Watcher| {
        (it.copy, &it.span) == (watcher.copy, &watcher.span) && it.opened + LATE >= closed
    };
    let successors = Vec::from_iter(later.iter().take_while(|_| has_failed).filter(is_successor));
    let until = match has_failed {
        true => successors.first().map_or(end, |it| it.opened.max(closed)),
        false => closed,
    };
    let reads = calls[calls.partition_point(|it| it.ended < closed)..].iter();
    let reads = reads
        .take_while(|_| has_failed)
        .filter(|it| it.error.is_none() && it.copy == watcher.copy);
    let reads = Vec::from_iter(reads.filter(|it| !it.reads.is_empty()));
    let delays = owed(until).filter_map(|event| {
        let learned = delivery(watcher, event).or_else(|| {
            let resumed = successors.iter().find_map(|it| delivery(it, event));
            let covers = |call: &&&Call| call.reads.iter().any(|it| it.contains(&event.key));
            let since = &reads[reads.partition_point(|it| it.ended < event.at)..];
            let read = since.iter().find(covers).map(|it| it.ended);
            resumed.into_iter().chain(read).min()
        });
        let is_skipped = has_failed
            && successors
                .first()
                .is_some_and(|it| it.start > event.revision);
        let is_gap =
            due(event) + LATE < learned.unwrap_or(until) || (learned.is_none() && is_skipped);
        is_gap.then(|| (due(event), learned, until))
    });
    delays.collect()
}

fn wants(watcher: &Watcher, event: &Event) -> bool {
    let skips = if event.is_delete {
        watcher.skips_deletes
    } else {
        watcher.skips_puts
    };
    !skips && watcher.span.contains(&event.key)
}

/// When the watcher delivered the event, if it did.
fn delivery(watcher: &Watcher, event: &Event) -> Option<u64> {
    let at = watcher
        .deliveries
        .partition_point(|it| it.1 < event.revision);
    let delivery = watcher
        .deliveries
        .get(at)
        .filter(|_| watcher.start <= event.revision);
    delivery.map(|it| it.0)
}
