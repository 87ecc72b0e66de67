//! Counts recent write requests by client address and user.
//!
//! Each second has its own table of counters. A connection looks up its counter on its first write of a second and
//! keeps it, so the other writes cost no allocation, no clock call and no lock that is shared with another connection.

use super::call::host;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::Instant;

/// The length of the counting window, including the current second.
pub(in crate::api) const WINDOW_SECONDS: u64 = 10;
/// Clients beyond this many in one second are counted together, under the address [`OTHERS`].
const CLIENTS_MAX: usize = 1024;
const OTHERS: &str = "others";
/// The number of users that one connection caches counters for. A proxy can write for several users over one
/// connection.
const USERS_PER_CONNECTION_MAX: usize = 16;

/// An address and a user name, which is empty without authentication.
pub(super) type Client = (String, String);
type Counters = BTreeMap<Client, Arc<AtomicU64>>;

/// The counters of a member.
pub(super) struct Writers {
    started: Instant,
    /// Each second's counters, oldest first. Seconds are counted from `started`.
    seconds: Mutex<VecDeque<(u64, Counters)>>,
}

/// The counters that one connection has used in one second, by user.
#[derive(Default)]
pub(super) struct OwnCounters {
    second: u64,
    users: Vec<(String, Arc<AtomicU64>)>,
}

impl Writers {
    pub(super) fn new(started: Instant) -> Self {
        Self {
            started,
            seconds: Mutex::default(),
        }
    }

    pub(super) fn count(&self, own: &mut OwnCounters, remote: &str, user: &str, now: Instant) {
        let second = self.second(now);
        if second > own.second || own.users.len() > USERS_PER_CONNECTION_MAX {
            own.second = second;
            own.users.clear();
        }
        let known = own.users.iter().position(|(name, _)| name == user);
        let index = known.unwrap_or_else(|| {
            let counter = self.counter(second, (host(remote).to_owned(), user.to_owned()));
            own.users.push((user.to_owned(), counter));
            own.users.len() - 1
        });
        own.users[index].1.fetch_add(1, Ordering::Relaxed);
    }

    /// The clients with the most writes in the window, busiest first.
    pub(super) fn busiest(&self, limit: usize, now: Instant) -> Vec<(Client, u64)> {
        let now = self.second(now);
        let mut totals = BTreeMap::<Client, u64>::new();
        // One second at a time, so that writes don't wait long for the lock.
        for wanted in now.saturating_sub(WINDOW_SECONDS - 1)..=now {
            let seconds = self.seconds.lock();
            let found = seconds.iter().find(|(second, _)| *second == wanted);
            for (client, counter) in found.into_iter().flat_map(|(_, counters)| counters) {
                *totals.entry(client.clone()).or_default() += counter.load(Ordering::Relaxed);
            }
        }
        let mut totals: Vec<_> = totals.into_iter().collect();
        totals.sort_by_key(|(_, writes)| std::cmp::Reverse(*writes));
        totals.truncate(limit);
        totals
    }

    fn second(&self, now: Instant) -> u64 {
        now.duration_since(self.started).as_secs()
    }

    fn counter(&self, second: u64, mut client: Client) -> Arc<AtomicU64> {
        let mut seconds = self.seconds.lock();
        if seconds.back().is_none_or(|(newest, _)| *newest < second) {
            seconds.retain(|(older, _)| older + WINDOW_SECONDS > second);
            seconds.push_back((second, Counters::new()));
        }
        let (_, counters) = seconds
            .back_mut()
            .expect("the list was just made non-empty");
        if counters.len() >= CLIENTS_MAX && !counters.contains_key(&client) {
            client = (OTHERS.to_owned(), String::new());
        }
        counters.entry(client).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn row(address: &str, user: &str, writes: u64) -> (Client, u64) {
        ((address.to_owned(), user.to_owned()), writes)
    }

    #[test]
    fn only_recent_writes_are_summed_across_the_connections_of_a_client() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let writers = Writers::new(start);
        let (mut first, mut second) = (OwnCounters::default(), OwnCounters::default());
        for time in [0, 0, 5] {
            writers.count(&mut first, "a", "ann", at(time));
            writers.count(&mut first, "a", "bob", at(time));
            writers.count(&mut second, "a:2", "bob", at(time));
        }
        let all = [row("a", "bob", 6), row("a", "ann", 3)];
        assert_eq!(writers.busiest(9, at(9)), all);
        assert_eq!(writers.busiest(1, at(10)), [row("a", "bob", 2)]);
        assert_eq!(writers.busiest(9, at(15)), []);
    }

    #[test]
    fn memory_is_bounded_however_many_clients_write() {
        let start = Instant::now();
        let writers = Writers::new(start);
        let mut now = start;
        for _ in 0..3 * WINDOW_SECONDS {
            now += Duration::from_secs(1);
            for number in 0..CLIENTS_MAX + 5 {
                writers.count(&mut OwnCounters::default(), &number.to_string(), "", now);
            }
        }
        assert_eq!(writers.busiest(1, now), [row(OTHERS, "", 50)]);
        let seconds = writers.seconds.lock();
        let counters: usize = seconds.iter().map(|(_, counters)| counters.len()).sum();
        assert_eq!(counters, 10 * (CLIENTS_MAX + 1));
    }
}
