//! The stored pairs that a command can return, as far as the command itself shows.

use super::command::{Command, Operation, Txn};
use quorate_base::types::{KeyRange, RangeEnd, RangeQuery};

/// A command that handles up to this many pairs isn't measured. That covers locks and Kubernetes' transactions.
const FEW_PAIRS: i64 = 16;

/// Whether the command could handle more than a few stored pairs. Reads nothing.
pub fn may_be_large(command: &Command) -> bool {
    !all_reads(command, &mut has_few_pairs())
}

/// Like [`may_be_large`].
pub(super) fn may_have_many_pairs(txn: &Txn) -> bool {
    !all_reads_of(txn, &mut has_few_pairs())
}

/// A test that holds until its queries together can return more than a few pairs.
fn has_few_pairs() -> impl FnMut(&RangeQuery) -> bool {
    let mut pairs: i64 = 0;
    move |query| {
        pairs = pairs.saturating_add(match query.range.end {
            RangeEnd::Single => 1,
            _ if query.limit > 0 => query.limit,
            _ => i64::MAX,
        });
        pairs <= FEW_PAIRS
    }
}

/// The stored pairs that an operation holds in memory.
pub(super) fn read_of(operation: &Operation) -> Option<RangeQuery> {
    match operation {
        Operation::Range(query) if !query.count_only => Some(query.clone()),
        Operation::DeleteRange(delete) if delete.prev_kv => {
            Some(RangeQuery::latest(delete.range.clone()))
        }
        Operation::Put(put) if put.prev_kv => {
            Some(RangeQuery::latest(KeyRange::single(put.key.clone())))
        }
        _ => None,
    }
}

/// Whether `test` holds for what the command reads in any branch. Stops at the first failure.
pub(super) fn all_reads(command: &Command, test: &mut dyn FnMut(&RangeQuery) -> bool) -> bool {
    match command {
        Command::DeleteRange(delete) if delete.prev_kv => {
            test(&RangeQuery::latest(delete.range.clone()))
        }
        Command::Txn(txn) => all_reads_of(txn, test),
        _ => true,
    }
}

fn all_reads_of(txn: &Txn, test: &mut dyn FnMut(&RangeQuery) -> bool) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .all(|operation| match operation {
            Operation::Txn(nested) => all_reads_of(nested, test),
            _ => read_of(operation).is_none_or(|query| test(&query)),
        })
}
