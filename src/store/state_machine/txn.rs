//! Transactions (etcd `server/etcdserver/txn/txn.go`).
//!
//! 1. All compares, including those of nested transactions, see the state from before the transaction. The path through
//!    the branches is therefore fixed before anything is written.
//! 2. A dry run checks the path against that same state. The whole transaction is rejected if a range asks for an
//!    unreadable revision, a put needs a lease or key that doesn't exist, or the puts exceed a quota.
//! 3. The operations run in order and see each other's changes. All changes share one revision.
//!
//! If an operation fails after the dry run has passed, the whole transaction is rolled back and rejected.

use super::command::{Operation, Put, Txn};
use super::compares::{Compares, Readable};
use super::emptied::Emptied;
use super::long_reads::LongReads;
use super::outcome::{OperationOutcome, OperationResult, Outcome, Refusal, Reply, TxnOutcome};
use crate::mvcc::prefix_quota::quota::{Purpose, version_bytes};
use crate::mvcc::read::range::{check_revision_in_txn, pair_bytes};
use crate::mvcc::{Error, Quotas, ReadView, RequestError, WriteTxn};
use bytes::Bytes;
use quorate_base::memory::Allowance;
use quorate_base::types::{KeyValue, RangeEnd, RangeQuery, RangeResult};

/// The branch that the compares chose, and the branches chosen for the transactions nested in it.
struct Path<'t> {
    succeeded: bool,
    operations: &'t [Operation],
    /// One per nested transaction among `operations`, in order.
    nested: Vec<Path<'t>>,
}

fn choose<'t>(state: &dyn Readable, txn: &'t Txn) -> Result<Path<'t>, Error> {
    choose_by(&mut Compares::new(state, txn), txn)
}

fn choose_by<'t>(compares: &mut Compares<'_>, txn: &'t Txn) -> Result<Path<'t>, Error> {
    let mut succeeded = true;
    for compare in &txn.compare {
        if !compares.holds(compare)? {
            succeeded = false;
            break;
        }
    }
    let operations = if succeeded {
        &txn.success
    } else {
        &txn.failure
    };
    let mut nested = Vec::new();
    for operation in operations {
        if let Operation::Txn(txn) = operation {
            nested.push(choose_by(compares, txn)?);
        }
    }
    Ok(Path {
        succeeded,
        operations,
        nested,
    })
}

/// The operations that would run on this view, including those of nested transactions, in no particular order.
pub(super) fn chosen_operations<'t>(
    view: &ReadView<'_>,
    txn: &'t Txn,
) -> Result<Vec<&'t Operation>, Error> {
    Ok(choose(&view.source(), txn)?.all_operations())
}

impl<'t> Path<'t> {
    fn all_operations(&self) -> Vec<&'t Operation> {
        let (mut paths, mut operations) = (vec![self], Vec::new());
        while let Some(path) = paths.pop() {
            operations.extend(path.operations);
            paths.extend(&path.nested);
        }
        operations
    }
}

pub(super) fn puts_among<'t>(operations: &[&'t Operation]) -> Vec<&'t Put> {
    let puts = operations.iter().filter_map(|it| match it {
        Operation::Put(put) => Some(put),
        Operation::Range(_) | Operation::DeleteRange(_) | Operation::Txn(_) => None,
    });
    puts.collect()
}

/// Executes a transaction atomically: a rejected one changes nothing. Its ranges are read only as far as
/// `reply` allows.
pub(super) fn apply(
    txn: &mut WriteTxn<'_>,
    command: &Txn,
    reply: Option<&mut Allowance<'_>>,
) -> Result<Outcome, RequestError> {
    let path = choose(txn, command)?;
    check(txn, &path)?;
    let purpose = command.purpose(txn.level());
    let puts = match txn.quotas().is_empty() {
        true => Vec::new(),
        false => puts_among(&path.all_operations()),
    };
    check_quotas(txn, purpose, &puts)?;
    txn.set_savepoint();
    let mut long_reads = LongReads::new(txn, reply.as_deref());
    let result = run(txn, &path, reply, &mut long_reads, &mut Emptied::default());
    if let Err(RequestError::Refused(_)) = result {
        txn.roll_back()?;
    }
    let outcome = long_reads.into_outcome(command, result?);
    for put in puts.iter().filter(|_| purpose == Purpose::Undo) {
        txn.reserve_for_undo(&put.key, put.value.len() as u64);
    }
    Ok(outcome)
}

/// The dry run, which checks every operation on the path before anything is written, and returns the first failure. If
/// several operations would fail, other releases may report a different one. That is safe, because a rejection leaves
/// the state unchanged.
fn check(txn: &WriteTxn<'_>, path: &Path<'_>) -> Result<(), RequestError> {
    let mut nested = path.nested.iter();
    for operation in path.operations {
        match operation {
            Operation::Range(query) => txn.check_revision_in_txn(query.revision)?,
            Operation::Put(put) => {
                if put.lease != 0 && !put.ignore_lease && txn.lease(put.lease)?.is_none() {
                    return Err(Refusal::LeaseNotFound.into());
                }
                if (put.ignore_value || put.ignore_lease) && txn.get(&put.key)?.is_none() {
                    return Err(Refusal::KeyNotFound.into());
                }
            }
            Operation::DeleteRange(_) => {}
            Operation::Txn(_) => nested.next().map_or(Ok(()), |path| check(txn, path))?,
        }
    }
    Ok(())
}

