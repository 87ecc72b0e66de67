//! Measures the memory, disk space and scanning that a command would need, before it is proposed.
//!
//! Once a command is in the log, it is too late to reject it for lack of memory or disk space. Its changes are written
//! in steps, so only its reply must fit in memory.

use super::command::{Command, CompareTarget, DeleteRange, Operation, Txn};
pub use super::returned::may_be_large;
use super::returned::{all_reads, read_of};
use super::txn::chosen_operations;
use crate::mvcc::{Error, ReadView, RequestError, Store};
use bytes::Bytes;
use quorate_base::memory::Allowance;
use quorate_base::types::{KeyRange, KeyValue, RangeEnd, RangeQuery};
use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

/// [`is_clearly_small`] gives up after about this many bytes. Each pair and each range counts as at least 1 KiB.
const GLANCE_BYTES: usize = 64 << 10;
const STEP_BYTES: usize = 1 << 10;
/// A returned pair is in memory twice: in the reply, and in the encoded reply.
const REPLY_COPIES: usize = 2;
/// Counting more ranges than this would take too long on the thread that received the call.
const COUNTED_RANGES_MAX: usize = 4;

/// Whether all of the command's ranges are nearly empty. Reads so little that any thread can call it.
pub fn is_clearly_small(view: &ReadView<'_>, command: &Command) -> bool {
    let mut bytes = 0;
    // Count the puts too, because each range in a transaction can return the values that the transaction has put.
    let written = match command {
        Command::Txn(txn) => put_bytes(txn),
        _ => 0,
    };
    written <= GLANCE_BYTES
        && all_reads(command, &mut |query| {
            query.revision <= 0 && glance(view, &query.range, &mut bytes)
        })
}

/// Whether these ranges together are nearly empty. Reads so little that any thread can call it.
pub fn are_nearly_empty<'r>(store: &Store, mut ranges: impl Iterator<Item = &'r KeyRange>) -> bool {
    store.view().is_ok_and(|view| {
        let (view, mut bytes) = (view.with_tombstone_limit(), 0);
        ranges.all(|it| glance(&view, it, &mut bytes))
    })
}

/// Adds the size of a range to `bytes`. Stops and returns `false` once the total isn't small.
fn glance(view: &ReadView<'_>, range: &KeyRange, bytes: &mut usize) -> bool {
    *bytes += STEP_BYTES;
    let scanned = view.each_live(range, &mut |found, value_bytes| {
        *bytes += STEP_BYTES.max(found.key.len() + value_bytes);
        *bytes <= GLANCE_BYTES
    });
    scanned.is_ok() && *bytes <= GLANCE_BYTES
}

/// At most how many keys the command's compares and deletes scan. It is 0 if that is only a few, and `u64::MAX` if they
/// compare the values of many keys. Reads so little that any thread can call it.
pub fn scanned_keys(store: &Store, command: &Command) -> u64 {
    let (mut ranges, mut reads_values) = (Vec::new(), false);
    let is_span = |range: &&KeyRange| range.end != RangeEnd::Single;
    match command {
        Command::DeleteRange(delete) => ranges.extend(Some(&delete.range).filter(is_span)),
        Command::Txn(txn) => txn.each_nested(&mut |txn| {
            for compare in txn.compare.iter().filter(|it| is_span(&&it.range)) {
                ranges.push(&compare.range);
                reads_values |= matches!(compare.target, CompareTarget::Value(_));
            }
            for operation in txn.success.iter().chain(&txn.failure) {
                if let Operation::DeleteRange(delete) = operation {
                    ranges.extend(Some(&delete.range).filter(is_span));
                }
            }
        }),
        _ => {}
    }
    ranges.dedup();
    if ranges.is_empty() || are_nearly_empty(store, ranges.iter().copied()) {
        return 0;
    }
    let counted = match ranges.len() {
        _ if reads_values => return u64::MAX,
        ..=COUNTED_RANGES_MAX => ranges.iter().map(|it| keys_in(store, it)).sum(),
        _ => None,
    };
    counted.unwrap_or(u64::MAX).min(store.keys()).max(1)
}

