//! Leaves a transaction's long reads for another thread.
//!
//! Every other write and linearizable read of a member waits while an entry is applied. So the apply thread only notes
//! the state that a long read must see, and the client's call reads it afterward, in turn with ordinary lists.

use super::command::Txn;
use super::outcome::{Outcome, TxnOutcome, UnfinishedTxn};
use super::returned::may_have_many_pairs;
use crate::mvcc::read::range::pair_bytes;
use crate::mvcc::{Error, HeldRange, WriteTxn};
use quorate_base::memory::Allowance;
use quorate_base::types::{RangeEnd, RangeQuery, RangeResult};
use std::sync::Arc;

/// Collects the long reads of one transaction while it runs.
pub(super) struct LongReads {
    /// How much more the transaction can read while it is applied. `None` if no read can be put off until later.
    quick: Option<Allowance<'static>>,
    /// How many ranges the transaction has had so far.
    ranges: usize,
    /// Each long read, with its number among those ranges.
    held: Vec<(usize, HeldRange)>,
}

impl LongReads {
    pub(super) fn new(txn: &WriteTxn<'_>, reply: Option<&Allowance<'_>>) -> Self {
        let stays_here = reply.is_some_and(Allowance::defers_long_reads);
        Self {
            quick: stays_here.then(|| txn.quick_reads()),
            ranges: 0,
            held: Vec::new(),
        }
    }

    /// Reads a range if that is quick. Otherwise sets the range aside to be read later, and returns an empty result as
    /// a placeholder.
    pub(super) fn read(
        &mut self,
        txn: &mut WriteTxn<'_>,
        query: &RangeQuery,
        reply: &mut Allowance<'_>,
    ) -> Result<RangeResult, Error> {
        let number = self.ranges;
        self.ranges += 1;
        let Some(quick) = self.quick.as_mut() else {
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
        let Some(held) = txn.hold_range(query)? else {
            return txn.range(query, reply);
        };
        self.held.push((number, held));
        Ok(RangeResult::default())
    }

    pub(super) fn into_outcome(self, command: &Txn, outcome: TxnOutcome) -> Outcome {
        match self.held.is_empty() {
            true => Outcome::Txn(outcome),
            false => Outcome::UnfinishedTxn(UnfinishedTxn {
                parts: Arc::new((outcome, self.held)),
                is_limited: may_have_many_pairs(command),
            }),
        }
    }
}
