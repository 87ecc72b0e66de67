use super::holdings::Holdings;
use super::plan::{self, Copies, Step, bound_lost_end, end_of, furthest};
use crate::log::Span;
use quorate_base::types::Position;
use quorate_store::mvcc::hash::digest::Mark;
use std::collections::BTreeSet;

/// The first `voters` members vote, and the rest are replicas.
fn decide(me: u64, end: Option<Position>, copies: &Copies, voters: u64) -> Step {
    plan::decide(me, end, copies, &(0..voters).collect())
}

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

/// A member that has applied entry 0, and has one entry for each of `terms` after it. Bit 0 of `damaged` is for entry 1.
fn member(terms: &[u64], damaged: u64) -> Holdings {
    let entries = (1..)
        .zip(terms)
        .map(|(index, term)| (at(*term, index), damaged >> (index - 1) & 1 == 0));
    Holdings {
        fragments: vec![Span::join([(at(0, 0), false)].into_iter().chain(entries))],
        state: Some(at(0, 0)),
        ..Holdings::default()
    }
}

fn cluster(members: impl IntoIterator<Item = Holdings>) -> Copies {
    (0..).zip(members).collect()
}

/// Each entry of the new log, and where it comes from.
fn entries(step: Step) -> Option<Vec<(u64, Position)>> {
    let Step::Rebuild(route) = step else {
        assert_eq!(step, Step::Wait);
        return None;
    };
    let each = |(node, span): (u64, Span)| {
        (span.first..=span.last).map(move |index| (node, at(span.term, index)))
    };
    Some(route.into_iter().flat_map(each).collect())
}

#[test]
fn every_combination_of_damaged_entries_heals_exactly_if_each_has_a_copy() {
    for terms in [[1, 1, 1, 1], [1, 1, 2, 2], [1, 2, 3, 4]] {
        let mut healed = 0;
        for combination in 0..4096_u64 {
            let damage = |node: u64| combination >> (4 * node) & 15;
            let copies = cluster((0..3).map(|node| member(&terms, damage(node))));
            let log = entries(decide(0, Some(at(terms[3], 4)), &copies, 3));
            assert_eq!(log.is_some(), damage(0) & damage(1) & damage(2) == 0);
            let Some(log) = log else { continue };
            assert!(
                log.iter()
                    .map(|it| (it.1.index, it.1.term))
                    .eq((1..).zip(terms))
            );
            assert!(
                log.iter()
                    .all(|(node, entry)| damage(*node) >> (entry.index - 1) & 1 == 0)
            );
            healed += 1;
        }
        assert_eq!(healed, 2401);
    }
}

#[test]
fn donors_take_turns_however_often_their_transfers_fail() {
    for (damage_of_third, expected) in [(0, 2), (1, 1)] {
        let copies = cluster([1, 0, damage_of_third].map(|it| member(&[1], it)));
        let (mut failed, mut tried) = (BTreeSet::new(), Vec::new());
        for _ in 0..6 {
            let step =
                plan::decide_avoiding(&mut failed, &copies, |it| decide(0, Some(at(1, 1)), it, 3));
            let (donor, _) = entries(step).expect("the repair has given up")[0];
            failed.insert(donor);
            tried.push(donor);
        }
        assert_eq!(
            BTreeSet::from_iter(&tried[4..]).len(),
            expected,
            "{tried:?}"
        );
    }
}

#[test]
fn entry_of_a_deposed_leader_never_fills_a_gap() {
    let copies = cluster([member(&[1, 2, 2], 0b010), member(&[1, 1, 1, 1], 0)]);
    assert_eq!(decide(0, Some(at(2, 3)), &copies, 3), Step::Wait);
    assert_eq!(
        end_of(&furthest(
            0,
            Some(at(0, 0)),
            &cluster([member(&[1, 2, 2], 0b010)])
        )),
        Some(at(1, 1))
    );
}

#[test]
fn own_entries_before_a_gap_count_only_if_no_truncation_can_hide_in_it() {
    let mut own = member(&[1, 1], 0);
    own.fragments.push(Span::join([(at(2, 3), true)]));
    assert_eq!(
        decide(0, Some(at(2, 3)), &cluster([own.clone()]), 3),
        Step::Wait
    );
    let log = entries(decide(
        0,
        Some(at(2, 3)),
        &cluster([own, member(&[1, 2], 0)]),
        3,
    ));
    assert_eq!(log.unwrap(), [(0, at(1, 1)), (1, at(2, 2)), (0, at(2, 3))]);
}

#[test]
fn entry_that_nobody_else_has_is_given_up_once_a_later_term_has_begun() {
    let step = |theirs| {
        decide(
            0,
            Some(at(1, 3)),
            &cluster([member(&[1, 1, 1], 0b100), member(theirs, 0)]),
            3,
        )
    };
    assert_eq!(step(&[1, 1]), Step::Wait);
    assert_eq!(
        entries(step(&[1, 2])).unwrap(),
        [(0, at(1, 1)), (1, at(2, 2))]
    );
}

#[test]
fn state_is_taken_only_if_the_log_continues_it_or_it_covers_the_log() {
    let step = |state| {
        let own = Holdings {
            state: None,
            ..member(&[1, 3, 3], 0)
        };
        let donor = Holdings {
            state: Some(state),
            ..Holdings::default()
        };
        decide(0, Some(at(3, 3)), &cluster([own, donor]), 3)
    };
    assert_eq!(step(at(1, 1)), Step::TakeState(1));
    assert_eq!(step(at(2, 2)), Step::Wait);
    assert_eq!(step(at(4, 3)), Step::TakeState(1));
}

#[test]
fn diverged_donors_need_a_majority() {
    let step = |voters, hashes: &[u64]| {
        let donors = hashes.iter().map(|hash| Holdings {
            marks: vec![Mark {
                at: at(0, 0),
                hash: *hash,
            }],
            ..member(&[], 0)
        });
        let copies = cluster([Holdings::default()].into_iter().chain(donors));
        decide(0, Some(at(0, 0)), &copies, voters)
    };
    assert_eq!(step(3, &[7, 8]), Step::Wait);
    assert_eq!(step(5, &[7, 7, 7, 8]), Step::TakeState(3));
    assert_eq!(
        step(3, &[7, 7, 8, 8, 8, 8]),
        Step::TakeState(2),
        "replicas don't outvote voters"
    );
}

#[test]
fn lost_end_is_bounded_only_by_a_current_leader_or_a_later_term() {
    let bound = |terms, is_current_leader| {
        bound_lost_end(
            2,
            &cluster([Holdings {
                is_current_leader,
                ..member(terms, 0)
            }]),
        )
    };
    assert_eq!(bound(&[1, 2], false), None);
    assert_eq!(bound(&[1, 2], true), Some(at(2, 2)));
    assert_eq!(bound(&[1, 3], false), Some(at(3, 2)));
}
