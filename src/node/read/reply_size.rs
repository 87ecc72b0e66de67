//! Makes a write wait for the memory that its reply needs.
//!
//! A write can't be delayed or refused once it is in the log. So the size of its reply is estimated beforehand, from
//! the current values.

use super::api::Reads;
use super::read_cost::has_filter;
use super::turn::ReadLimits;
use crate::NodeError;
use crate::replica::Replica;
use quorate_base::memory::{Pool, Reservation};
use quorate_base::types::{KeyRange, KeyValue, RangeEnd, RangeQuery};
use quorate_store::mvcc::Store;
use quorate_store::state_machine::command::{DeleteRange, Operation, Put, Txn};
use quorate_store::state_machine::{Caller, Command, verdict};
use std::cell::Cell;
use tokio::time::timeout_at;

/// The estimate runs on the thread that received the call, so it reads only a few pairs of the first few ranges.
const SAMPLE_PAIRS: i64 = 4;
const SAMPLE_RANGES: usize = 4;

/// The expected size of the pairs that `command` returns. It is 0 without a memory limit.
pub(super) fn reply_bytes(replica: &Replica, caller: &Caller, command: &Command) -> usize {
    let Some(bytes_max) = replica.memory.budget().response_max() else {
        return 0;
    };
    let estimate = Estimate {
        store: &replica.store(),
        bytes_max,
        caller,
        sampled: Cell::default(),
    };
    match command {
        Command::Put(put) => estimate.put(put),
        Command::DeleteRange(delete) => estimate.delete(delete),
        Command::Txn(txn) => estimate.txn(txn),
        _ => 0,
    }
}

impl Reads {
    pub(super) async fn reserve_reply(
        &self,
        bytes: usize,
        limits: ReadLimits<'_>,
    ) -> Result<Reservation, NodeError> {
        let _slot = self.replica.meters.long_read()?;
        let mut reservation = self.replica.memory.reserve(Pool::Responses);
        let turn = reservation.wait_as(limits.waiter(), None, bytes * limits.copies);
        match limits.client_deadline {
            Some(deadline) => timeout_at(deadline, turn).await?,
            None => turn.await,
        }
        Ok(reservation)
    }
}

struct Estimate<'s> {
    store: &'s Store,
    caller: &'s Caller,
    /// How many ranges have been sampled, and their total size.
    sampled: Cell<(usize, usize)>,
    /// A reply of this size already waits until its memory pool is completely free, so a larger estimate makes no
    /// difference.
    bytes_max: usize,
}

impl Estimate<'_> {
    fn txn(&self, txn: &Txn) -> usize {
        self.branch(&txn.success).max(self.branch(&txn.failure))
    }

    fn branch(&self, operations: &[Operation]) -> usize {
        let mut bytes = 0;
        for operation in operations {
            bytes += match operation {
                Operation::Range(query) => self.range(query),
                Operation::Put(put) => self.put(put),
                Operation::DeleteRange(delete) => self.delete(delete),
                Operation::Txn(txn) => self.txn(txn),
            };
            if bytes >= self.bytes_max {
                return self.bytes_max;
            }
        }
        bytes
    }

    fn put(&self, put: &Put) -> usize {
        let key = || KeyRange::from_wire(put.key.clone(), bytes::Bytes::new());
        self.previous(put.prev_kv.then(key))
    }

    fn delete(&self, delete: &DeleteRange) -> usize {
        self.previous(delete.prev_kv.then(|| delete.range.clone()))
    }

    fn previous(&self, range: Option<KeyRange>) -> usize {
        range.map_or(0, |it| self.range(&RangeQuery::latest(it)))
    }

    fn range(&self, query: &RangeQuery) -> usize {
        let (ranges, total) = self.sampled.get();
        if ranges == SAMPLE_RANGES {
            return total / ranges;
        }
        let bytes = self.sample(query).unwrap_or(0);
        self.sampled.set((ranges + 1, total + bytes));
        bytes
    }

    /// Returns `None` if there are no pairs, or if finding out would be slow. The write itself reports any error.
    fn sample(&self, query: &RangeQuery) -> Option<usize> {
        let is_single = query.range.end == RangeEnd::Single;
        if query.count_only || has_filter(query) || !(is_single || self.store.is_counted()) {
            return None;
        }
        let view = self.store.view().ok()?.with_tombstone_limit();
        verdict::may_read(view.auth(), self.caller, &query.range).ok()?;
        let limit = if query.limit > 0 {
            query.limit
        } else {
            i64::MAX
        };
        let sample = RangeQuery {
            limit: limit.min(SAMPLE_PAIRS),
            revision: if is_single { query.revision } else { 0 },
            keys_only: query.keys_only,
            ..RangeQuery::latest(query.range.clone())
        };
        let sample = view.range(&sample).ok()?;
        let size = |it: &KeyValue| size_of::<KeyValue>() + it.key.len() + it.value.len();
        let average = sample
            .kvs
            .iter()
            .map(size)
            .sum::<usize>()
            .checked_div(sample.kvs.len())?;
        let pairs = usize::try_from(sample.count.min(limit)).ok()?;
        Some(average.saturating_mul(pairs).min(self.bytes_max))
    }
}
