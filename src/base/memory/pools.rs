//! Counts the memory of messages in flight, and makes large ones wait their turn.
//!
//! Each pool has one waiting line, in which clients get equal shares. A stalled client with hundreds of waiting calls
//! therefore can't make other clients wait behind all of them.

use super::{Budget, Pool, SMALL_BYTES};
use crate::fair_lock::{FairLock, Turn};
use crate::fair_queue::{Flow, QUANTUM};
use crate::mark::reached;
use crate::telemetry::metrics::{Counter, Gauge, GaugeGuard};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, watch};

/// The cost of one list request in the fair queue. The cost is fixed, because the size of a list isn't known until the
/// request reaches the front of the line.
const LIST_COST: usize = 2 * QUANTUM;

/// Identifies the client that is waiting for memory, so that each client gets an equal share. All callers that pass
/// `Waiter::default()` count as one client, and are served in order of arrival.
#[derive(Clone, Copy, Debug, Default)]
pub struct Waiter {
    pub flow: Flow,
    /// Tells apart the connections that have the same address, as on a Unix socket.
    pub connection: u64,
}

/// A guard that holds the front of a pool's waiting line. Dropping it lets the next waiter move to the front.
pub struct Place {
    pool: Pool,
    _turn: Turn,
}

pub struct Memory {
    /// The memory limit, or `usize::MAX` if there is none.
    limit: AtomicUsize,
    /// Whether the member started with a limit. If not, requests never wait for memory, even if a limit is set later.
    ///
    /// The HTTP/2 windows of such a member's connections could be used up by a waiting request, which would block the
    /// other calls.
    can_requests_wait: bool,
    /// Calls that were ended because their client was too slow while memory was short.
    pub evictions: Counter,
    pools: [State; Pool::ALL.len()],
    became_short: Notify,
}

#[derive(Default)]
struct State {
    used: AtomicUsize,
    /// The part of `used` that belongs to small messages, which never wait.
    small: AtomicUsize,
    waiting: Gauge,
    /// The pool's waiting line. The waiter at the front holds this lock.
    line: FairLock,
    freed: Notify,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Level {
    pub used: usize,
    pub waiting: u64,
}

impl Memory {
    pub fn new(budget: Budget) -> Arc<Self> {
        let memory = Self {
            limit: AtomicUsize::default(),
            can_requests_wait: budget.limit.is_some(),
            evictions: Counter::default(),
            pools: Default::default(),
            became_short: Notify::new(),
        };
        memory.set_budget(budget);
        Arc::new(memory)
    }

    pub fn budget(&self) -> Budget {
        Budget {
            limit: Some(self.limit.load(SeqCst)).filter(|it| *it < usize::MAX),
        }
    }

    /// Resizes the pools. What is already reserved stays.
    pub fn set_budget(&self, budget: Budget) {
        self.limit.store(budget.limit.unwrap_or(usize::MAX), SeqCst);
        self.pools.iter().for_each(|it| it.freed.notify_one());
    }

    fn capacity(&self, pool: Pool) -> usize {
        self.budget().pool(pool).unwrap_or(usize::MAX)
    }

    /// Returns an empty reservation.
    pub fn reserve(self: &Arc<Self>, pool: Pool) -> Reservation {
        Reservation {
            memory: self.clone(),
            pool,
            bytes: 0,
            has_waited: false,
            alive: OnceLock::new(),
        }
    }

    pub fn reserve_if_limited(self: &Arc<Self>, pool: Pool) -> Option<Reservation> {
        let can_wait = pool != Pool::Requests || self.can_requests_wait;
        (can_wait && self.budget().limit.is_some()).then(|| self.reserve(pool))
    }

    pub fn level(&self, pool: Pool) -> Level {
        let state = self.state(pool);
        Level {
            used: state.used.load(SeqCst),
            waiting: state.waiting.value(),
        }
    }

    /// Waits until `waiter` is at the front of the line for the `Lists` pool. This reserves no memory, so the caller
    /// doesn't need to know the size of its list yet.
    pub async fn first_list(&self, waiter: Waiter) -> Place {
        let _waiting = self.count_waiter(Pool::Lists);
        self.first_place(Pool::Lists, waiter, 0).await
    }

    async fn first_place(&self, pool: Pool, waiter: Waiter, bytes: usize) -> Place {
        let [user, address, remote] = waiter.flow;
        let cost = if pool == Pool::Lists {
            LIST_COST
        } else {
            bytes
        };
        let turn = self
            .state(pool)
            .line
            .lock([user, address, remote, waiter.connection], cost);
        Place {
            pool,
            _turn: turn.await,
        }
    }

    /// Counts a waiter until the returned guard is dropped. Meanwhile, reservations that haven't waited can't take
    /// memory from the pool.
    fn count_waiter(&self, pool: Pool) -> GaugeGuard<'_> {
        let waiting = self.state(pool).waiting.raised();
        self.became_short.notify_waiters();
        waiting
    }