/// The size of the pairs that the command holds in memory, or `None` if they and their copies need more than `bytes_max`.
/// Can take long.
///
/// Only the branches that would run now must fit. But another write can change the choice, so the size also includes the
/// previous pairs that the other branches return. Their lists don't count, because those are read after the write, and
/// can wait for memory then.
pub fn held_bytes(
    view: &ReadView<'_>,
    command: &Command,
    bytes_max: usize,
) -> Result<Option<usize>, RequestError> {
    let counted = &mut Allowance::counting(bytes_max, REPLY_COPIES);
    let mut operations = Vec::new();
    match command {
        Command::DeleteRange(delete) => count_delete(view, delete, counted)?,
        Command::Txn(txn) => operations = chosen_operations(view, txn)?,
        _ => {}
    }
    let mut written = BTreeMap::new();
    for operation in operations.iter().copied() {
        if counted.can_never_fit() {
            break;
        }
        match operation {
            Operation::DeleteRange(delete) => {
                count_delete(view, delete, counted)?;
                continue;
            }
            Operation::Put(put) => {
                written.insert(&put.key, put.value.len());
            }
            Operation::Range(query) => count_written(&written, query, counted),
            Operation::Txn(_) => {}
        }
        if let Some(query) = read_of(operation) {
            view.range_within(&query, counted)?;
        }
    }
    if counted.can_never_fit() {
        return Ok(None);
    }
    if let Command::Txn(txn) = command {
        let chosen = BTreeSet::from_iter(operations.into_iter().map(ptr::from_ref));
        count_others(view, txn, &chosen, counted)?;
    }
    Ok(Some(counted.needed().min(bytes_max) / REPLY_COPIES))
}

/// Counts the previous pairs of the operations that can run, but aren't among the `chosen` ones.
fn count_others(
    view: &ReadView<'_>,
    txn: &Txn,
    chosen: &BTreeSet<*const Operation>,
    counted: &mut Allowance<'_>,
) -> Result<(), RequestError> {
    for operation in txn.possible_branches().flatten() {
        match operation {
            _ if counted.can_never_fit() => break,
            Operation::Txn(nested) => count_others(view, nested, chosen, counted)?,
            _ if chosen.contains(&ptr::from_ref(operation)) => {}
            Operation::DeleteRange(delete) => count_delete(view, delete, counted)?,
            Operation::Put(_) if let Some(query) = read_of(operation) => {
                view.range_within(&query, counted)?;
            }
            Operation::Put(_) | Operation::Range(_) => {}
        }
    }
    Ok(())
}

/// Roughly how many keys the command can delete, or `None` if that is only a few. If the store's pairs are large, each
/// KiB counts as one key. Reads so little that any thread can call it.
pub fn many_deleted_keys(store: &Store, command: &Command) -> Option<u64> {
    const MANY: u64 = 20_000;
    const COUNTED_KEYS_OF_LEASE: u64 = 500;
    let weight = (store.inline_bytes() / store.keys().max(1) / 1024).max(1);
    if store.keys() * weight < MANY {
        return None;
    }
    let counted = match command {
        Command::LeaseRevoke { id, .. } => {
            let mut keys = 0;
            let view = store.view().ok()?.with_tombstone_limit();
            let is_few = view.each_key_of_lease(*id, &mut |_| {
                keys += 1;
                keys * weight < COUNTED_KEYS_OF_LEASE
            });
            matches!(is_few, Ok(true)).then_some(keys)
        }
        Command::DeleteRange(delete) => keys_in(store, &delete.range),
        Command::Txn(txn) => keys_deleted_by(store, txn, &mut 0),
        _ => return None,
    };
    Some(counted.unwrap_or(store.keys()) * weight).filter(|keys| *keys >= MANY)
}

/// `None` if counting would be slow.
fn keys_in(store: &Store, range: &KeyRange) -> Option<u64> {
    if range.end == RangeEnd::Single {
        return Some(1);
    }
    let query = RangeQuery {
        count_only: true,
        ..RangeQuery::latest(range.clone())
    };
    let view = store.view().ok().filter(|_| store.is_counted())?;
    Some(
        view.with_tombstone_limit()
            .range(&query)
            .ok()?
            .count
            .unsigned_abs(),
    )
}

fn keys_deleted_by(store: &Store, txn: &Txn, ranges: &mut usize) -> Option<u64> {
    let keys = |operation: &Operation| match operation {
        Operation::Txn(nested) => keys_deleted_by(store, nested, ranges),
        Operation::DeleteRange(delete) => {
            *ranges += usize::from(delete.range.end != RangeEnd::Single);
            (*ranges <= COUNTED_RANGES_MAX).then(|| keys_in(store, &delete.range))?
        }
        Operation::Put(_) | Operation::Range(_) => Some(0),
    };
    txn.success.iter().chain(&txn.failure).map(keys).sum()
}

