//! Makes a large read wait for the memory that its response needs.
//!
//! A read's size isn't known beforehand. So it first runs with whatever is free. If that is too little, it waits for
//! the size that it has measured, and runs again on a new view. A list is measured only once it is next in line for
//! memory. Otherwise measuring a hundred lists would block all other reads on the readers' thread.

use super::api::Reads;
use super::queue::{LIST_COST, Wait};
use crate::NodeError;
use quorate_base::fair_queue::flow;
use quorate_base::memory::{Allowance, Budget, Pool, Reservation, Waiter};
use quorate_store::mvcc::{RequestError, Store};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Without a memory limit, a read waits for memory only to reduce peak usage, so the wait must not make it fail. It
/// goes ahead after this long, or after a quarter of its client's timeout.
const UNLIMITED_WAIT_MAX: Duration = Duration::from_secs(10);
/// The minimum stall timeout. An election may have used up most of the request's timeout, and the remainder would be
/// too short to tell a busy queue from a stuck one.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// How long a read may take, and what its response costs.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits<'c> {
    /// The server's deadline. Waiting for memory or for other reads doesn't count against it, because twenty queued
    /// lists can take longer than the request timeout.
    pub deadline: Instant,
    pub client_deadline: Option<Instant>,
    /// How many copies of the result will exist before it is sent.
    pub copies: usize,
    /// `user` and the `remote` address identify the client, so that clients can take turns. Either can be empty.
    pub user: &'c str,
    pub remote: &'c str,
    /// Identifies the connection that the request arrived on.
    pub connection: u64,
    /// Whether the connection's [account](crate::Accounts) shows a flood of reads.
    pub is_flood: bool,
}

impl ReadLimits<'_> {
    pub(super) fn waiter(self) -> Waiter {
        Waiter {
            flow: flow(self.user, self.remote),
            connection: self.connection,
        }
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
            is_flood: self.is_flood,
            deadline: self.client_deadline,
            stall_timeout: STALL_TIMEOUT_MIN.max(self.deadline - Instant::now()),
        }
    }

    pub fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            client_deadline: Some(deadline),
            copies: 1,
            connection: 0,
            is_flood: false,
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
    pub(crate) async fn in_turn<T: Send + 'static>(
        &self,
        limits: ReadLimits<'_>,
        cost: usize,
        read: impl Fn(&Store, &mut Allowance<'_>) -> Result<T, RequestError> + Send + Sync + 'static,
    ) -> Result<(T, Reservation), NodeError> {
        let memory = &self.replica.memory;
        let (reserved, budget) = (memory.reserve(Pool::Responses), memory.budget());
        let found = self.in_turn_from(reserved, budget.response_max(), limits, cost, read);
        found.await?.ok_or_else(|| too_large(budget))
    }

    /// Like [`Self::in_turn`], but the first attempt can use `reservation`, which is released before any wait. Returns
    /// `None` if the result and its copies need more than `bytes_max`.
    pub(super) async fn in_turn_from<T: Send + 'static>(
        &self,
        mut reservation: Reservation,
        bytes_max: Option<usize>,
        limits: ReadLimits<'_>,
        cost: usize,
        read: impl Fn(&Store, &mut Allowance<'_>) -> Result<T, RequestError> + Send + Sync + 'static,
    ) -> Result<Option<(T, Reservation)>, NodeError> {
        let (memory, read) = (&self.replica.memory, Arc::new(read));
        let (mut is_exempt, mut place) = (false, None);
        let (patience, waiter) = (limits.patience(memory.budget()), limits.waiter());
        let mut wait = Wait {
            cost,
            ..limits.wait()
        };
        loop {
            let is_next = place.is_some();
            let (store, read) = (self.replica.store(), read.clone());
            let attempt = move || {
                let mut allowance = match is_exempt {
                    true => Allowance::default(),
                    false => Allowance::new(&mut reservation, limits.copies)
                        .at_most(bytes_max)
                        .measuring_lists(is_next),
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
                Attempt::Done(result, reservation) => return Ok(Some((result, reservation))),
                Attempt::NeverFits => return Ok(None),
                Attempt::Needs(bytes) => Some(bytes),
                Attempt::UnmeasuredList => None,
            };
            let _slot = self.replica.meters.long_read()?;
            reservation = memory.reserve(Pool::Responses);
            let turn = async {
                match bytes {
                    Some(bytes) => reservation.wait_as(waiter, place.as_ref(), bytes).await,
                    None => place = Some(memory.first_list(waiter).await),
                }
            };
            match (patience, memory.budget().limit) {
                (None, _) => turn.await,
                (Some(until), Some(_)) => timeout_at(until, turn).await?,
                (Some(until), None) => is_exempt = timeout_at(until, turn).await.is_err(),
            }
            wait.is_flood = self.is_flood(limits);
        }
    }

    /// Whether a long list belongs to a flood by now. `limits.is_flood` alone isn't enough, because a flood's first
    /// lists arrive together, before the client's account has recorded any of them.
    pub(super) fn is_flood(&self, limits: ReadLimits<'_>) -> bool {
        let (recent, live_bytes) = (&self.replica.accounts.recent, self.replica.live_bytes());
        limits.is_flood || recent.is_flood(limits.remote, limits.user, live_bytes, Instant::now())
    }
}

fn too_large(budget: Budget) -> NodeError {
    NodeError::ResponseTooLarge {
        allowed_mib: budget.pool(Pool::Lists).unwrap_or(0) >> 20,
        limit_mib: budget.limit.unwrap_or(0) >> 20,
    }
}
