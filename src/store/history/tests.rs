//! Tests of the comparison, and of what a state records.

use super::Comparison::{Ahead, Behind, Forked, Same, Unknown};
use super::{Account, Ancestry, Fork, History, ancestry, compare, rules};
use crate::mvcc::{Lineage, Restoration, feature_level};
use crate::state_machine::codec::Stamp;
use crate::state_machine::{BatchBuilder, Command, Entry, EntryBody, StateMachine, StateOptions};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_base::types::Position;
use std::sync::Arc;

/// Adds a term that the leader `process` has signed, with this many writes.
fn led(mut history: History, term: u64, process: u8, writes: u8) -> History {
    let mut index = history.end.map_or(0, |it| it.index);
    history.revision = history.revision.max(1);
    for body in [&[][..], &[process]] {
        index += 1;
        let first = Position { term, index };
        Arc::make_mut(&mut history.lineage).begin_run(
            first,
            history.revision,
            body,
            !body.is_empty(),
        );
    }
    written(
        History {
            end: Some(Position { term, index }),
            ..history
        },
        writes,
    )
}

fn written(mut history: History, writes: u8) -> History {
    history.end.as_mut().unwrap().index += u64::from(writes);
    history.revision += i64::from(writes);
    history
}

fn first() -> History {
    led(History::default(), 1, 1, 10)
}

fn restored(from: &History, id: u64) -> History {
    History {
        restoration: Some(Restoration {
            id,
            revision: from.revision,
            ..Restoration::default()
        }),
        lineage: Arc::new(Lineage {
            parent: from.lineage.as_parent(from.revision),
            ..Lineage::default()
        }),
        revision: from.revision,
        ..History::ending_at(Position { term: 0, index: 0 })
    }
}

#[test]
fn member_that_only_lags_is_behind() {
    for later in [written(first(), 1), led(written(first(), 5), 2, 2, 0)] {
        assert_eq!(
            (compare(&first(), &later), compare(&later, &first())),
            (Behind, Ahead)
        );
        assert_eq!(compare(&later, &later), Same);
        assert_eq!(compare(&History::default(), &later), Behind);
    }
}

#[test]
fn backup_is_from_the_past_only_of_histories_that_have_its_last_write() {
    let backup = led(first(), 2, 2, 4);
    let heir = |of: &History| led(restored(of, 7), 1, 9, 50);
    let in_etcds_format =
        |it: &History| History::descending_from(it.lineage.as_parent(it.revision), it.revision);
    let from_etcd = History::descending_from(None, 99);
    for (later, expected) in [
        (backup.clone(), Ancestry::Past),
        (led(written(backup.clone(), 3), 3, 3, 9), Ancestry::Past),
        (heir(&backup), Ancestry::Past),
        (heir(&led(backup.clone(), 3, 3, 9)), Ancestry::Past),
        (in_etcds_format(&written(backup.clone(), 1)), Ancestry::Past),
        // Another cluster, a clone, and two that have lost some of the backup's writes.
        (led(History::default(), 1, 5, 99), Ancestry::Foreign),
        (led(first(), 2, 3, 99), Ancestry::Foreign),
        (led(led(first(), 2, 2, 3), 3, 3, 99), Ancestry::Foreign),
        (heir(&first()), Ancestry::Foreign),
        (first(), Ancestry::Foreign),
        (from_etcd.clone(), Ancestry::Unknown),
    ] {
        for earlier in [backup.clone(), in_etcds_format(&backup)] {
            assert_eq!(ancestry(&earlier, &later), expected, "{later:?}");
        }
    }
    // A copy for staging has writes of its own, which the original never had.
    let original = written(backup.clone(), 200);
    assert_eq!(ancestry(&heir(&backup), &original), Ancestry::Foreign);
    assert_eq!(ancestry(&from_etcd, &original), Ancestry::Unknown);
}

#[test]
fn recent_runs_are_conclusive_after_several_missed_elections() {
    let leader = (2..=8).fold(first(), |history, term| led(history, term, 2, 50));
    assert_eq!(compare(&first(), &leader.brief().unwrap()), Unknown);
    let recent = leader.recent().unwrap();
    assert_eq!(compare(&first(), &recent), Behind);
    assert_eq!(compare(&written(first(), 1), &recent), Forked);
    assert!(recent.encode().len() < 500);
}

#[test]
fn clones_are_forked_even_at_the_same_term_and_index() {
    let [one, other] = [2, 3].map(|process| led(first(), 2, process, 4));
    assert_eq!(one.end, other.end);
    assert_eq!(compare(&one, &other), Forked);
    assert_eq!(compare(&one, &other.brief().unwrap()), Forked);
    assert!(rules::are_twins(&one, &other));
}

#[test]
fn fork_after_a_rollback_says_what_each_side_has() {
    let (survivor, others) = (written(first(), 60), led(first(), 2, 2, 0));
    assert_eq!(compare(&survivor, &others), Forked);
    assert_eq!(compare(&others, &survivor.brief().unwrap()), Forked);
    assert!(!rules::are_twins(&survivor, &others));
    let fork = Fork::between(&survivor, &others);
    let expected = format!(
        "two histories are equal up to revision 11, and then {} (on a) has its own writes up to revision 71, but {} (on b) \
         has no further writes",
        fork.own, fork.theirs
    );
    assert_eq!(fork.explain("a", "b"), expected);
    let later = Fork::between(&led(others, 3, 3, 9), &survivor);
    assert_eq!(
        (later.own.code(), later.theirs.code()),
        (fork.theirs.code(), fork.own.code())
    );
    assert_ne!(fork.own.code(), fork.theirs.code());
}

