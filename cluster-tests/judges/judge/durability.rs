//! Checks that no member loses an acknowledged write, and that all members end up identical.
//!
//! At the end of a run, every key is read from every member. There are three promises:
//!
//! - `durability`: every member has the last acknowledged write of each key, or a later one. This includes members that
//!   were killed, partitioned or lost power.
//! - `same-state`: members have the same pairs at the same revision. They also have the same hash of their whole state,
//!   including leases and membership, at the same position.
//! - `end-state`: the final state matches the log, with no extra keys and no stale values.

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::record::recording::FinalState;
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;

pub const DURABILITY: &str = "durability";
pub const SAME_STATE: &str = "same-state";
pub const END_STATE: &str = "end-state";
const DURABILITY_PROMISE: &str = "No acknowledged write is lost on any member.";
const SAME_STATE_PROMISE: &str = "All members end up with the same data.";
const END_STATE_PROMISE: &str = "The final state matches the history of writes.";
const SHOWN: usize = 3;

pub fn judge(case: &Case<'_>) -> Vec<Finding> {
    let final_states = &case.recording.final_states;
    if final_states.is_empty() {
        let why = "the members' final state is unknown";
        return vec![
            Finding::not_applicable(DURABILITY, DURABILITY_PROMISE, why),
            Finding::not_applicable(SAME_STATE, SAME_STATE_PROMISE, why),
            Finding::not_applicable(END_STATE, END_STATE_PROMISE, why),
        ];
    }
    vec![
        durability(case, final_states),
        same_state(final_states),
        end_state(case, final_states),
    ]
}

/// The newest acknowledged change of each key: (revision, operation).
fn acknowledged(case: &Case<'_>) -> FxHashMap<usize, (i64, usize)> {
    let mut newest: FxHashMap<usize, (i64, usize)> = FxHashMap::default();
    for revision in &case.log.revisions {
        if let Some(operation) = revision.operation {
            for key in case.log.changed(revision) {
                newest.insert(*key, (revision.revision, operation));
            }
        }
    }
    newest
}

fn durability(case: &Case<'_>, final_states: &[FinalState]) -> Finding {
    let newest = acknowledged(case);
    let (mut evaluated, mut violations) = (0, Vec::new());
    for last in final_states {
        let state: FxHashMap<&str, i64> = last
            .state
            .iter()
            .map(|pair| (pair.key.as_str(), pair.mod_revision))
            .collect();
        for (key, (at, operation)) in &newest {
            let name = case.log.keys.name(*key);
            let versions = case.log.history(*key);
            // The key's last change, acknowledged or not, shows whether it was deleted later.
            let end = versions.last().filter(|version| version.revision >= *at);
            let there = state.get(name).copied();
            evaluated += 1;
            let fine = match (end.map(|version| version.value.is_some()), there) {
                (_, Some(there)) => there >= *at && end.is_none_or(|end| end.value.is_some()),
                (Some(true) | None, None) => case.log.has_gap(*at + 1, last.revision),
                (Some(false), None) => true,
            };
            if !fine && violations.len() < SHOWN {
                violations.push(lost(case, last, name, *at, *operation, there));
            }
        }
    }
    let summary = format!("{} keys on {} members", newest.len(), final_states.len());
    Finding::of(
        DURABILITY,
        DURABILITY_PROMISE,
        evaluated,
        summary,
        violations,
    )
}

fn lost(
    case: &Case<'_>,
    last: &FinalState,
    key: &str,
    at: i64,
    operation: usize,
    there: Option<i64>,
) -> Violation {
    let what = case.operation(operation);
    let who = what.map_or("a client", |what| what.client.as_str());
    let call = what.map(|what| what.call.to_string()).unwrap_or_default();
    let found = match there {
        Some(there) => format!("a value from revision {there}"),
        None => "no such key".to_owned(),
    };
    Violation {
        title: format!("An acknowledged write to {key} was lost on n{}", last.node),
        explanation: format!(
            "\"{call}\" from {who} was acknowledged at revision {at}, but at the end of the run n{} had {found}",
            last.node
        ),
        contradicts: format!("{key} written at revision {at}"),
        operations: vec![operation],
        offender: Some(operation),
        key: Some(key.to_owned()),
        at: what.map(|what| what.completed),
        ..Violation::default()
    }
}

