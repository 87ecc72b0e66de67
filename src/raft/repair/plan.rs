//! Decides how a damaged member gets a whole log and state. No I/O.
//!
//! The new log may be any leader's log that ends at or after the old one, comparing terms first. Elections rely on the same
//! fact: such a log has every entry that this member's acknowledgements have helped to commit.

use super::holdings::Holdings;
use crate::log::Span;
use quorate_base::canary::{Canary, planted};
use quorate_base::types::{NodeId, Position};
use std::collections::{BTreeMap, BTreeSet};

/// The holdings of this member and of those that answer.
pub(super) type Copies = BTreeMap<NodeId, Holdings>;

/// The spans of entries that follow a state, in log order. Each span comes with the member to fetch it from.
pub(super) type Route = Vec<(NodeId, Span)>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Keep this member's state, or start from an empty one if it has none, and write a log with these entries.
    Rebuild(Route),
    /// Copy the state from the given member, and then decide again.
    TakeState(NodeId),
    Wait,
}

/// Decides the next step. `end` is where this member's log ended. `voters` leaves out the replicas.
pub(super) fn decide(
    me: NodeId,
    end: Option<Position>,
    copies: &Copies,
    voters: &BTreeSet<NodeId>,
) -> Step {
    let later = ends(copies).filter(|it| Some(*it) > end);
    let targets = Vec::from_iter(end.into_iter().chain(later));
    let complete = |state: Option<Position>| match state >= end {
        true => Some(Route::new()),
        false => targets
            .iter()
            .map(|it| route(me, state, *it, copies))
            .find(|it| end_of(it) >= end),
    };
    if let Some(route) = complete(copies.get(&me).and_then(|it| it.state)) {
        return Step::Rebuild(route);
    }
    let donors = copies.iter().filter(|(_, it)| {
        it.state.is_some() && !is_disputed(it, copies, voters) && complete(it.state).is_some()
    });
    // A follower's disk is less in demand than the leader's.
    let best = donors.max_by_key(|(_, it)| (!it.is_current_leader, it.state));
    best.map_or(Step::Wait, |(node, _)| Step::TakeState(*node))
}

/// Decides without the members whose transfers have `failed`. If the rest can't help, all of them get another chance.
pub(super) fn decide_avoiding(
    failed: &mut BTreeSet<NodeId>,
    copies: &Copies,
    decide: impl Fn(&Copies) -> Step,
) -> Step {
    match decide(&without(copies, |it| failed.contains(&it))) {
        Step::Wait if copies.len() > 1 => {
            failed.clear();
            decide(copies)
        }
        step => step,
    }
}

/// Returns `copies` without the logs and states of the `avoided` members. Their hashes still count in a dispute.
pub(super) fn without(copies: &Copies, avoided: impl Fn(NodeId) -> bool) -> Copies {
    let mut rest = copies.clone();
    for (_, holdings) in rest.iter_mut().filter(|(node, _)| avoided(**node)) {
        (holdings.state, holdings.fragments) = (None, Vec::new());
    }
    rest
}

/// Chooses the member whose state replaces a diverged state. Its state must have reached `applied`. `majority` holds
/// the members whose hashes agree.
pub(super) fn donor_among(
    majority: &BTreeSet<NodeId>,
    applied: Option<Position>,
    copies: &Copies,
) -> Option<NodeId> {
    let donors = copies
        .iter()
        .filter(|(node, it)| match planted(Canary::RepairFromDiverged) {
            true => !majority.contains(node),
            false => majority.contains(node) && it.state.is_some() && it.state >= applied,
        });
    donors
        .max_by_key(|(_, it)| (!it.is_current_leader, it.state))
        .map(|it| *it.0)
}

/// A position to use as the log's end if damage has destroyed the real one. It is at or after every entry that this
/// member can have acknowledged, given that its vote is in `term`.
pub(super) fn bound_lost_end(term: u64, copies: &Copies) -> Option<Position> {
    let leaders = copies.values().filter(|it| it.is_current_leader);
    let of_leader = leaders.flat_map(Holdings::ends).max();
    of_leader.or_else(|| ends(copies).find(|it| it.term > term))
}

/// Whether a member that has dropped a torn write must refuse a candidate whose log ends at `last`. `floor` is the end of
/// the longest log of any peer that answers.
pub(crate) fn is_below_floor(last: Option<Position>, floor: Option<Position>) -> bool {
    last < floor
}

/// The route that gets furthest from `state`, for an operator who accepts a loss.
pub(super) fn furthest(me: NodeId, state: Option<Position>, copies: &Copies) -> Route {
    let routes = ends(copies).map(|target| route(me, state, target, copies));
    routes.max_by_key(end_of).unwrap_or_default()
}

pub(super) fn end_of(route: &Route) -> Option<Position> {
    route.last().map(|(_, span)| span.end())
}

/// The positions at which any member's fragments or state end, newest first.
fn ends(copies: &Copies) -> impl Iterator<Item = Position> {
    BTreeSet::from_iter(copies.values().flat_map(Holdings::ends))
        .into_iter()
        .rev()
}

/// Follows the log that ends at `target`, from `state` up to the first entry that nobody has.
fn route(me: NodeId, state: Option<Position>, target: Position, copies: &Copies) -> Route {
    let (lineage, mut route) = (lineage(target, copies), Route::new());
    if state.is_some_and(|it| lineage.get(&it.term) < Some(&it.index)) {
        return route;
    }
    loop {
        let first = end_of(&route).or(state).map_or(0, |it| it.index + 1);
        let spans = copies
            .iter()
            .flat_map(|(node, it)| it.fragments.iter().flatten().map(|span| (*node, span)));
        let usable = spans.filter_map(|(node, span)| {
            let last = span.last.min(*lineage.get(&span.term)?);
            (span.is_intact && (span.first..=last).contains(&first)).then_some((
                node,
                Span {
                    first,
                    last,
                    ..*span
                },
            ))
        });
        match usable.max_by_key(|(node, span)| (*node == me, span.last)) {
            Some(next) => route.push(next),
            None => return route,
        }
    }
}

/// For each term, the last index that is proven to be in the log that ends at `target`.
///
/// If a log contains an entry, it contains all earlier entries of the same term. And by Raft's Log Matching property,
/// two logs that share an entry are equal up to that entry.
fn lineage(target: Position, copies: &Copies) -> BTreeMap<u64, u64> {
    let mut proven = BTreeMap::from([(target.term, target.index)]);
    loop {
        let before = proven.clone();
        for fragment in copies.values().flat_map(|it| &it.fragments) {
            let shared = fragment
                .iter()
                .rposition(|it| proven.get(&it.term) >= Some(&it.first));
            for span in &fragment[..shared.unwrap_or(0)] {
                let last = proven.entry(span.term).or_default();
                *last = span.last.max(*last);
            }
        }
        if proven == before {
            return proven;
        }
    }
}

/// Whether the hash of the donor's state differs from another member's at the same entry, and no majority of the voters
/// has the donor's hash. Replicas don't count, because they can be copies of one state, and many can be dead.
fn is_disputed(donor: &Holdings, copies: &Copies, voters: &BTreeSet<NodeId>) -> bool {
    donor.marks.iter().any(|own| {
        let mut all = copies.iter().filter_map(|(node, it)| {
            let mark = it.marks.iter().find(|mark| mark.at == own.at)?;
            Some((node, mark.hash == own.hash))
        });
        let supporters = all
            .clone()
            .filter(|(node, is_equal)| *is_equal && voters.contains(*node));
        supporters.count() <= voters.len() / 2 && all.any(|(_, is_equal)| !is_equal)
    })
}
