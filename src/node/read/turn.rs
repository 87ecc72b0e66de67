//! Makes a large read wait for the memory that its response needs.
//!
//! A read's size isn't known beforehand. So it first runs with whatever is free. If that is too little, it waits for the
//! size that it has measured, and runs again on a new view. A list is measured only once it is next in line. Otherwise a
//! hundred of them would keep the readers' thread from everything else.

use super::api::Reads;
use super::queue::{LIST_COST, Wait};
use crate::NodeError;
use quorate_base::fair_queue::flow;
use quorate_base::memory::{Allowance, Budget, Pool, Reservation};
use quorate_store::mvcc::{RequestError, Store};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};

/// Without a memory limit, waiting only flattens peaks, and must not make a read fail. So a read goes ahead after this
/// long, or after a quarter of its client's timeout.
const UNLIMITED_WAIT_MAX: Duration = Duration::from_secs(10);
/// An election may have used up most of the request's timeout. The rest is too short to tell a busy queue from a stuck one.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// A connection's calls wait here, so that only one of each kind is in the member's queue. Otherwise everybody would wait
/// for hundreds of calls of one stalled client.
#[derive(Debug, Default)]
pub struct ClientQueues {
    responses: Mutex<()>,
    lists: Mutex<()>,
}

/// How long a read may take, and what its response costs.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits<'c> {
    /// Waiting for memory or for other reads doesn't count against this, because twenty lists in a row can take longer.
    pub deadline: Instant,
    pub client_deadline: Option<Instant>,
    /// How many copies of the result will exist before it is sent.
    pub copies: usize,
    pub queues: Option<&'c ClientQueues>,
    /// The user and the connection whose share the read counts toward. Either can be empty.
    pub user: &'c str,
    pub remote: &'c str,
}

impl<'c> ReadLimits<'c> {
    /// Waits until this is its connection's first call that needs memory from `pool`.
    pub(super) async fn first_of_client(self, pool: Pool) -> Option<MutexGuard<'c, ()>> {
        let queue = match pool {
            Pool::Lists => &self.queues?.lists,
            _ => &self.queues?.responses,
        };
        Some(queue.lock().await)
    }

    /// When the wait for memory ends.
    fn patience(self, budget: Budget) -> Option<Instant> {
        if budget.limit.is_some() {
            return self.client_deadline;
        }
        let now = Instant::now();
        let share = self
            .client_deadline
            .map_or(Duration::MAX, |deadline| (deadline - now) / 4);
        Some(now + share.min(UNLIMITED_WAIT_MAX))
    }

    pub(super) fn wait(self) -> Wait {
        Wait {
            flow: flow(self.user, self.remote),
            cost: LIST_COST,
            deadline: self.client_deadline,
            stall_timeout: STALL_TIMEOUT_MIN.max(self.deadline - Instant::now()),
        }
    }

    pub fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            client_deadline: Some(deadline),
            copies: 1,
            queues: None,
            user: "",
            remote: "",
        }
    }
}

enum Attempt<T> {
    Done(T, Reservation),
    Needs(usize),
    UnmeasuredList,
    NeverFits,
}

impl Reads {
    /// Runs `read` on the readers' thread until its result fits.
    pub(super) async fn in_turn<T: Send + 'static>(
        &self,
        limits: ReadLimits<'_>,
        cost: usize,
        read: impl Fn(&Store, &mut Allowance<'_>) -> Result<T, RequestError> + Send + Sync + 'static,
    ) -> Result<(T, Reservation), NodeError> {
        let (memory, read) = (&self.replica.memory, Arc::new(read));
        let mut reservation = memory.reserve(Pool::Responses);
        let (mut is_exempt, mut place) = (false, None);
        let patience = limits.patience(memory.budget());
        let wait = Wait {
            cost,
            ..limits.wait()
        };
        loop {
            let is_next = place.is_some();
            let (store, read) = (self.replica.store(), read.clone());
            let attempt = move || {
                let mut allowance = match is_exempt {
                    true => Allowance::default(),
                    false => {
                        Allowance::new(&mut reservation, limits.copies).measuring_lists(is_next)
                    }
                };
                let result = read(&store, &mut allowance)?;
                Ok(match allowance.shortfall() {
                    None => Attempt::Done(result, reservation),
                    Some(_) if allowance.can_never_fit() => Attempt::NeverFits,
                    Some(_) if allowance.has_given_up() => Attempt::UnmeasuredList,
                    Some(bytes) => Attempt::Needs(bytes),
                })
            };
            let bytes = match self.on_readers(attempt, wait).await? {
                Attempt::Done(result, reservation) => return Ok((result, reservation)),
                Attempt::NeverFits => return Err(too_large(memory.budget())),
                Attempt::Needs(bytes) => Some(bytes),
                Attempt::UnmeasuredList => None,
            };
            let _slot = self.replica.meters.long_read()?;
            reservation = memory.reserve(Pool::Responses);
            let turn = async {
                match bytes {
                    Some(bytes) if is_next => reservation.wait_for(bytes).await,
                    Some(bytes) => {
                        let _first = limits.first_of_client(Pool::Responses).await;
                        let _next = self.next_response.lock(wait.flow, bytes).await;
                        reservation.wait_for(bytes).await;
                    }
                    None => {
                        let _waiting = memory.count_waiter(Pool::Lists);
                        let _first = limits.first_of_client(Pool::Lists).await;
                        place = Some(self.next_list.lock(wait.flow, LIST_COST).await);
                    }
                }
            };
            match (patience, memory.budget().limit) {
                (None, _) => turn.await,
                (Some(until), Some(_)) => timeout_at(until, turn).await?,
                (Some(until), None) => is_exempt = timeout_at(until, turn).await.is_err(),
            }
        }
    }
}

fn too_large(budget: Budget) -> NodeError {
    NodeError::ResponseTooLarge {
        allowed_mib: budget.pool(Pool::Lists).unwrap_or(0) >> 20,
        limit_mib: budget.limit.unwrap_or(0) >> 20,
    }
}