/// Whether any branch of the command deletes keys. Reads nothing.
pub fn may_delete(command: &Command) -> bool {
    fn of_txn(txn: &Txn) -> bool {
        txn.success
            .iter()
            .chain(&txn.failure)
            .any(|operation| match operation {
                Operation::Txn(nested) => of_txn(nested),
                _ => matches!(operation, Operation::DeleteRange(_)),
            })
    }
    match command {
        Command::Txn(txn) => of_txn(txn),
        _ => matches!(command, Command::DeleteRange(_)),
    }
}

/// The disk space that the command's deletes need. Deleting a small value that was written at or before the compacted
/// revision copies it into `history`. A transaction needs the space of its larger branch, because another write can change
/// which one runs. Stops counting above `bytes_max`. Can take long.
pub fn copied_bytes(
    store: &Store,
    view: &ReadView<'_>,
    command: &Command,
    bytes_max: u64,
) -> Result<u64, RequestError> {
    let unflushed = store.headroom()?.flushes;
    let of_delete = |delete: &DeleteRange| {
        // The copies are compressed, so they take no more space than the originals.
        let originals = store.file_bytes_of(&delete.range)? + unflushed;
        let mut bytes = 0;
        view.each_live(&delete.range, &mut |found, value_bytes| {
            if found.meta.modified <= view.compacted() && !found.is_large() {
                bytes += value_bytes as u64;
            }
            bytes <= originals.min(bytes_max)
        })?;
        Ok(bytes.min(originals))
    };
    Ok(match command {
        Command::DeleteRange(delete) => of_delete(delete)?,
        Command::Txn(txn) => larger_branch(txn, bytes_max, &of_delete)?,
        _ => 0,
    })
}

/// The total size of the deletes in the branch where that is largest. Stops counting above `bytes_max`.
fn larger_branch(
    txn: &Txn,
    bytes_max: u64,
    of_delete: &dyn Fn(&DeleteRange) -> Result<u64, Error>,
) -> Result<u64, Error> {
    let mut largest = 0;
    for branch in txn.possible_branches() {
        let mut total = 0;
        for operation in branch {
            total += match operation {
                Operation::DeleteRange(delete) => of_delete(delete)?,
                Operation::Txn(nested) => larger_branch(nested, bytes_max, of_delete)?,
                Operation::Put(_) | Operation::Range(_) => 0,
            };
            if total > bytes_max {
                return Ok(total);
            }
        }
        largest = total.max(largest);
    }
    Ok(largest)
}

fn put_bytes(txn: &Txn) -> usize {
    let operations = txn.success.iter().chain(&txn.failure);
    let sizes = operations.map(|operation| match operation {
        Operation::Put(put) => size_of::<KeyValue>() + put.key.len() + put.value.len(),
        Operation::Txn(nested) => put_bytes(nested),
        Operation::Range(_) | Operation::DeleteRange(_) => 0,
    });
    sizes.sum()
}

/// Counts the pairs that `query` can return from earlier puts of its transaction. `written` has their values' sizes.
fn count_written(
    written: &BTreeMap<&Bytes, usize>,
    query: &RangeQuery,
    counted: &mut Allowance<'_>,
) {
    if query.count_only {
        return;
    }
    let limit = usize::try_from(query.limit).ok().filter(|limit| *limit > 0);
    let later = written.range::<&Bytes, _>(&query.range.start..);
    for (key, value_bytes) in later
        .take_while(|(key, _)| query.range.contains(key))
        .take(limit.unwrap_or(usize::MAX))
    {
        let value_bytes = if query.keys_only { 0 } else { *value_bytes };
        counted.take(size_of::<KeyValue>() + key.len() + value_bytes);
    }
}

fn count_delete(
    view: &ReadView<'_>,
    delete: &DeleteRange,
    counted: &mut Allowance<'_>,
) -> Result<(), Error> {
    if !delete.prev_kv {
        return Ok(());
    }
    view.each_live(&delete.range, &mut |found, value_bytes| {
        counted.take(size_of::<KeyValue>() / 2 * 3 + found.key.len() + value_bytes);
        !counted.can_never_fit()
    })
}
