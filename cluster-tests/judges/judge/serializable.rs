//! Checks serializable reads, which a member serves from its local state.
//!
//! Such a read can be stale, but must return a state that existed. The oracle checks that at the revision in the
//! response. This judge makes two checks that need no log: keys that are always written together have the same value,
//! and a member's process never goes back to an older revision, for any client.

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::record::call::{Answer, Call};
use crate::record::operation::Operation;
use crate::record::timeline::Life;
use crate::workload::Workload;
use rustc_hash::FxHashMap;

pub const NAME: &str = "serializable";
const PROMISE: &str =
    "Serializable reads are consistent and never go back in time on a running member.";
const SHOWN: usize = 3;

pub fn judge(case: &Case<'_>) -> Vec<Finding> {
    let mut evaluated = 0;
    let mut violations = Vec::new();
    for (number, operation) in case.of(Workload::Serializable) {
        if let (Call::Range(range), Some((_, Answer::Range(found)))) =
            (&operation.call, operation.answer())
            && range.end.is_some()
            && range.limit == 0
        {
            evaluated += 1;
            let mut values: Vec<&str> = found.kvs.iter().map(|pair| pair.value.as_str()).collect();
            values.dedup();
            if values.len() > 1 && violations.len() < SHOWN {
                let mut writes: Vec<usize> = found
                    .kvs
                    .iter()
                    .filter_map(|pair| super::oracle::writer(case, pair.mod_revision))
                    .collect();
                writes.push(number);
                violations.push(Violation {
                    title: "A read returned part of a transaction".to_owned(),
                    explanation: format!(
                        "n{} returned different values ({}) for keys that are always written together",
                        operation.node,
                        values.join(", ")
                    ),
                    contradicts: "these keys share one value at every revision".to_owned(),
                    operations: case.in_order(writes),
                    offender: Some(number),
                    at: Some(operation.completed),
                    ..Violation::default()
                });
            }
        }
    }
    let (answers, mut back) = monotone(case);
    evaluated += answers;
    violations.append(&mut back);
    violations.truncate(SHOWN);
    if answers == 0 {
        return vec![Finding::not_applicable(
            NAME,
            PROMISE,
            "no serializable read completed",
        )];
    }
    let summary = format!(
        "{answers} serializable reads, none older than an earlier response from the same member"
    );
    vec![Finding::of(NAME, PROMISE, evaluated, summary, violations)]
}

/// An event on one member. At equal times, a restart sorts before the requests to the new process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Moment {
    Restart,
    Sent(usize),
    Answered(usize),
}

/// Checks each serializable read against the highest revision that the same process had reported before the read was
/// sent.
fn monotone(case: &Case<'_>) -> (u64, Vec<Violation>) {
    let mut moments: FxHashMap<usize, Vec<(u64, Moment)>> = FxHashMap::default();
    for (number, operation) in case.recording.operations.iter().enumerate() {
        if operation.is_ok() {
            let of = moments.entry(operation.node).or_default();
            of.push((operation.invoked, Moment::Sent(number)));
            of.push((operation.completed, Moment::Answered(number)));
        }
    }
    for change in &case.recording.lives {
        let paused = matches!(change.life, Life::Paused | Life::Slowed(_));
        if !paused {
            let of = moments.entry(change.node).or_default();
            of.push((change.at, Moment::Restart));
        }
    }
    let mut nodes: Vec<usize> = moments.keys().copied().collect();
    nodes.sort_unstable();
    let (mut answers, mut violations) = (0, Vec::new());
    for node in nodes {
        let mut moments = moments.remove(&node).unwrap_or_default();
        moments.sort_unstable();
        let mut told: Option<(i64, usize)> = None;
        let mut starts = 0_u32;
        // For each pending operation: the highest revision reported when it was sent, and the restart count.
        let mut open: FxHashMap<usize, (Option<(i64, usize)>, u32)> = FxHashMap::default();
        for (_, moment) in moments {
            match moment {
                Moment::Restart => {
                    starts += 1;
                    told = None;
                }
                Moment::Sent(number) => {
                    open.insert(number, (told, starts));
                }
                Moment::Answered(number) => {
                    let Some((before, process)) = open.remove(&number) else {
                        continue;
                    };
                    let Some(operation) = case.operation(number) else {
                        continue;
                    };
                    let Some((header, _)) = operation.answer() else {
                        continue;
                    };
                    // If the member restarted during the operation, it is unknown which process responded.
                    if process != starts {
                        continue;
                    }
                    if is_serializable(operation) {
                        answers += 1;
                        if let Some((revision, by)) = before
                            && header.revision < revision
                        {
                            violations.push(back(
                                case,
                                number,
                                operation,
                                header.revision,
                                revision,
                                by,
                            ));
                        }
                    }
                    if told.is_none_or(|(revision, _)| header.revision > revision) {
                        told = Some((header.revision, number));
                    }
                }
            }
        }
    }
    (answers, violations)
}

fn is_serializable(operation: &Operation) -> bool {
    matches!(&operation.call, Call::Range(range) if range.serializable)
}

fn back(
    case: &Case<'_>,
    number: usize,
    operation: &Operation,
    revision: i64,
    told: i64,
    by: usize,
) -> Violation {
    Violation {
        title: format!("n{} went back to an older revision", operation.node),
        explanation: format!(
            "it responded to {} at revision {revision}, but the same process had reported \
             revision {told} before the request was sent",
            operation.client
        ),
        contradicts: format!("n{} had already reached revision {told}", operation.node),
        operations: case.in_order(vec![by, number]),
        offender: Some(number),
        at: Some(operation.completed),
        ..Violation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict;
    use crate::judge::model_store::{ModelStore, found_in, header_of, verdict};
    use crate::record::call::{Range, Txn};
    use crate::record::timeline::LifeChange;

    fn busy() -> (ModelStore, usize) {
        let mut store = ModelStore::new();
        let mut last = 0;
        for turn in 0..5 {
            let keys = ["serializable/0", "serializable/1"];
            let then = keys
                .map(|key| Txn::put(key, turn.to_string()).then)
                .concat();
            store.call(
                "serializable.0",
                Call::Txn(Txn {
                    then,
                    ..Txn::default()
                }),
            );
            let range = Range {
                serializable: true,
                ..Range::prefix("serializable/")
            };
            last = store.call("serializable.1", Call::Range(range));
        }
        (store, last)
    }

    #[test]
    fn flags_a_torn_read() {
        let (store, last) = busy();
        let mut recording = store.end();
        assert_eq!(verdict(judge, NAME, &recording), Verdict::Passed);
        found_in(&mut recording, last).kvs[0].value = "3".into();
        assert_eq!(verdict(judge, NAME, &recording), Verdict::Failed);
    }

    #[test]
    fn flags_a_decreasing_revision_unless_the_member_restarted() {
        let (store, last) = busy();
        let mut recording = store.end();
        header_of(&mut recording, last).revision = 3;
        assert_eq!(verdict(judge, NAME, &recording), Verdict::Failed);
        let at = recording.operations[last].invoked - 1;
        recording.lives.push(LifeChange {
            at,
            node: 1,
            life: Life::Up,
        });
        assert_eq!(verdict(judge, NAME, &recording), Verdict::Passed);
    }
}
