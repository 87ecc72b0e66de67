//! Checks that elements added to a set stay in it. This is Jepsen's `set-full`.
//!
//! Each element is a key that is put once and never deleted. A linearizable read of a whole set must contain every
//! element that was acknowledged, or returned by another read, before the read was sent. A missing element is *lost* if
//! all later reads miss it too, and *stale* if it comes back. Each returned element must appear once, and match the
//! value of a put that wasn't refused.

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::record::call::{Act, Answer, Call, Pair, Range};
use crate::record::operation::{Operation, Outcome};
use crate::workload::Workload;
use rustc_hash::{FxHashMap, FxHashSet};

pub const NAME: &str = "set";
const PROMISE: &str = "An element added to a set stays in it and appears only once.";
const SHOWN: usize = 3;

/// An element that a client tried to add.
#[derive(Clone, Copy)]
struct Element<'a> {
    value: &'a str,
    added: usize,
    refused: bool,
    /// The time from which every read must return the element, and the acknowledgement or read that proves it.
    sure: Option<(u64, usize)>,
}

pub fn judge(case: &Case<'_>) -> Vec<Finding> {
    if !case.ran(Workload::Set) {
        let why = "nothing was added to a set";
        return vec![Finding::not_applicable(NAME, PROMISE, why)];
    }
    let mut elements = elements(case);
    let reads: Vec<(usize, &Operation, &Range, &[Pair])> = reads(case).collect();
    let mut violations = Vec::new();
    for (number, operation, _, pairs) in &reads {
        let mut seen = FxHashSet::default();
        for pair in *pairs {
            let mut note = |title: &str, explanation, other: Option<usize>| {
                if violations.len() < SHOWN {
                    violations.push(Violation {
                        title: title.to_owned(),
                        explanation,
                        contradicts: "the requests that clients sent".to_owned(),
                        operations: case.in_order(other.into_iter().chain([*number]).collect()),
                        offender: Some(*number),
                        key: Some(pair.key.clone()),
                        at: Some(operation.completed),
                        ..Violation::default()
                    });
                }
            };
            let Pair { key, value, .. } = pair;
            if !seen.insert(key.as_str()) {
                let why = format!("{key} appears twice in one response");
                note("A read returned an element twice", why, None);
            }
            let Some(element) = elements.get_mut(key.as_str()) else {
                let why = format!("no client added {key}");
                note("A read returned an element that was never added", why, None);
                continue;
            };
            if element.refused || element.value != value {
                let (added, by) = (element.value, Some(element.added));
                let fate = match element.refused {
                    true => "was rejected",
                    false => "wrote a different value",
                };
                let why = format!(
                    "the read returned {key} = {value}, but the request to add {added} {fate}"
                );
                note("An element does not match what was added", why, by);
            }
            if element.sure.is_none_or(|sure| operation.completed < sure.0) {
                element.sure = Some((operation.completed, *number));
            }
        }
    }
    let mut evaluated = 0;
    let mut by_set: FxHashMap<&str, Vec<(&str, Element<'_>)>> = FxHashMap::default();
    for (key, element) in &elements {
        by_set.entry(set_of(key)).or_default().push((key, *element));
    }
    for (number, operation, range, pairs) in &reads {
        let shown: FxHashSet<&str> = pairs.iter().map(|pair| pair.key.as_str()).collect();
        for (key, element) in by_set.get(set_of(&range.key)).into_iter().flatten() {
            let due = element.sure.filter(|(since, _)| *since < operation.invoked);
            let (Some((_, by)), true) = (due, range.contains(key)) else {
                continue;
            };
            evaluated += 1;
            if !shown.contains(key) && violations.len() < SHOWN {
                violations.push(missing(case, *number, operation, key, element, by, &reads));
            }
        }
    }
    let summary = format!(
        "{} elements, {} full-set reads, {evaluated} membership checks",
        elements.len(),
        reads.len()
    );
    vec![Finding::of(NAME, PROMISE, evaluated, summary, violations)]
}

/// The set's prefix, such as `set/0003/` for `set/0003/x`.
fn set_of(key: &str) -> &str {
    key.rfind('/')
        .and_then(|slash| key.get(..=slash))
        .unwrap_or(key)
}

fn elements<'a>(case: &Case<'a>) -> FxHashMap<&'a str, Element<'a>> {
    let mut elements = FxHashMap::default();
    for (number, operation) in case.of(Workload::Set) {
        let Call::Txn(txn) = &operation.call else {
            continue;
        };
        for act in &txn.then {
            let Act::Put { key, value, .. } = act else {
                continue;
            };
            let sure = operation.is_ok().then_some((operation.completed, number));
            let refused = matches!(operation.outcome, Outcome::Refused(_));
            elements.insert(
                key.as_str(),
                Element {
                    value,
                    added: number,
                    refused,
                    sure,
                },
            );
        }
    }
    elements
}

