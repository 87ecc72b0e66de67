//! The client connections of all of a member's ports, which share one limit.
//!
//! Connections over the limit are accepted too, because a health check would otherwise be stuck behind them in the
//! kernel's queue. They wait here until another connection closes. Until then they can only run checks, which are
//! health checks and the calls of `quorate doctor`. If too many are waiting, the oldest is closed.

use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// How long a waiting connection is protected from eviction after it was accepted, and after each check.
const IDLE_GRACE: Duration = Duration::from_millis(200);
/// After this long, checks no longer keep a waiting connection open.
const CHECK_GRACE: Duration = Duration::from_secs(10);
const ROOM_INTERVAL: Duration = Duration::from_millis(20);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The descriptors that stay free for new data files and peer connections.
const FREE_FILES: usize = 64;
/// A shortage of file descriptors never lowers the connection limit below this.
const CONNECTIONS_MIN: usize = 16;
const HOLDERS_MAX: usize = 5;

/// Cheap to clone. The default value has no limit.
#[derive(Clone, Default)]
pub struct Connections(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    limit: Option<usize>,
    /// How many connections the open file limit allows, given the process's other files.
    room: Option<usize>,
    files: usize,
    files_max: usize,
    next_id: u64,
    admitted: BTreeMap<u64, Arc<Connection>>,
    waiting: BTreeMap<u64, Arc<Connection>>,
    /// The number of admitted connections from each host.
    hosts: BTreeMap<String, usize>,
    logged: Option<Instant>,
    /// Listeners take turns in `wait_for_room`, so that a flood on a client port can't shut out the probes on a metrics
    /// port.
    turns: Arc<tokio::sync::Mutex<()>>,
}

pub struct Usage {
    pub open: usize,
    pub limit: usize,
    /// This and `files_max` are 0 until [`Connections::note_files`] is called.
    pub files: usize,
    pub files_max: usize,
    /// The hosts with the most connections, in descending order.
    pub holders: Vec<(String, usize)>,
}

pub struct Connection {
    host: String,
    accepted: Instant,
    idle_since: Mutex<Instant>,
    checks: AtomicUsize,
    is_admitted: AtomicBool,
    admission: Notify,
    eviction: Notify,
}

/// Counts a connection until it is dropped.
pub struct Slot {
    id: u64,
    all: Connections,
    connection: Arc<Connection>,
}

/// Keeps a waiting connection open while it runs a check.
pub struct Check<'a>(&'a Connection);

impl Connections {
    pub fn limited_to(limit: usize) -> Self {
        let connections = Self::default();
        connections.set_limit(limit);
        connections
    }

    pub fn set_limit(&self, limit: usize) {
        let mut state = self.0.lock();
        state.limit = Some(limit);
        state.admit();
    }

    /// Includes the waiting connections.
    pub fn count(&self) -> usize {
        let state = self.0.lock();
        state.admitted.len() + state.waiting.len()
    }

    /// Waits until another connection can be accepted.
    pub async fn wait_for_room(&self) {
        let turns = self.0.lock().turns.clone();
        let _turn = turns.lock().await;
        while !self.make_room() {
            sleep(ROOM_INTERVAL).await;
        }
    }

    fn make_room(&self) -> bool {
        let mut state = self.0.lock();
        while state.waiting.len() >= state.waiting_max() {
            let oldest = state.waiting.iter().find(|(_, it)| it.is_evictable());
            let Some(id) = oldest.map(|(id, _)| *id) else {
                return false;
            };
            state.evict(id);
        }
        true
    }

    pub fn add(&self, host: &str) -> Slot {
        let now = Instant::now();
        let connection = Arc::new(Connection {
            host: host.to_owned(),
            accepted: now,
            idle_since: Mutex::new(now),
            checks: AtomicUsize::new(0),
            is_admitted: AtomicBool::new(false),
            admission: Notify::new(),
            eviction: Notify::new(),
        });
        let mut state = self.0.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.waiting.insert(id, connection.clone());
        state.admit();
        if !connection.is_admitted() && state.logged.is_none_or(|at| now - at >= LOG_INTERVAL) {
            state.logged = Some(now);
            tracing::warn!(
                limit = state.limit(),
                clients = state.holders_text(),
                "too many client connections; new ones must wait"
            );
        }
        Slot {
            id,
            all: self.clone(),
            connection,
        }
    }

    /// Adapts the limit to the process's open `files`, of which `clients` are client connections.
    ///
    /// If hardly any descriptors are left, this closes connections, because a member that can't create a data file has
    /// to stop.
    pub fn note_files(&self, files: usize, clients: usize, files_max: usize) {
        let mut state = self.0.lock();
        let reserved = files.saturating_sub(clients) + state.waiting_max() + FREE_FILES;
        state.room = Some(files_max.saturating_sub(reserved).max(CONNECTIONS_MIN));
        (state.files, state.files_max) = (files, files_max);
        let excess = state.admitted.len().saturating_sub(state.limit());
        if excess > 0 && files + FREE_FILES / 2 > files_max {
            tracing::warn!(
                closed = excess,
                files,
                files_max,
                clients = state.holders_text(),
                "too many open files; closing client connections"
            );
            let ranked = state
                .admitted
                .iter()
                .map(|(id, it)| (state.hosts.get(&it.host).copied(), *id));
            let mut ranked = Vec::from_iter(ranked);
            ranked.sort_unstable();
            for (_, id) in ranked.into_iter().rev().take(excess) {
                state.evict(id);
            }
        }
        state.admit();
    }

