//! Ranges and read-only transactions. Each result comes with the reservation that covers it until it is sent.

use super::api::{Reads, read_error};
use super::queue::LIST_COST;
use super::read_cost::{estimate, is_short};
use super::turn::ReadLimits;
use crate::NodeError;
use crate::replica::Replica;
use quorate_base::memory::{Allowance, Pool, Reservation};
use quorate_base::types::{RangeQuery, RangeResult, Revision};
use quorate_store::mvcc::{RequestError, Store};
use quorate_store::state_machine::command::Txn;
use quorate_store::state_machine::{Caller, Reply, read_only_txn, verdict};

/// The view's revision and the range, with the memory that it takes.
type Found = ((Revision, RangeResult), Reservation);

impl Reads {
    /// Reads a range, after a barrier unless it is `serializable`. The result, the returned revision and the
    /// permissions that are checked all come from the same view.
    pub async fn range(
        &self,
        caller: &Caller,
        query: RangeQuery,
        serializable: bool,
        limits: ReadLimits<'_>,
    ) -> Result<Found, NodeError> {
        self.current_enough(serializable, limits.deadline).await?;
        if is_short(&query, || self.replica.store().is_counted()) {
            let (replica, copies) = (&self.replica, limits.copies);
            let mut read = self.read_here(|| read_short(replica, caller, &query, copies));
            if read.is_none() {
                let (replica, caller, query) = (replica.clone(), caller.clone(), query.clone());
                let again = move || read_short(&replica, &caller, &query, copies);
                read = Some(Box::pin(self.read_aside(limits.deadline, again)).await?);
            }
            if let Some(outcome) = read.flatten() {
                return outcome.map_err(read_error);
            }
        }
        let caller = caller.clone();
        let cost = estimate(&query);
        // Boxed, so that it doesn't enlarge the future of every get.
        Box::pin(self.in_turn(limits, cost, move |store, allowance| {
            read_range(store, &caller, &query, allowance, false)
        }))
        .await
    }

    /// Answers a transaction that holds only ranges (no nested transaction) from one view.
    pub async fn read_only_txn(
        &self,
        caller: &Caller,
        txn: Txn,
        serializable: bool,
        limits: ReadLimits<'_>,
    ) -> Result<(Reply, Reservation), NodeError> {
        self.current_enough(serializable, limits.deadline).await?;
        let caller = caller.clone();
        Box::pin(self.in_turn(limits, LIST_COST, move |store, allowance| {
            let view = store.view()?;
            verdict::judge_txn(view.auth(), &view, &caller, &txn)?;
            Ok(read_only_txn(&view, &txn, allowance)?)
        }))
        .await
    }
}

/// Returns `None` if the read has to wait for its turn after all.
fn read_short(
    replica: &Replica,
    caller: &Caller,
    query: &RangeQuery,
    copies: usize,
) -> Option<Result<Found, RequestError>> {
    let mut reservation = replica.memory.reserve(Pool::Responses);
    let allowance = &mut Allowance::new(&mut reservation, copies);
    match read_range(&replica.store(), caller, query, allowance, true) {
        // Even a short range is slow if it has to skip many deleted keys.
        Err(RequestError::Failed(error)) if error.would_block() => None,
        Ok(_) if allowance.shortfall().is_some() => None,
        outcome => Some(outcome.map(|found| (found, reservation))),
    }
}

/// Reads a range. Also returns the revision of the view that it was read from.
fn read_range(
    store: &Store,
    caller: &Caller,
    query: &RangeQuery,
    allowance: &mut Allowance<'_>,
    must_be_quick: bool,
) -> Result<(Revision, RangeResult), RequestError> {
    let view = store.view()?;
    let view = match must_be_quick {
        true => view.with_tombstone_limit(),
        false => view,
    };
    verdict::may_read(view.auth(), caller, &query.range)?;
    let found = view.range_within(query, allowance);
    // Count rejected reads too, but not the attempts that will be repeated.
    if !matches!(found, Err(RequestError::Failed(_))) && allowance.shortfall().is_none() {
        store.meters().ranges.increment();
    }
    Ok((view.revision(), found?))
}
