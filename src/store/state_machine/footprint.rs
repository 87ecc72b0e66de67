//! Measures the memory that a command would need, before it is proposed.
//!
//! Once a command is in the log, every member must apply it. One that doesn't fit would kill them again at every start.

use super::command::{Command, DeleteRange, Operation, Txn};
use super::txn::chosen_operations;
use crate::mvcc::write::write_txn::deletion_memory;
use crate::mvcc::{Error, ReadView, RequestError};
use quorate_base::memory::Allowance;
use quorate_base::types::{KeyRange, RangeEnd, RangeQuery};

/// A command that handles up to this many pairs isn't measured. That covers locks and Kubernetes' transactions.
const FEW_PAIRS: i64 = 16;
/// [`is_clearly_small`] gives up after about this many bytes. Each pair and each range counts as at least 1 KiB.
const GLANCE_BYTES: usize = 64 << 10;
const STEP_BYTES: usize = 1 << 10;
/// A returned pair is in the reply, and in its encoding.
const REPLY_COPIES: usize = 2;

/// Whether the command could handle more than a few stored pairs. Reads nothing.
pub fn may_be_large(command: &Command) -> bool {
    let mut pairs: i64 = 0;
    !all_reads(command, &mut |query| {
        pairs = pairs.saturating_add(match query.range.end {
            RangeEnd::Single => 1,
            _ if query.limit > 0 => query.limit,
            _ => i64::MAX,
        });
        pairs <= FEW_PAIRS
    })
}

/// Whether all of the command's ranges are nearly empty. Reads so little that any thread can call it.
pub fn is_clearly_small(view: &ReadView<'_>, command: &Command) -> bool {
    let mut bytes = 0;
    all_reads(command, &mut |query| {
        bytes += STEP_BYTES;
        let scanned = view.each_live(&query.range, &mut |key, _, value| {
            bytes += STEP_BYTES.max(key.len() + value.len());
            bytes <= GLANCE_BYTES
        });
        scanned.is_ok() && query.revision <= 0 && bytes <= GLANCE_BYTES
    })
}

/// Whether the command's deletes and the pairs that it returns need more than `bytes_max`. Can take long.
pub fn exceeds(
    view: &ReadView<'_>,
    command: &Command,
    bytes_max: usize,
) -> Result<bool, RequestError> {
    let counted = &mut Allowance::counting(bytes_max, REPLY_COPIES);
    let mut operations = Vec::new();
    match command {
        Command::DeleteRange(delete) => count_delete(view, delete, counted)?,
        Command::Txn(txn) => operations = chosen_operations(view, txn)?,
        _ => {}
    }
    for operation in operations {
        if counted.can_never_fit() {
            break;
        }
        if let Operation::DeleteRange(delete) = operation {
            count_delete(view, delete, counted)?;
        } else if let Some(query) = read_of(operation) {
            view.range_within(&query, counted)?;
        }
    }
    Ok(counted.can_never_fit())
}

fn count_delete(
    view: &ReadView<'_>,
    delete: &DeleteRange,
    counted: &mut Allowance<'_>,
) -> Result<(), Error> {
    view.each_live(&delete.range, &mut |key, meta, value| {
        let bytes = deletion_memory(key, meta, value.len() as u64, view.compacted());
        let returned = if delete.prev_kv { value.len() } else { 0 };
        // `bytes` already includes its copies.
        counted.take(usize::try_from(bytes).unwrap_or_default() / REPLY_COPIES + returned);
        !counted.can_never_fit()
    })
}

/// The stored pairs that an operation deletes or returns.
fn read_of(operation: &Operation) -> Option<RangeQuery> {
    match operation {
        Operation::Range(query) => (!query.count_only).then(|| query.clone()),
        Operation::DeleteRange(delete) => Some(RangeQuery::latest(delete.range.clone())),
        Operation::Put(put) => put
            .prev_kv
            .then(|| RangeQuery::latest(KeyRange::single(put.key.clone()))),
        Operation::Txn(_) => None,
    }
}

/// Whether `test` holds for what the command reads in any branch. Stops at the first failure.
fn all_reads(command: &Command, test: &mut dyn FnMut(&RangeQuery) -> bool) -> bool {
    fn of_txn(txn: &Txn, test: &mut dyn FnMut(&RangeQuery) -> bool) -> bool {
        txn.success
            .iter()
            .chain(&txn.failure)
            .all(|operation| match operation {
                Operation::Txn(nested) => of_txn(nested, test),
                _ => read_of(operation).is_none_or(|query| test(&query)),
            })
    }
    match command {
        Command::DeleteRange(delete) => test(&RangeQuery::latest(delete.range.clone())),
        Command::Txn(txn) => of_txn(txn, test),
        _ => true,
    }
}
