//! The revision oracle: every response must match the state at the revision that it reports.
//!
//! etcd promises more than linearizable keys: all writes have a single order, and every response reports its position
//! in it. So there is no need to search for the order. The oracle replays the claimed log ([`super::log`]) and compares
//! *every* response with it. A read must match the state at the header's revision, or at the revision that it
//! requested. A transaction must take the branch that its comparisons select on the state just before it. Previous
//! pairs, counts, `more`, lists, create revisions, versions and leases are all compared.
//!
//! This decides strict serializability for multi-key transactions, and is fast even for a million operations. The
//! oracle and the linearizability judge use unrelated methods, so each can catch the other's bugs.
//!
//! The oracle checks three promises, each with its own finding:
//!
//! - `revisions`: every response is correct at its revision ([`answers`]), and each key's versions and create revisions
//!   are consistent ([`numbers`]).
//! - `real-time`: a request sent after a response arrived sees at least that response's revision, and a write gets a
//!   higher one ([`realtime`]).
//! - `exactly-once`: every change was requested. A refused write never takes effect. A write with an unknown outcome
//!   takes effect at most once, atomically, and according to its comparisons ([`explain`]).
//!
//! The oracle never guesses across a gap in the log. The summary counts what it couldn't check.

pub mod answers;
pub mod explain;
pub mod numbers;
pub mod realtime;

use super::case::Case;
use super::finding::{Finding, Violation};

pub const REVISIONS: &str = "revisions";
pub const REAL_TIME: &str = "real-time";
pub const EXACTLY_ONCE: &str = "exactly-once";

const REVISIONS_PROMISE: &str =
    "Every response matches the store's state at the revision it reports.";
const REAL_TIME_PROMISE: &str =
    "A response reflects everything acknowledged before the request was sent.";
const EXACTLY_ONCE_PROMISE: &str =
    "Acknowledged writes apply exactly once, and rejected or unrequested writes never apply.";

/// The maximum number of violations of each kind to report.
pub const SHOWN: usize = 5;

pub fn judge(case: &Case<'_>) -> Vec<Finding> {
    if case.recording.operations.is_empty() {
        let none = |name, promise| Finding::not_applicable(name, promise, "no requests were sent");
        return vec![
            none(REVISIONS, REVISIONS_PROMISE),
            none(REAL_TIME, REAL_TIME_PROMISE),
            none(EXACTLY_ONCE, EXACTLY_ONCE_PROMISE),
        ];
    }
    let floors = realtime::floors(case);
    vec![
        revisions(case),
        realtime::finding(case, &floors),
        explain::finding(case, &floors),
    ]
}

fn revisions(case: &Case<'_>) -> Finding {
    let mut replay = answers::replay(case);
    let chained = numbers::check(case, &mut replay.violations);
    for conflict in &case.log.conflicts {
        replay.violations.push(Violation {
            title: format!(
                "Revision {} was reported for two different changes",
                conflict.revision
            ),
            explanation: conflict.explanation.clone(),
            contradicts: format!(
                "revision {} must identify a single change",
                conflict.revision
            ),
            operations: case.in_order(conflict.operations.clone()),
            offender: conflict.operations.last().copied(),
            watch: conflict.told,
            key: None,
            at: None,
        });
    }
    let unknown = case.log.unknown_revisions();
    let mut summary = format!(
        "{} responses and {chained} key changes checked across {} revisions",
        replay.checked,
        case.log.revisions.len()
    );
    if unknown > 0 {
        summary.push_str(&format!(
            "; {unknown} revisions are unknown, {} responses could not be checked",
            replay.unchecked
        ));
    }
    let evaluated = replay.checked + chained;
    Finding::of(
        REVISIONS,
        REVISIONS_PROMISE,
        evaluated,
        summary,
        replay.violations,
    )
}

/// The write that created a revision, if it was acknowledged.
pub fn writer(case: &Case<'_>, revision: i64) -> Option<usize> {
    case.log.revision(revision)?.operation
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
