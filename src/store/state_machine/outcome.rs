//! Replies to commands. They are the same on every member, and the member that received the request sends its copy to
//! the client.

use crate::mvcc::read::range::pair_bytes;
use crate::mvcc::{self, Alarm, HeldRange, RequestError};
use quorate_base::memory::Allowance;
use quorate_base::types::{KeyValue, RangeResult, Revision};
use std::fmt;
use std::sync::Arc;

pub use crate::mvcc::Refusal;

/// The reply to one command. `revision` is the store's revision right after the command, for the response header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub revision: Revision,
    pub result: Result<Outcome, Refusal>,
}

impl Reply {
    pub fn is_omitted(&self) -> bool {
        matches!(self.result, Ok(Outcome::Omitted { .. }))
    }

    /// Separates errors that are returned to the client from those that stop the member. All commands and reads go
    /// through here.
    pub(super) fn new(
        revision: Revision,
        done: Result<Outcome, RequestError>,
    ) -> Result<Self, mvcc::Error> {
        let result = match done {
            Ok(outcome) => Ok(outcome),
            Err(error) => Err(error.into_refusal()?),
        };
        Ok(Self { revision, result })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Put {
        prev_kv: Option<KeyValue>,
    },
    DeleteRange {
        deleted: i64,
        prev_kvs: Vec<KeyValue>,
    },
    Txn(TxnOutcome),
    /// The transaction was applied, but its long reads have yet to run. Only the client's own member gets this.
    UnfinishedTxn(UnfinishedTxn),
    /// The compacted revision or the start of the retained history was updated.
    Compacted,
    Published,
    LeaseGranted,
    /// If `whole` is false, the lease had too many keys for one command, and still exists with the remaining keys.
    LeaseRevoked {
        whole: bool,
    },
    LeaseCheckpointed,
    /// The alarm that was raised or cleared, or `None` if there was nothing to clear.
    Alarm(Option<Alarm>),
    DowngradeNoted,
    LevelRaised,
    Claimed,
    Filled,
    /// The change to users, roles or tokens was applied.
    AuthChanged,
    QuotaChanged,
    /// The command was applied, but its reply exceeds a limit: the leader's for forwarded commands, or this member's for
    /// its memory. The reply has at least `bytes` bytes.
    Omitted {
        bytes: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct TxnOutcome {
    pub succeeded: bool,
    pub responses: Vec<OperationOutcome>,
}

impl TxnOutcome {
    /// Visits the result of every operation, including those of nested transactions.
    fn each_result(&self, visit: &mut dyn FnMut(&OperationResult)) {
        for response in &self.responses {
            match &response.result {
                OperationResult::Txn(nested) => nested.each_result(visit),
                result => visit(result),
            }
        }
    }
}

/// One operation's result, with its own header revision. That is the old revision until the transaction's first write,
/// and the new one from then on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationOutcome {
    pub revision: Revision,
    pub result: OperationResult,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationResult {
    Range(RangeResult),
    Put {
        prev_kv: Option<KeyValue>,
    },
    DeleteRange {
        deleted: i64,
        prev_kvs: Vec<KeyValue>,
    },
    Txn(TxnOutcome),
}

/// The outcome of an applied transaction, without the results of its long reads. It pins their data on disk.
#[derive(Clone)]
pub struct UnfinishedTxn {
    pub(super) parts: Arc<(TxnOutcome, Vec<(usize, HeldRange)>)>,
    /// Whether the limit on a reply's size applies. It doesn't to transactions that can return only a few pairs.
    pub is_limited: bool,
}

impl UnfinishedTxn {
    /// Whether the transaction has changed any key.
    pub fn has_written(&self) -> bool {
        let mut has_written = false;
        self.parts.0.each_result(&mut |result| {
            has_written |= matches!(
                result,
                OperationResult::Put { .. } | OperationResult::DeleteRange { deleted: 1.., .. }
            );
        });
        has_written
    }

    /// Runs the long reads. The caller must discard the outcome if `allowance` then reports a shortfall, and can try again.
    pub fn finish(&self, allowance: &mut Allowance<'_>) -> Result<TxnOutcome, mvcc::Error> {
        let (outcome, held) = &*self.parts;
        outcome.each_result(&mut |result| {
            let pairs = match result {
                OperationResult::Range(found) => &found.kvs[..],
                OperationResult::Put { prev_kv } => prev_kv.as_slice(),
                OperationResult::DeleteRange { prev_kvs, .. } => prev_kvs,
                OperationResult::Txn(_) => &[],
            };
            allowance.take(pairs.iter().map(|it| pair_bytes(&it.key, &it.value)).sum());
        });
        let (mut outcome, mut results) = (outcome.clone(), Vec::new());
        collect_ranges(&mut outcome, &mut results);
        for (number, range) in held {
            *results[*number] = range.read(allowance)?;
        }
        Ok(outcome)
    }
}

/// Collects the results of all ranges, in the order in which they ran.
fn collect_ranges<'o>(outcome: &'o mut TxnOutcome, results: &mut Vec<&'o mut RangeResult>) {
    for response in &mut outcome.responses {
        match &mut response.result {
            OperationResult::Range(result) => results.push(result),
            OperationResult::Txn(nested) => collect_ranges(nested, results),
            OperationResult::Put { .. } | OperationResult::DeleteRange { .. } => {}
        }
    }
}

impl fmt::Debug for UnfinishedTxn {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("UnfinishedTxn").finish_non_exhaustive()
    }
}

impl PartialEq for UnfinishedTxn {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.parts, &other.parts)
    }
}

impl Eq for UnfinishedTxn {}
