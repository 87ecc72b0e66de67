//! Makes writes with long compares, deletes or lists take turns before they are proposed.
//!
//! Every write waits for the entries before it to be applied. So only a limited amount of scanning can be on its way
//! through the log. Lists are read after the write, but need memory until then, so their number is limited too.

use super::queue::LIST_COST;
use super::read_cost::is_short;
use crate::NodeError;
use quorate_base::fair_lock::FairLock;
use quorate_base::memory::Waiter;
use quorate_base::types::RangeEnd;
use quorate_store::mvcc::Store;
use quorate_store::state_machine::command::{Command, Operation, Txn};
use quorate_store::state_machine::{admission, footprint};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// The places in a [`Lane`].
const PLACES: u32 = 256;
/// A write takes one place for each this many keys that it compares or deletes. So a full lane holds about 32,000 keys,
/// or one longer write.
const KEYS_PER_PLACE: u64 = 128;
/// A transaction with long lists takes this many places, and one more for each KiB that it puts. Its lists keep a copy of
/// the changes before them in the batch.
const PLACES_OF_LISTS: u64 = 8;
/// The apply thread reads about this many short lists of one transaction itself.
const SHORT_LISTS_MAX: usize = 16;

/// The places that a command needs in each lane. Nearly all commands need none.
#[derive(Clone, Copy, Default)]
pub(super) struct Places {
    pub(super) scans: u32,
    pub(super) lists: u32,
}

impl Places {
    /// Reads so little that any thread can call it, and nothing if the command names only single keys.
    pub(super) fn of(store: &Store, command: &Command) -> Self {
        let places = |wanted: u64| u32::try_from(wanted).unwrap_or(PLACES).min(PLACES);
        Self {
            scans: places(footprint::scanned_keys(store, command).div_ceil(KEYS_PER_PLACE)),
            lists: match command {
                Command::Txn(txn) if may_have_long_lists(store, txn) => {
                    places(PLACES_OF_LISTS + (admission::of_txn(txn) >> 10))
                }
                _ => 0,
            },
        }
    }
}

fn may_have_long_lists(store: &Store, txn: &Txn) -> bool {
    let mut lists = Vec::new();
    txn.each_nested(&mut |txn| {
        for operation in txn.success.iter().chain(&txn.failure) {
            if let Operation::Range(query) = operation
                && query.range.end != RangeEnd::Single
            {
                lists.push(query);
            }
        }
    });
    if lists.len() <= SHORT_LISTS_MAX && lists.iter().all(|it| is_short(it, || store.is_counted()))
    {
        return false;
    }
    lists.iter().any(|it| it.revision > 0)
        || !footprint::are_nearly_empty(store, lists.iter().map(|it| &it.range))
}

/// Limits how much of one kind of work is on its way through the log. Clients get equal shares.
pub(super) struct Lane {
    line: FairLock,
    places: Arc<Semaphore>,
}

impl Default for Lane {
    fn default() -> Self {
        Self {
            line: FairLock::default(),
            places: Arc::new(Semaphore::new(PLACES as usize)),
        }
    }
}

impl Lane {
    /// Waits for `places`, and then for `ready`, until the client's deadline. Keep the permit until the write is applied.
    pub(super) async fn enter(
        &self,
        places: u32,
        ready: impl Future<Output = ()>,
        waiter: Waiter,
        client_deadline: Option<Instant>,
    ) -> Result<OwnedSemaphorePermit, NodeError> {
        let turn = async {
            let [user, address, remote] = waiter.flow;
            let cost = LIST_COST * places as usize / PLACES as usize;
            let _front = (self.line)
                .lock([user, address, remote, waiter.connection], cost)
                .await;
            let permit = self.places.clone().acquire_many_owned(places).await;
            ready.await;
            permit.map_err(|_| NodeError::Stopped)
        };
        match client_deadline {
            Some(deadline) => timeout_at(deadline, turn).await?,
            None => turn.await,
        }
    }
}
