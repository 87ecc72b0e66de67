//! Determines from object names which points in a timeline can be restored.

use super::names::LogName;
use quorate_store::mvcc::Point;

/// A restorable range: a base backup and the log entries that follow it without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    pub from: Point,
    pub to: Point,
}

/// Merges adjacent or overlapping objects into runs, and represents each run as one object.
pub fn runs(mut names: Vec<LogName>) -> Vec<LogName> {
    names.sort_unstable_by_key(|name| name.first);
    names.dedup_by(|next, run| {
        let touches = next.first <= run.end.index + 1;
        if touches {
            run.end = run.end.max(next.end);
        }
        touches
    });
    names
}

/// Whether the objects hold every entry from `first` to `last`.
pub fn holds(names: Vec<LogName>, first: u64, last: u64) -> bool {
    let holds_all = |run: &LogName| run.first <= first && last <= run.end.index;
    runs(names).iter().any(holds_all)
}

/// Returns the restorable ranges. `bases` must be in log order.
pub fn stretches(bases: &[Point], names: Vec<LogName>) -> Vec<Stretch> {
    let runs = runs(names);
    let stretch = |&base: &Point| {
        let run = runs[..runs.partition_point(|run| run.first <= base.index + 1)].last();
        let end = run.map(|run| run.end).filter(|end| end.index > base.index);
        Stretch {
            from: base,
            to: end.unwrap_or(base),
        }
    };
    let mut all: Vec<_> = bases.iter().map(stretch).collect();
    all.dedup_by(|next, earlier| next.from.index <= earlier.to.index);
    all
}
