//! Compares two histories. All code that needs such a comparison uses this one.

use super::description::History;
use quorate_base::types::Position;
use std::cmp::Ordering;

/// How the first history relates to the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Same,
    /// The second continues the first.
    Behind,
    /// The first continues the second.
    Ahead,
    /// Neither continues the other's log. A restore starts a new log, so it always makes a fork.
    Forked,
    /// The descriptions prove none of the above.
    Unknown,
}

pub fn compare(own: &History, theirs: &History) -> Comparison {
    if began_apart(own, theirs) {
        return Comparison::Forked;
    }
    let by_length = match own
        .end
        .map(|it| it.index)
        .cmp(&theirs.end.map(|it| it.index))
    {
        Ordering::Less => Comparison::Behind,
        Ordering::Equal => Comparison::Same,
        Ordering::Greater => Comparison::Ahead,
    };
    let (shorter, longer) = match by_length {
        Comparison::Ahead => (theirs, own),
        _ => (own, theirs),
    };
    let Some(end) = shorter.end else {
        return by_length;
    };
    if contradicts(longer, end) {
        return Comparison::Forked;
    }
    let restore = |it: &History| it.restoration.map(|it| it.id);
    let runs = [shorter, longer].map(|it| it.lineage.run_at(end.index));
    match runs {
        // Both were restored from the same backup, and the shorter history has added nothing to it.
        _ if end.index == 0 && restore(own).is_some() && restore(own) == restore(theirs) => {
            by_length
        }
        [Some(one), Some(other)] if one.tag != other.tag => Comparison::Forked,
        // Equal tags prove a shared history only once a leader has signed its term, which mixes a random number into
        // the tags. Before that, unrelated clusters can have equal tags too.
        [Some(_), Some(_)] if shorter.lineage.root.is_some() => by_length,
        _ => Comparison::Unknown,
    }
}

/// Whether the two come from different first starts or restores.
pub(super) fn began_apart(one: &History, other: &History) -> bool {
    let beginning = |it: &History| {
        let known = |number: u64| Some(number).filter(|it| *it != 0);
        let restore = it.restoration.map(|it| it.id);
        [
            known(it.cluster),
            known(it.attempt),
            restore,
            it.lineage.root,
        ]
    };
    let mut pairs = beginning(one).into_iter().zip(beginning(other));
    pairs.any(|pair| matches!(pair, (Some(one), Some(other)) if one != other))
        || one.descends_from(other)
        || other.descends_from(one)
}

/// Whether `history`, which reaches at least as far as `entry`, has another term at that index.
fn contradicts(history: &History, entry: Position) -> bool {
    match (history.lineage.run_at(entry.index), history.end) {
        (Some(run), _) => run.first.term != entry.term,
        (None, Some(end)) if end.index == entry.index => end.term != entry.term,
        // No run covers the index. Terms never decrease, so a later entry with a lower term is still a contradiction.
        (None, end) => {
            let next = history.lineage.runs.first().map(|it| it.first).or(end);
            next.is_some_and(|it| it.term < entry.term)
        }
    }
}
