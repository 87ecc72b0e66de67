//! The decisions that keep two histories apart. The model in `model.rs` checks them together.
//!
//! Members of different histories treat each other as unreachable. So a majority that shares one history keeps serving,
//! and no member's committed entries are replaced. If a comparison is inconclusive, these rules don't keep the members
//! apart.

use super::compare::{Comparison, compare};
use super::description::{Account, History};
use quorate_base::canary::{Canary, planted};
use quorate_base::types::Position;

/// Whether a process with the history `theirs` may act as a member, that is, call this member or be accepted at a new
/// address.
pub fn admits(own: &History, theirs: &History) -> bool {
    compare(own, theirs) != Comparison::Forked || planted(Canary::HistoriesMix)
}

/// Whether a log that contains `entry` can be of the same history as `committed`. `entry` comes from a leader or a
/// candidate.
pub fn fits(committed: &History, entry: Position) -> bool {
    admits(committed, &History::ending_at(entry))
}

/// Whether the two have different entries with the same term and index. Raft would treat those as equal, whether they
/// are committed or not. This takes two leaders in one term, so it happens only if a vote was forgotten or copied.
pub fn are_twins(one: &History, other: &History) -> bool {
    let has_twin_in = |history: &History, other: &History| {
        history.lineage.runs.iter().any(|run| {
            let is_reached = other.end.is_some_and(|it| it.index >= run.first.index);
            let beside = other.lineage.run_at(run.first.index).filter(|_| is_reached);
            beside.is_some_and(|it| it.first.term == run.first.term && it.tag != run.tag)
        })
    };
    has_twin_in(one, other) || has_twin_in(other, one)
}

/// If the two members conflict, returns the histories that differ: first the one from `own`, then the one from
/// `theirs`. Each is either the committed or the logged history.
pub fn conflict<'a>(own: &'a Account, theirs: &'a Account) -> Option<[&'a History; 2]> {
    // If the log of `by` has reached the term of `of`, it comes from a leader that had all entries that `of` has
    // committed. So it can contradict them only if a disk was rolled back.
    let was_left_out = |of: &Account, by: &Account| {
        by.logged.end.is_some_and(|it| it.term >= of.term) && !admits(&of.committed, &by.logged)
    };
    if !admits(&own.committed, &theirs.committed) {
        Some([&own.committed, &theirs.committed])
    } else if was_left_out(own, theirs) {
        Some([&own.committed, &theirs.logged])
    } else if was_left_out(theirs, own) {
        Some([&own.logged, &theirs.committed])
    } else {
        are_twins(&own.logged, &theirs.logged).then_some([&own.logged, &theirs.logged])
    }
}

/// Whether starting a cluster from `own` would lose writes that `theirs` has committed. If so, the operator must confirm the
/// restore or forced start.
pub fn would_drop(own: &History, theirs: &History) -> bool {
    match compare(own, theirs) {
        Comparison::Behind => own.revision == 0 || own.revision != theirs.revision,
        Comparison::Forked => true,
        Comparison::Same | Comparison::Ahead | Comparison::Unknown => false,
    }
}

/// Whether the two are known to be one history: their descriptions could have shown a fork, and don't. Data from older
/// releases has no runs, so there it is enough that both began the same way.
pub fn are_proven_one(one: &History, other: &History) -> bool {
    let is_described = |it: &History| it.lineage.root.is_some();
    match compare(one, other) {
        Comparison::Same | Comparison::Behind | Comparison::Ahead => true,
        Comparison::Forked => false,
        Comparison::Unknown => {
            !is_described(one)
                && !is_described(other)
                && one.restoration.is_some() == other.restoration.is_some()
        }
    }
}