    /// `None` unless 90% of the connections or 95% of the files are in use.
    pub fn shortage(&self) -> Option<Usage> {
        let state = self.0.lock();
        let (open, limit) = (state.admitted.len(), state.limit());
        let (files, files_max) = (state.files, state.files_max);
        (open >= limit - limit / 10 || files > files_max - files_max / 20).then(|| Usage {
            open,
            limit,
            files,
            files_max,
            holders: state.holders(),
        })
    }
}

impl State {
    fn limit(&self) -> usize {
        self.limit
            .into_iter()
            .chain(self.room)
            .min()
            .unwrap_or(usize::MAX)
    }

    fn waiting_max(&self) -> usize {
        (self.limit.unwrap_or(0) / 16).clamp(16, 4096)
    }

    fn admit(&mut self) {
        while self.admitted.len() < self.limit()
            && let Some((id, connection)) = self.waiting.pop_first()
        {
            *self.hosts.entry(connection.host.clone()).or_default() += 1;
            connection.is_admitted.store(true, SeqCst);
            connection.admission.notify_waiters();
            self.admitted.insert(id, connection);
        }
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Connection>> {
        let Some(connection) = self.admitted.remove(&id) else {
            return self.waiting.remove(&id);
        };
        if let Some((host, count @ 2..)) = self.hosts.remove_entry(&connection.host) {
            self.hosts.insert(host, count - 1);
        }
        Some(connection)
    }

    fn evict(&mut self, id: u64) {
        if let Some(connection) = self.remove(id) {
            connection.eviction.notify_one();
        }
    }

    fn holders(&self) -> Vec<(String, usize)> {
        let mut hosts = Vec::from_iter(&self.hosts);
        hosts.sort_by_key(|it| Reverse(*it.1));
        let largest = hosts.into_iter().take(HOLDERS_MAX);
        largest
            .map(|(host, count)| (host.clone(), *count))
            .collect()
    }

    fn holders_text(&self) -> String {
        let holders = self.holders().into_iter();
        Vec::from_iter(holders.map(|(host, count)| format!("{host}={count}"))).join(",")
    }
}

impl Connection {
    pub fn is_admitted(&self) -> bool {
        self.is_admitted.load(SeqCst)
    }

    pub async fn admitted(&self) {
        let admission = self.admission.notified();
        if !self.is_admitted() {
            admission.await;
        }
    }

    /// Waits until a request can run. Keep the result until the response is ready.
    pub async fn begin_request(&self, is_check: bool) -> Option<Check<'_>> {
        if self.is_admitted() {
            return None;
        }
        if is_check {
            self.checks.fetch_add(1, SeqCst);
            return Some(Check(self));
        }
        // Boxed, because this future is part of every request.
        Box::pin(self.admitted()).await;
        None
    }

    fn is_evictable(&self) -> bool {
        let is_idle =
            self.checks.load(SeqCst) == 0 && self.idle_since.lock().elapsed() >= IDLE_GRACE;
        is_idle || self.accepted.elapsed() >= CHECK_GRACE
    }
}

impl Slot {
    pub fn connection(&self) -> Arc<Connection> {
        self.connection.clone()
    }

    /// Returns when the connection must be closed.
    pub async fn evicted(&self) {
        self.connection.eviction.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.all.0.lock();
        state.remove(self.id);
        state.admit();
    }
}

impl Drop for Check<'_> {
    fn drop(&mut self) {
        *self.0.idle_since.lock() = Instant::now();
        self.0.checks.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn is_evicted(slot: &Slot) -> bool {
        slot.evicted().now_or_never().is_some()
    }

    #[tokio::test]
    async fn connection_over_the_limit_runs_only_checks_until_another_one_closes() {
        let all = Connections::limited_to(1);
        let (first, second) = (all.add("a"), all.add("b"));
        let mut request = Box::pin(second.connection.begin_request(false));
        assert!(request.as_mut().now_or_never().is_none());
        assert!(second.connection.begin_request(true).await.is_some());
        drop(first);
        assert!(request.now_or_never().is_some());
        assert_eq!(all.shortage().unwrap().holders, [("b".to_owned(), 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn oldest_idle_waiting_connection_makes_room() {
        let all = Connections::limited_to(1);
        let slots = Vec::from_iter((0..17).map(|_| all.add("a")));
        let _check = slots[1].connection.begin_request(true).await;
        assert!(!all.make_room());
        all.wait_for_room().await;
        assert_eq!(
            Vec::from_iter((0..17_usize).filter(|at| is_evicted(&slots[*at]))),
            [2]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn flooded_listener_leaves_room_for_another_one() {
        let all = Connections::limited_to(1);
        let mut slots = Vec::new();
        let flood = async {
            while slots.len() < 100 {
                all.wait_for_room().await;
                slots.push(all.add("a"));
            }
        };
        tokio::select! {
            biased;
            () = flood => panic!("the flood took all the room"),
            () = all.wait_for_room() => {}
        }
    }

    #[tokio::test]
    async fn growing_storage_takes_descriptors_from_the_largest_holder() {
        let all = Connections::limited_to(150);
        let leaked = Vec::from_iter((0..120).map(|_| all.add("leaking")));
        let modest = all.add("modest");
        all.note_files(180, 121, 300);
        assert!(all.shortage().is_none());
        all.note_files(241, 121, 300);
        assert_eq!((all.shortage().unwrap().limit, all.count()), (100, 121));
        all.note_files(281, 121, 300);
        assert_eq!(all.count(), 60);
        assert!(is_evicted(&leaked[119]) && !is_evicted(&modest));
    }
}
