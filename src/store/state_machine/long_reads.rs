//! Leaves a transaction's long reads for another thread.
//!
//! Every other write and linearizable read of a member waits while an entry is applied. So the apply thread only notes
//! the state that a long read must see, and the client's call reads it afterward, in turn with ordinary lists.

use super::outcome::{OperationResult, Outcome, TxnOutcome};
use crate::mvcc::read::range::pair_bytes;
use crate::mvcc::{Error, HeldRange, WriteTxn};
use quorate_base::memory::Allowance;
use quorate_base::types::{RangeEnd, RangeQuery, RangeResult};
use std::fmt;
use std::sync::Arc;

/// Collects the long reads of one transaction while it runs.
pub(super) struct LongReads {
    /// How much the transaction can still read at once. `None` if it must read everything at once.
    quick: Option<Allowance<'static>>,
    /// How many ranges the transaction has had so far.
    ranges: usize,
    /// Each long read, with its number among those ranges.
    held: Vec<(usize, HeldRange)>,
}

impl LongReads {
    pub(super) fn new(txn: &WriteTxn<'_>, reply: Option<&Allowance<'_>>) -> Self {
        // A limited reply is for another member, which can't finish it.
        let stays_here = reply.is_some_and(Allowance::is_unlimited);
        Self {
            quick: stays_here.then(|| txn.quick_reads()),
            ranges: 0,
            held: Vec::new(),
        }
    }

    /// Reads a range if that is quick. Otherwise holds it, and returns an empty result in its place.
    pub(super) fn read(
        &mut self,
        txn: &WriteTxn<'_>,
        query: &RangeQuery,
        reply: &mut Allowance<'_>,
    ) -> Result<RangeResult, Error> {
        let number = self.ranges;
        self.ranges += 1;
        let Some(quick) = self.quick.as_mut().filter(|_| txn.can_hold_range()) else {
            return txn.range(query, reply);
        };
        if query.range.end == RangeEnd::Single && !quick.has_given_up() {
            // One large value, such as the object after a failed update in Kubernetes, must not queue behind lists.
            let found = txn.range(query, reply)?;
            quick.take(
                found
                    .kvs
                    .first()
                    .map_or(0, |it| pair_bytes(&it.key, &it.value)),
            );
            return Ok(found);
        }
        let found = txn.range(query, quick)?;
        if quick.shortfall().is_none() {
            return Ok(found);
        }
        self.held.push((number, txn.hold_range(query)?));
        Ok(RangeResult::default())
    }

    pub(super) fn into_outcome(self, outcome: TxnOutcome) -> Outcome {
        match self.held.is_empty() {
            true => Outcome::Txn(outcome),
            false => Outcome::UnfinishedTxn(UnfinishedTxn(Arc::new((outcome, self.held)))),
        }
    }
}

/// The outcome of an applied transaction, without the results of its long reads. It pins their data on disk.
#[derive(Clone)]
pub struct UnfinishedTxn(Arc<(TxnOutcome, Vec<(usize, HeldRange)>)>);

impl UnfinishedTxn {
    /// Runs the long reads. The caller must discard the outcome if `allowance` then reports a shortfall, and can try again.
    pub fn finish(&self, allowance: &mut Allowance<'_>) -> Result<TxnOutcome, Error> {
        let (outcome, held) = &*self.0;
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
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for UnfinishedTxn {}