fn run(
    txn: &mut WriteTxn<'_>,
    path: &Path<'_>,
    mut reply: Option<&mut Allowance<'_>>,
    long_reads: &mut LongReads,
    emptied: &mut Emptied,
) -> Result<TxnOutcome, RequestError> {
    let mut responses = Vec::with_capacity(path.operations.len());
    let mut nested = path.nested.iter();
    for operation in path.operations {
        let reply = reply.as_deref_mut().filter(|it| !it.has_given_up());
        let result = match operation {
            Operation::Range(query) => OperationResult::Range(match reply {
                Some(allowance) => long_reads.read(txn, query, allowance)?,
                // The read can be skipped, because it changes nothing, and can't fail once the dry run has passed.
                None => RangeResult::default(),
            }),
            Operation::Put(put) => {
                emptied.note_put(&put.key);
                let prev_kv = put_key(txn, put.clone(), reply)?;
                OperationResult::Put { prev_kv }
            }
            Operation::DeleteRange(delete) => {
                let (deleted, prev_kvs) = match delete.range.end {
                    RangeEnd::Single => txn.delete_range(&delete.range, delete.prev_kv, reply)?,
                    _ => txn.delete_parts(&emptied.add(&delete.range), delete.prev_kv, reply)?,
                };
                OperationResult::DeleteRange { deleted, prev_kvs }
            }
            Operation::Txn(_) => match nested.next() {
                Some(path) => {
                    let result = OperationResult::Txn(run(txn, path, reply, long_reads, emptied)?);
                    // A nested transaction's own header is empty, as in etcd.
                    responses.push(OperationOutcome {
                        revision: 0,
                        result,
                    });
                    continue;
                }
                None => continue,
            },
        };
        responses.push(OperationOutcome {
            revision: txn.revision(),
            result,
        });
    }
    Ok(TxnOutcome {
        succeeded: path.succeeded,
        responses,
    })
}

/// Executes a read-only transaction against one view. It must contain only ranges. Any other operation is a bug in the
/// caller, and is ignored.
pub fn read_only_txn(
    view: &ReadView<'_>,
    txn: &Txn,
    allowance: &mut Allowance<'_>,
) -> Result<Reply, Error> {
    Reply::new(
        view.revision(),
        run_read_only(view, txn, allowance).map(Outcome::Txn),
    )
}

fn run_read_only(
    view: &ReadView<'_>,
    txn: &Txn,
    allowance: &mut Allowance<'_>,
) -> Result<TxnOutcome, RequestError> {
    let path = choose(&view.source(), txn)?;
    let ranges = || path.operations.iter().filter_map(as_range);
    ranges().try_for_each(|query| check_revision_in_txn(view.head(), query.revision))?;
    let mut responses = Vec::new();
    for query in ranges() {
        responses.push(OperationOutcome {
            revision: view.revision(),
            result: OperationResult::Range(view.range_within(query, allowance)?),
        });
    }
    Ok(TxnOutcome {
        succeeded: path.succeeded,
        responses,
    })
}

fn as_range(operation: &Operation) -> Option<&RangeQuery> {
    match operation {
        Operation::Range(query) => Some(query),
        Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) => None,
    }
}

/// Checks the puts of one command against the quotas. `value_bytes` returns the size of a key's current value, which a
/// put with `ignore_value` keeps.
pub(super) fn admit_puts(
    quotas: &Quotas,
    purpose: Purpose,
    puts: &[&Put],
    value_bytes: impl Fn(&Bytes) -> Result<usize, Error>,
) -> Result<(), RequestError> {
    let mut failure = None;
    let versions = puts.iter().map(|put| {
        let bytes = match put.ignore_value && quotas.covers(&put.key) {
            true => value_bytes(&put.key).map_err(|error| failure = Some(error)),
            false => Ok(put.value.len()),
        };
        (
            &put.key[..],
            version_bytes(&put.key, bytes.unwrap_or(0) as u64),
        )
    });
    let admitted = quotas.admit(purpose, versions);
    match failure {
        Some(error) => Err(error.into()),
        None => Ok(admitted?),
    }
}

/// [`admit_puts`] for a command that is being applied.
pub(super) fn check_quotas(
    txn: &WriteTxn<'_>,
    purpose: Purpose,
    puts: &[&Put],
) -> Result<(), RequestError> {
    if txn.quotas().is_empty() {
        return Ok(());
    }
    admit_puts(txn.quotas(), purpose, puts, |key| {
        Ok(txn.get(key)?.map_or(0, |it| it.value.len()))
    })
}

/// Executes a put. A rejected put changes nothing.
pub(super) fn put_key(
    txn: &mut WriteTxn<'_>,
    mut put: Put,
    reply: Option<&mut Allowance<'_>>,
) -> Result<Option<KeyValue>, RequestError> {
    if put.lease != 0 && !put.ignore_lease && txn.lease(put.lease)?.is_none() {
        return Err(Refusal::LeaseNotFound.into());
    }
    if put.ignore_value || put.ignore_lease {
        let previous = txn.get(&put.key)?.ok_or(Refusal::KeyNotFound)?;
        if put.ignore_value {
            txn.count_loaded(&previous.value);
            put.value = previous.value;
        }
        if put.ignore_lease {
            put.lease = previous.lease;
        }
    }
    let reply = reply.filter(|it| put.prev_kv && !it.has_given_up());
    let previous = txn.put(put.key, put.value, put.lease, reply.is_some())?;
    Ok(previous.filter(|pair| reply.is_some_and(|it| it.take(pair_bytes(&pair.key, &pair.value)))))
}