#[test]
fn restore_forks_from_its_source_and_from_another_attempt() {
    let (old, fresh) = (written(first(), 5), restored(&first(), 7));
    let [one, other] = [2, 3].map(|process| led(fresh.clone(), 1, process, 3));
    assert_eq!(
        (compare(&old, &one), compare(&one, &other)),
        (Forked, Forked)
    );
    assert!(one.descends_from(&old) && !old.descends_from(&one));
    assert!(
        Fork::between(&old, &one)
            .explain("a", "b")
            .contains("equal up to revision 11")
    );
    assert_eq!(compare(&fresh, &one), Behind);
    assert!(rules::would_drop(&fresh, &one));
    assert!(!rules::would_drop(&fresh, &led(fresh.clone(), 1, 2, 0)));
}

#[test]
fn released_data_is_never_the_same_but_its_positions_can_fork() {
    let at = |term, index| History::ending_at(Position { term, index });
    assert_eq!(
        (
            compare(&at(2, 9), &at(2, 9)),
            compare(&at(2, 9), &at(3, 20))
        ),
        (Unknown, Unknown)
    );
    assert_eq!(
        (compare(&at(2, 9), &at(3, 9)), compare(&at(2, 9), &at(3, 5))),
        (Forked, Forked)
    );
    assert!(rules::are_proven_one(&at(2, 9), &at(3, 20)));
    assert!(!rules::are_proven_one(&at(1, 5), &first()));
}

#[test]
fn member_that_missed_more_elections_than_are_kept_is_unknown() {
    let later = (2..400).fold(first(), |history, term| led(history, term, 1, 1));
    assert_eq!(compare(&first(), &later), Unknown);
    assert_eq!(compare(&led(History::default(), 1, 9, 10), &later), Forked);
}

#[test]
fn uncommitted_entries_of_a_deposed_leader_are_no_conflict() {
    let account = |committed, logged, term| Account {
        committed,
        logged,
        term,
    };
    let elected = led(first(), 2, 2, 0);
    let deposed = account(first(), written(first(), 9), 1);
    assert!(rules::conflict(&deposed, &account(elected.clone(), elected.clone(), 2)).is_none());
    let survivor = account(written(first(), 9), written(first(), 9), 1);
    assert!(rules::conflict(&survivor, &account(first(), elected, 2)).is_some());
}

#[test]
fn state_records_the_same_lineage_however_entries_are_batched() {
    let batch = |fill: &dyn Fn(&mut BatchBuilder)| {
        let mut batch = BatchBuilder::new();
        fill(&mut batch);
        EntryBody::Commands(batch.finish())
    };
    let raise = batch(&|it| {
        it.push(&Command::RaiseLevel {
            level: feature_level::FLOOR,
        });
    });
    let signed = |term| {
        batch(&|it| {
            it.stamp(Stamp {
                process: 5,
                sequence: 0,
                term,
            });
        })
    };
    let bodies = [
        (1, EntryBody::Blank),
        (1, raise),
        (1, signed(1)),
        (1, signed(1)),
        (2, EntryBody::Blank),
        (2, signed(2)),
    ];
    let entries = Vec::from_iter((1..).zip(bodies).map(|(index, (term, body))| Entry {
        position: Position { term, index },
        body,
    }));
    let [one, other] = [1, 6].map(|step| {
        let dir = tempfile::tempdir().unwrap();
        for entries in entries.chunks(step) {
            let mut machine = StateMachine::open(dir.path(), &StateOptions::default()).unwrap();
            machine.apply(entries).unwrap();
            machine.store().flush().unwrap();
        }
        History::of(
            &StateMachine::open(dir.path(), &StateOptions::default())
                .unwrap()
                .store(),
        )
    });
    assert_eq!(one, other);
    let runs = one
        .lineage
        .runs
        .iter()
        .map(|it| (it.first.index, it.is_signed));
    assert_eq!(Vec::from_iter(runs), [(3, true), (5, false), (6, true)]);
}

#[test]
fn sample_description_still_decodes() {
    let history = led(restored(&first(), 7), 1, 2, 3);
    let sample = include_bytes!("../../../tests/data/level-14/history");
    assert_eq!(History::decode(sample), Some(history));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn damaged_description_is_rejected_or_harmless(at: prop::sample::Index, byte: u8) {
        let history = led(restored(&first(), 7), 1, 2, 3);
        let mut bytes = history.encode();
        *at.get_mut(&mut bytes) = byte;
        prop_assert!(History::decode(&bytes).is_none_or(|it| it == history));
        // A peer can send anything with a valid checksum.
        let body = bytes.len() - 8;
        let sum = xxhash_rust::xxh3::xxh3_64(&bytes[..body]);
        bytes[body..].copy_from_slice(&sum.to_be_bytes());
        if let Some(odd) = History::decode(&bytes) {
            prop_assert_eq!(compare(&odd, &history) == Forked, compare(&history, &odd) == Forked);
            prop_assert!(!Fork::between(&odd, &history).explain("a", "b").is_empty());
        }
    }
}