/// The linearizable reads of whole sets.
fn reads<'a>(
    case: &Case<'a>,
) -> impl Iterator<Item = (usize, &'a Operation, &'a Range, &'a [Pair])> {
    case.of(Workload::Set).filter_map(|(number, operation)| {
        let (Call::Range(range), Some((_, Answer::Range(found)))) =
            (&operation.call, operation.answer())
        else {
            return None;
        };
        let whole = range.end.is_some() && range.limit == 0;
        let fresh = range.revision == 0 && !range.serializable;
        (whole && fresh).then_some((number, operation, range, found.kvs.as_slice()))
    })
}

fn missing(
    case: &Case<'_>,
    number: usize,
    operation: &Operation,
    key: &str,
    element: &Element<'_>,
    by: usize,
    reads: &[(usize, &Operation, &Range, &[Pair])],
) -> Violation {
    let later = reads
        .iter()
        .filter(|(_, read, range, _)| read.invoked > operation.completed && range.contains(key));
    let back = later
        .clone()
        .find(|(.., pairs)| pairs.iter().any(|pair| pair.key == key));
    let (title, then) = match back {
        Some((_, read, ..)) => (
            "A read missed an existing element",
            format!("{} saw it again later", read.client),
        ),
        None => (
            "An element was lost",
            format!("{} later reads also missed it", later.count()),
        ),
    };
    let back = back.map(|(number, ..)| *number);
    Violation {
        title: title.to_owned(),
        explanation: format!(
            "{key} existed before {} read from n{}, but is not in the response; {then}",
            operation.client, operation.node
        ),
        contradicts: format!("{key} = {} in the set", element.value),
        operations: case.in_order(
            [element.added, by, number]
                .into_iter()
                .chain(back)
                .collect(),
        ),
        offender: Some(number),
        key: Some(key.to_owned()),
        at: Some(operation.completed),
        ..Violation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict;
    use crate::judge::model_store::{ModelStore, finding, found_in};
    use crate::record::call::Txn;
    use crate::record::recording::Recording;

    fn judged(spoil: impl FnOnce(&mut Recording, usize)) -> Finding {
        let mut store = ModelStore::new();
        store.put("set.0", "set/0000/a", "set.0");
        store.put("set.1", "set/0000/b", "set.1");
        store.unknown("set.1", Call::Txn(Txn::put("set/0000/c", "set.1")), false);
        let read = store.call("set.0", Call::Range(Range::prefix("set/0000/")));
        store.call("set.1", Call::Range(Range::prefix("set/0000/")));
        let mut recording = store.end();
        spoil(&mut recording, read);
        finding(judge, NAME, &recording)
    }

    #[test]
    fn accepts_complete_sets() {
        let found = judged(|_, _| {});
        assert_eq!((found.verdict, found.evaluated), (Verdict::Passed, 4));
    }

    #[test]
    fn flags_a_missing_element_as_stale_or_lost() {
        let stale = judged(|one, read| {
            found_in(one, read).kvs.remove(0);
        });
        assert_eq!(stale.verdict, Verdict::Failed);
        assert!(stale.violations[0].title.contains("missed"));
        let lost = judged(|one, read| {
            found_in(one, read).kvs.remove(0);
            found_in(one, read + 1).kvs.remove(0);
        });
        assert!(lost.violations[0].title.contains("lost"));
    }

    #[test]
    fn flags_an_element_that_does_not_match_exactly_one_put() {
        let twice = judged(|one, read| {
            let again = found_in(one, read).kvs[0].clone();
            found_in(one, read).kvs.push(again);
        });
        assert_eq!(twice.verdict, Verdict::Failed);
        let unasked = judged(|one, read| found_in(one, read).kvs[0].key = "set/0000/z".into());
        assert_eq!(unasked.verdict, Verdict::Failed);
        let changed = judged(|one, read| found_in(one, read).kvs[0].value = "x".into());
        assert_eq!(changed.verdict, Verdict::Failed);
    }

    #[test]
    fn flags_an_element_that_vanishes_after_it_was_read() {
        let mut store = ModelStore::new();
        store.unknown("set.1", Call::Txn(Txn::put("set/0000/c", "set.1")), true);
        store.call("set.0", Call::Range(Range::prefix("set/0000/")));
        let read = store.call("set.1", Call::Range(Range::prefix("set/0000/")));
        let mut recording = store.end();
        assert_eq!(finding(judge, NAME, &recording).verdict, Verdict::Passed);
        found_in(&mut recording, read).kvs.clear();
        assert_eq!(finding(judge, NAME, &recording).verdict, Verdict::Failed);
    }
}