fn same_state(final_states: &[FinalState]) -> Finding {
    let (mut evaluated, mut violations) = (0, Vec::new());
    let differ = |title: String, explanation: String| Violation {
        title,
        explanation,
        contradicts: "members that applied the same log have the same state".to_owned(),
        ..Violation::default()
    };
    if let Some((first, others)) = final_states.split_first() {
        for other in others
            .iter()
            .filter(|other| other.revision == first.revision)
        {
            evaluated += 1;
            let mine: BTreeMap<&str, _> = first
                .state
                .iter()
                .map(|pair| (pair.key.as_str(), pair))
                .collect();
            let theirs: BTreeMap<&str, _> = other
                .state
                .iter()
                .map(|pair| (pair.key.as_str(), pair))
                .collect();
            let mut keys = mine.keys().chain(theirs.keys());
            let odd = keys.find(|key| mine.get(*key) != theirs.get(*key));
            if let Some(key) = odd {
                let words = |pair: Option<&&crate::record::call::Pair>| {
                    pair.map_or("no such key".to_owned(), |pair| format!("{pair:?}"))
                };
                violations.push(differ(
                    format!("n{} and n{} disagreed on {key}", first.node, other.node),
                    format!("{} vs. {}", words(mine.get(key)), words(theirs.get(key))),
                ));
            }
        }
    }
    let mut hashes: BTreeMap<u64, &FinalState> = BTreeMap::new();
    for last in final_states.iter().filter(|last| !last.hash.is_empty()) {
        evaluated += 1;
        let first = hashes.entry(last.hashed_at).or_insert(last);
        if first.hash != last.hash {
            violations.push(differ(
                format!(
                    "n{} and n{} had different state hashes",
                    first.node, last.node
                ),
                format!(
                    "at position {}: {} vs. {}",
                    last.hashed_at, first.hash, last.hash
                ),
            ));
        }
    }
    violations.truncate(SHOWN);
    let summary = format!(
        "{} members, state hashes at {} positions",
        final_states.len(),
        hashes.len()
    );
    Finding::of(
        SAME_STATE,
        SAME_STATE_PROMISE,
        evaluated,
        summary,
        violations,
    )
}

fn end_state(case: &Case<'_>, final_states: &[FinalState]) -> Finding {
    let (mut evaluated, mut unchecked, mut violations) = (0_u64, 0_u64, Vec::new());
    for last in final_states {
        let state: FxHashMap<&str, _> = last
            .state
            .iter()
            .map(|pair| (pair.key.as_str(), pair))
            .collect();
        for key in 0..case.log.keys.len() {
            let name = case.log.keys.name(key);
            let Ok(expected) = case.log.at(key, last.revision) else {
                unchecked += 1;
                continue;
            };
            evaluated += 1;
            let there = state.get(name);
            let fine = match (&expected, there) {
                (None, None) => true,
                (Some(expected), Some(there)) => expected.is(there),
                _ => false,
            };
            if !fine && violations.len() < SHOWN {
                let log =
                    expected.map_or(format!("{name} does not exist"), |view| view.to_string());
                let operation =
                    expected.and_then(|view| super::oracle::writer(case, view.mod_revision));
                violations.push(Violation {
                    title: format!(
                        "n{}'s final state for {name} did not match the history",
                        last.node
                    ),
                    explanation: format!(
                        "at revision {} it had {}. The history implies: {log}",
                        last.revision,
                        there.map_or("no such key".to_owned(), ToString::to_string)
                    ),
                    contradicts: log,
                    operations: operation.into_iter().collect(),
                    offender: operation,
                    key: Some(name.to_owned()),
                    ..Violation::default()
                });
            }
        }
    }
    let mut summary = format!("{evaluated} keys across {} members", final_states.len());
    if unchecked > 0 {
        summary.push_str(&format!("; {unchecked} could not be checked"));
    }
    Finding::of(END_STATE, END_STATE_PROMISE, evaluated, summary, violations)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict;
    use crate::judge::model_store::ModelStore;
    use crate::record::call::{Call, Txn};
    use crate::record::recording::Recording;

    fn recording() -> Recording {
        let mut store = ModelStore::new();
        store.put("register.0", "register/a", "1");
        store.put("register.0", "register/b", "1");
        store.delete("register.0", "register/b");
        store.unknown("register.0", Call::Txn(Txn::put("register/a", "2")), true);
        store.end()
    }

    fn failed(recording: &Recording) -> Vec<String> {
        let findings = judge(&Case::new(recording)).into_iter();
        let failed = findings.filter(|one| one.verdict == Verdict::Failed);
        failed.map(|one| one.judge).collect()
    }

    #[test]
    fn accepts_a_correct_final_state() {
        assert_eq!(failed(&recording()), [] as [String; 0]);
    }

    #[test]
    fn flags_a_write_that_one_member_lost() {
        let mut recording = recording();
        recording.final_states[1].state.clear();
        assert_eq!(failed(&recording), [DURABILITY, SAME_STATE, END_STATE]);
    }

    #[test]
    fn flags_a_stale_value_even_if_all_members_agree() {
        let mut recording = recording();
        recording.final_states.truncate(1);
        let pair = &mut recording.final_states[0].state[0];
        (pair.value, pair.mod_revision) = ("0".into(), 1);
        assert_eq!(failed(&recording), [DURABILITY, END_STATE]);
    }

    #[test]
    fn flags_a_deleted_key_that_reappears() {
        let mut recording = recording();
        for last in &mut recording.final_states {
            let mut pair = last.state[0].clone();
            (pair.key, pair.mod_revision) = ("register/b".into(), 3);
            last.state.push(pair);
        }
        assert_eq!(failed(&recording), [DURABILITY, END_STATE]);
    }

    #[test]
    fn flags_different_hashes_of_the_state_at_the_same_position() {
        let mut recording = recording();
        recording.final_states[2].hash = "other".into();
        assert_eq!(failed(&recording), [SAME_STATE]);
        recording.final_states[2].hashed_at = 11;
        assert_eq!(failed(&recording), [] as [String; 0]);
    }
}
