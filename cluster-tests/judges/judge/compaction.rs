//! Checks that a revision is readable until it is compacted, and not afterward.
//!
//! - A read or a compaction is rejected as compacted only if a compaction that covers its revision had been requested,
//!   or if automatic compaction is on and the revision is older than its retention.
//! - A revision that a client has seen is not rejected as a future revision.
//! - Once a compaction is acknowledged, reads of earlier revisions are rejected, because their results could be wrong.
//!
//! The oracle checks the contents of reads at old revisions. The watch judge checks that watches are canceled
//! correctly.

use super::auto_compaction;
use super::case::Case;
use super::finding::{Finding, Violation};
use super::oracle::realtime::floors;
use crate::record::call::Call;
use crate::record::operation::{Operation, Outcome};

pub const NAME: &str = "compaction";
const PROMISE: &str = "A revision is readable until it is compacted, and not afterward.";
const COMPACTED: &str = "has been compacted";
const FUTURE: &str = "future revision";
const SHOWN: usize = 3;

/// (revision, time sent, time acknowledged, operation number).
type Compaction = (i64, u64, Option<u64>, usize);

pub fn judge(case: &Case<'_>) -> Vec<Finding> {
    let (compactions, automatic) = (compactions(case), auto_compaction::allowed(case.recording));
    if compactions.is_empty() && automatic.is_empty() {
        return vec![Finding::not_applicable(
            NAME,
            PROMISE,
            "nothing was compacted",
        )];
    }
    let floors = floors(case);
    let (mut evaluated, mut refused, mut violations) = (0, 0, Vec::new());
    for (number, operation) in case.recording.operations.iter().enumerate() {
        let (revision, is_read) = match &operation.call {
            Call::Range(range) if range.revision > 0 => (range.revision, true),
            Call::Compact { revision } => (*revision, false),
            _ => continue,
        };
        evaluated += 1;
        let wrong = match &operation.outcome {
            Outcome::Refused(why) if why.contains(COMPACTED) => {
                refused += 1;
                let needed = revision + i64::from(is_read);
                let is_automatic = (automatic.iter())
                    .any(|(at, earliest)| *at >= needed && *earliest <= operation.completed);
                wrong_rejection(operation, number, revision, is_read, &compactions)
                    .filter(|_| !is_automatic)
            }
            Outcome::Refused(why) if why.contains(FUTURE) => {
                let floor = floors.get(number).copied().unwrap_or_default();
                (floor.revision >= revision).then(|| {
                    let why = format!("a client had already seen revision {}", floor.revision);
                    (
                        "An existing revision was rejected as a future revision",
                        why,
                        floor.by,
                    )
                })
            }
            Outcome::Ok { .. } if is_read && !is_serializable(operation) => {
                let done = compactions.iter().find(|(at, _, acknowledged, _)| {
                    *at > revision && acknowledged.is_some_and(|at| at < operation.invoked)
                });
                done.map(|(at, .., by)| {
                    let why = format!("a compaction at revision {at} was already acknowledged");
                    ("A compacted revision was still readable", why, Some(*by))
                })
            }
            _ => None,
        };
        if let Some((title, why, by)) = wrong
            && violations.len() < SHOWN
        {
            violations.push(Violation {
                title: title.to_owned(),
                explanation: format!("request to n{} ({}): {why}", operation.node, operation.call),
                contradicts: why,
                operations: case.in_order(by.into_iter().chain([number]).collect()),
                offender: Some(number),
                at: Some(operation.completed),
                ..Violation::default()
            });
        }
    }
    let acknowledged = compactions.iter().filter(|one| one.2.is_some()).count();
    let summary = format!(
        "{acknowledged} compactions, {evaluated} requests for a specific revision, {refused} \
         rejected as compacted"
    );
    vec![Finding::of(NAME, PROMISE, evaluated, summary, violations)]
}

/// The compactions that were not refused.
fn compactions(case: &Case<'_>) -> Vec<Compaction> {
    case.recording
        .operations
        .iter()
        .enumerate()
        .filter_map(
            |(number, operation)| match (&operation.call, &operation.outcome) {
                (_, Outcome::Refused(_)) => None,
                (Call::Compact { revision }, outcome) => {
                    let at = matches!(outcome, Outcome::Ok { .. }).then_some(operation.completed);
                    Some((*revision, operation.invoked, at, number))
                }
                _ => None,
            },
        )
        .collect()
}

fn is_serializable(operation: &Operation) -> bool {
    matches!(&operation.call, Call::Range(range) if range.serializable)
}

/// Describes the violation if a request was rejected as compacted before any compaction that covers it was requested.
fn wrong_rejection(
    operation: &Operation,
    number: usize,
    revision: i64,
    is_read: bool,
    compactions: &[Compaction],
) -> Option<(&'static str, String, Option<usize>)> {
    let mut reasons = compactions.iter();
    let is_justified = reasons.any(|(at, asked, _, by)| {
        let far = if is_read {
            *at > revision
        } else {
            *at >= revision
        };
        far && *asked <= operation.completed && *by != number
    });
    let newest = compactions
        .iter()
        .filter(|one| one.1 <= operation.completed)
        .max();
    (!is_justified).then(|| {
        let why = match newest {
            Some((at, ..)) => format!("the highest compaction requested was at revision {at}"),
            None => "no compaction had been requested".to_owned(),
        };
        (
            "A revision was wrongly rejected as compacted",
            why,
            newest.map(|one| one.3),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict;
    use crate::judge::model_store::{ModelStore, finding};
    use crate::record::call::Range;

    fn read(revision: i64) -> Call {
        Call::Range(Range {
            revision,
            ..Range::prefix("compaction/")
        })
    }

    fn judged(act: impl FnOnce(&mut ModelStore)) -> Verdict {
        let mut store = ModelStore::new();
        for turn in 0..10 {
            store.put("compaction.0", "compaction/1", &turn.to_string());
        }
        store.call("compaction.1", read(4));
        store.call("compaction.0", Call::Compact { revision: 5 });
        act(&mut store);
        finding(judge, NAME, &store.end()).verdict
    }

    const GONE: &str = "OutOfRange: etcdserver: mvcc: required revision has been compacted";
    const TO_COME: &str = "OutOfRange: etcdserver: mvcc: required revision is a future revision";

    #[test]
    fn accepts_correct_reads_and_rejections() {
        let verdict = judged(|store| {
            store.refused("compaction.1", read(4), GONE);
            store.call("compaction.1", read(5));
            store.refused("compaction.1", Call::Compact { revision: 5 }, GONE);
            store.refused("compaction.1", read(99), TO_COME);
        });
        assert_eq!(verdict, Verdict::Passed);
    }

    #[test]
    fn flags_responses_that_contradict_the_compactions() {
        let not_compacted = judged(|store| {
            store.refused("compaction.1", read(5), GONE);
        });
        assert_eq!(not_compacted, Verdict::Failed);
        let answered = judged(|store| {
            store.call("compaction.1", read(4));
        });
        assert_eq!(answered, Verdict::Failed);
        let told = judged(|store| {
            store.refused("compaction.1", read(7), TO_COME);
        });
        assert_eq!(told, Verdict::Failed);
    }
}
