//! Checks that revisions respect real time.
//!
//! Once a response has arrived, its revision exists. A later read must see it, and a later write must get a higher one.
//! A sweep over the responses in time order finds each operation's *floor*: a lower bound, which is the highest
//! revision that any client had received when the operation was sent.
//!
//! A serializable read can be stale. The revision in a lease renewal's response can be stale too, because renewals
//! bypass the log. Both still raise the floor for later operations, because the revision that they report did exist.

use super::{REAL_TIME, REAL_TIME_PROMISE, SHOWN};
use crate::judge::case::Case;
use crate::judge::finding::{Finding, Violation};
use crate::record::call::{Act, Answer, Call, Done};
use crate::record::operation::Operation;

/// The highest revision that any client had received when an operation was sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Floor {
    pub revision: i64,
    /// The operation that received it.
    pub by: Option<usize>,
}

/// The floor of each operation, indexed by operation number.
pub fn floors(case: &Case<'_>) -> Vec<Floor> {
    let operations = &case.recording.operations;
    let mut asked: Vec<(u64, usize)> = operations
        .iter()
        .enumerate()
        .map(|(number, operation)| (operation.invoked, number))
        .collect();
    asked.sort_unstable();
    let mut told: Vec<(u64, i64, usize)> = operations
        .iter()
        .enumerate()
        .filter_map(|(number, operation)| {
            let (header, _) = operation.answer()?;
            Some((operation.completed, header.revision, number))
        })
        .collect();
    told.sort_unstable();
    let mut told = told.into_iter().peekable();
    let mut floors = vec![Floor::default(); operations.len()];
    let mut floor = Floor::default();
    for (at, number) in asked {
        while let Some((_, revision, by)) = told.next_if(|(completed, ..)| *completed < at) {
            if revision > floor.revision {
                floor = Floor {
                    revision,
                    by: Some(by),
                };
            }
        }
        if let Some(slot) = floors.get_mut(number) {
            *slot = floor;
        }
    }
    floors
}

/// How a response's revision must compare with the floor.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Demand {
    Nothing,
    AtLeast,
    More,
}

fn demand(operation: &Operation) -> Demand {
    match (&operation.call, operation.answer()) {
        (Call::Range(range), _) if range.serializable => Demand::Nothing,
        (Call::KeepAlive { .. }, _) => Demand::Nothing,
        (Call::Txn(txn), Some((_, Answer::Txn { done, .. }))) => {
            let wrote = done.iter().any(|done| match done {
                Done::Put { .. } => true,
                Done::Deleted { previous } => !previous.is_empty(),
                Done::Get(_) => false,
            });
            let mut acts = txn.then.iter().chain(&txn.otherwise);
            if wrote {
                Demand::More
            } else if acts.all(|act| matches!(act, Act::Get(range) if range.serializable)) {
                // etcd treats a transaction of only serializable reads as a serializable read.
                Demand::Nothing
            } else {
                Demand::AtLeast
            }
        }
        _ => Demand::AtLeast,
    }
}

pub fn finding(case: &Case<'_>, floors: &[Floor]) -> Finding {
    let mut evaluated = 0;
    let mut violations = Vec::new();
    for (number, operation) in case.recording.operations.iter().enumerate() {
        let Some((header, _)) = operation.answer() else {
            continue;
        };
        let floor = floors.get(number).copied().unwrap_or_default();
        let demand = demand(operation);
        let fine = match demand {
            Demand::Nothing => continue,
            Demand::AtLeast => header.revision >= floor.revision,
            Demand::More => header.revision > floor.revision,
        };
        evaluated += 1;
        if !fine && violations.len() < SHOWN {
            violations.push(violation(case, number, operation, header.revision, floor));
        }
    }
    let summary = format!("{evaluated} responses, each checked against all earlier responses");
    Finding::of(REAL_TIME, REAL_TIME_PROMISE, evaluated, summary, violations)
}

fn violation(
    case: &Case<'_>,
    number: usize,
    operation: &Operation,
    revision: i64,
    floor: Floor,
) -> Violation {
    let by = floor.by.and_then(|by| case.operation(by));
    let earlier = by.map_or(0, |by| operation.invoked.saturating_sub(by.completed));
    let title = if operation.call.writes() {
        "A write was assigned a revision that was already in use"
    } else {
        "A read returned a stale revision"
    };
    Violation {
        title: title.to_owned(),
        explanation: format!(
            "n{} responded to {} ({}) at revision {revision}, but {} microseconds before the \
             request was sent, {} had already seen revision {}",
            operation.node,
            operation.client,
            operation.call,
            earlier,
            by.map_or("a client", |by| by.client.as_str()),
            floor.revision
        ),
        contradicts: format!("the store had already reached revision {}", floor.revision),
        operations: case.in_order(floor.by.into_iter().chain([number]).collect()),
        offender: Some(number),
        watch: None,
        key: None,
        at: Some(operation.completed),
    }
}