    fn state(&self, pool: Pool) -> &State {
        &self.pools[pool as usize]
    }

    fn is_short(&self, pool: Pool) -> bool {
        let state = self.state(pool);
        // Small messages also cause a shortage if they fill most of the pool. They never wait, so nothing else limits
        // the memory that many stalled clients hold in small messages.
        state.waiting.value() > 0
            || state.small.load(SeqCst) > self.capacity(pool) / 4 * 3
            // A watch holds memory from both pools.
            || (pool == Pool::Streams && self.is_short(Pool::Events))
    }

    /// Returns when others need the memory that the users of `pool` hold.
    pub async fn shortage(&self, pool: Pool) {
        loop {
            let changed = self.became_short.notified();
            if self.is_short(pool) {
                return;
            }
            changed.await;
        }
    }
}

/// Bytes that count against a pool until this is dropped.
pub struct Reservation {
    memory: Arc<Memory>,
    pool: Pool,
    bytes: usize,
    has_waited: bool,
    alive: OnceLock<watch::Sender<()>>,
}

impl Reservation {
    pub fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    pub fn pool(&self) -> Pool {
        self.pool
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// A channel that closes when this is dropped.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.alive.get_or_init(watch::Sender::default).subscribe()
    }

    pub fn pool_for(&self, bytes: usize) -> Pool {
        match self.pool {
            Pool::Responses if bytes > self.memory.capacity(Pool::Responses) / 4 => Pool::Lists,
            pool => pool,
        }
    }

    /// Changes the size even if the pool is full, for memory that is already in use.
    pub fn resize(&mut self, bytes: usize) {
        self.resize_within(bytes, usize::MAX);
    }

    /// Changes the size if there is room and nobody is waiting for it. Returns whether it did.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let state = self.memory.state(self.pool_for(bytes));
        let capacity = self.memory.capacity(self.pool_for(bytes));
        match self.has_waited {
            // Allow some extra, because the data may have grown during the wait. Otherwise the reader could be sent to
            // the back of the queue again and again.
            true => self.resize_within(bytes, capacity.saturating_add(capacity / 8)),
            false if bytes > self.bytes && state.waiting.value() > 0 => false,
            false => self.resize_within(bytes, capacity),
        }
    }

    /// Waits its turn for `bytes`. It first releases what it holds, so that waiters can't block each other.
    /// Cancel-safe.
    pub async fn wait_for(&mut self, bytes: usize) {
        self.wait_as(Waiter::default(), None, bytes).await;
    }

    /// Like [`Self::wait_for`], but the wait counts toward the share of `waiter`. A caller that already holds a `Place`
    /// must pass it in. Otherwise the caller would queue behind its own place and deadlock.
    pub async fn wait_as(&mut self, waiter: Waiter, place: Option<&Place>, bytes: usize) {
        self.resize(0);
        self.has_waited = false;
        if !self.try_resize(bytes) {
            reached("call-waits-for-memory");
            let memory = self.memory.clone();
            // A new limit can move the reservation to another pool.
            'queues: loop {
                let pool = self.pool_for(bytes);
                let _waiting = memory.count_waiter(pool);
                let _place = match place {
                    Some(place) if place.pool == pool => None,
                    _ => Some(memory.first_place(pool, waiter, bytes).await),
                };
                while pool == self.pool_for(bytes) {
                    if self.resize_within(bytes, memory.capacity(pool)) {
                        break 'queues;
                    }
                    memory.state(pool).freed.notified().await;
                }
            }
        }
        self.has_waited = true;
    }

    /// A reservation that is larger than `capacity` is granted once the pool is nearly empty. Requiring an entirely
    /// empty pool could take forever, because small messages enter it without waiting.
    fn resize_within(&mut self, bytes: usize, capacity: usize) -> bool {
        let pool = self.pool_for(bytes);
        let kept = if pool == self.pool {
            self.bytes.min(bytes)
        } else {
            0
        };
        if bytes > kept {
            let grow = |used: usize| {
                let others = used - kept;
                (others + bytes <= capacity || others <= capacity / 16).then_some(others + bytes)
            };
            if self
                .memory
                .state(pool)
                .used
                .try_update(SeqCst, SeqCst, grow)
                .is_err()
            {
                return false;
            }
        }
        if self.bytes > kept {
            let state = self.memory.state(self.pool);
            state.used.fetch_sub(self.bytes - kept, SeqCst);
            state.freed.notify_one();
        }
        if (1..=SMALL_BYTES).contains(&self.bytes) {
            self.memory
                .state(self.pool)
                .small
                .fetch_sub(self.bytes, SeqCst);
        }
        if (1..=SMALL_BYTES).contains(&bytes) {
            self.memory.state(pool).small.fetch_add(bytes, SeqCst);
            if self.memory.is_short(pool) {
                self.memory.became_short.notify_waiters();
            }
        }
        (self.pool, self.bytes) = (pool, bytes);
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} bytes of {}", self.bytes, self.pool.name())
    }
}
