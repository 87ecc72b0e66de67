//! Counts recent writes and lists by client address and user, and notes the seconds in which the queues were long.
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
/// What a call costs apart from its data. A batch is full at 1,024 commands or 1 MiB.
const CALL_BYTES: u64 = 1024;
/// A member is saturated if its queues were long in this many of the last [`RECENT_SECONDS`], so a burst doesn't count.
const BUSY_SECONDS: usize = 4;
const RECENT_SECONDS: u64 = 6;

/// An address and a user name, which is empty without authentication.
pub(super) type Client = (String, String);
/// The fields of a [`Load`].
type Counter = Arc<[AtomicU64; 4]>;
type Counters = BTreeMap<Client, Counter>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::api) struct Load {
    pub(in crate::api) writes: u64,
    pub(in crate::api) written_bytes: u64,
    pub(in crate::api) lists: u64,
    pub(in crate::api) listed_bytes: u64,
}

impl Load {
    pub(in crate::api) fn cost(self) -> u64 {
        (self.writes + self.lists) * CALL_BYTES + self.written_bytes + self.listed_bytes
    }
}

/// The counters of a member.
pub(super) struct Writers {
    started: Instant,
    /// Each second's counters, oldest first. Seconds are counted from `started`.
    seconds: Mutex<VecDeque<(u64, Counters)>>,
    /// The latest seconds with long queues, oldest first.
    busy: Mutex<[Option<u64>; BUSY_SECONDS]>,
}

/// The counters that one connection has used in one second, by user.
#[derive(Default)]
pub(super) struct OwnCounters {
    second: u64,
    users: Vec<(String, Counter)>,
}

impl Writers {
    pub(super) fn new(started: Instant) -> Self {
        Self {
            started,
            seconds: Mutex::default(),
            busy: Mutex::default(),
        }
    }

    /// Returns whether this was the first call of its connection and user in this second.
    pub(super) fn count(
        &self,
        own: &mut OwnCounters,
        remote: &str,
        user: &str,
        usage: Load,
        now: Instant,
    ) -> bool {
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
        let amounts = [
            usage.writes,
            usage.written_bytes,
            usage.lists,
            usage.listed_bytes,
        ];
        for (counter, amount) in own.users[index].1.iter().zip(amounts) {
            if amount > 0 {
                counter.fetch_add(amount, Ordering::Relaxed);
            }
        }
        known.is_none()
    }

    pub(super) fn note_long_queues(&self, now: Instant) {
        let (second, mut busy) = (Some(self.second(now)), self.busy.lock());
        if busy[BUSY_SECONDS - 1] < second {
            busy[0] = second;
            busy.rotate_left(1);
        }
    }

    pub(super) fn is_saturated(&self, now: Instant) -> bool {
        self.busy.lock()[0].is_some_and(|oldest| oldest + RECENT_SECONDS > self.second(now))
    }

    /// The clients that used the most in the window by `measure`, busiest first.
    pub(super) fn busiest(
        &self,
        limit: usize,
        measure: fn(Load) -> u64,
        now: Instant,
    ) -> Vec<(Client, Load)> {
        let now = self.second(now);
        let mut totals = BTreeMap::<Client, Load>::new();
        // One second at a time, so that writes don't wait long for the lock.
        for wanted in now.saturating_sub(WINDOW_SECONDS - 1)..=now {
            let seconds = self.seconds.lock();
            let found = seconds.iter().find(|(second, _)| *second == wanted);
            for (client, counter) in found.into_iter().flat_map(|(_, counters)| counters) {
                let total = totals.entry(client.clone()).or_default();
                let sums = [
                    &mut total.writes,
                    &mut total.written_bytes,
                    &mut total.lists,
                    &mut total.listed_bytes,
                ];
                for (sum, amount) in sums.into_iter().zip(counter.iter()) {
                    *sum += amount.load(Ordering::Relaxed);
                }
            }
        }
        let mut totals: Vec<_> = totals.into_iter().collect();
        totals.retain(|(_, usage)| measure(*usage) > 0);
        totals.sort_by_key(|(_, usage)| std::cmp::Reverse(measure(*usage)));
        totals.truncate(limit);
        totals
    }

    fn second(&self, now: Instant) -> u64 {
        now.duration_since(self.started).as_secs()
    }

    fn counter(&self, second: u64, mut client: Client) -> Counter {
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

    const WRITE: Load = Load {
        writes: 1,
        written_bytes: 0,
        lists: 0,
        listed_bytes: 0,
    };

    fn row(address: &str, user: &str, writes: u64) -> (Client, Load) {
        (
            (address.to_owned(), user.to_owned()),
            Load { writes, ..WRITE },
        )
    }

    #[test]
    fn only_recent_writes_are_summed_across_the_connections_of_a_client() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let writers = Writers::new(start);
        let (mut first, mut second) = (OwnCounters::default(), OwnCounters::default());
        for time in [0, 0, 5] {
            writers.count(&mut first, "a", "ann", WRITE, at(time));
            writers.count(&mut first, "a", "bob", WRITE, at(time));
            writers.count(&mut second, "a:2", "bob", WRITE, at(time));
        }
        let all = [row("a", "bob", 6), row("a", "ann", 3)];
        assert_eq!(writers.busiest(9, Load::cost, at(9)), all);
        assert_eq!(writers.busiest(1, Load::cost, at(10)), [row("a", "bob", 2)]);
        assert_eq!(writers.busiest(9, Load::cost, at(15)), []);
    }

    #[test]
    fn memory_is_bounded_however_many_clients_write() {
        let start = Instant::now();
        let writers = Writers::new(start);
        let mut now = start;
        for _ in 0..3 * WINDOW_SECONDS {
            now += Duration::from_secs(1);
            for number in 0..CLIENTS_MAX + 5 {
                writers.count(
                    &mut OwnCounters::default(),
                    &number.to_string(),
                    "",
                    WRITE,
                    now,
                );
            }
        }
        assert_eq!(writers.busiest(1, Load::cost, now), [row(OTHERS, "", 50)]);
        let seconds = writers.seconds.lock();
        let counters: usize = seconds.iter().map(|(_, counters)| counters.len()).sum();
        assert_eq!(counters, 10 * (CLIENTS_MAX + 1));
    }

    #[test]
    fn saturation_ignores_a_burst_and_ends_after_the_flood() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let writers = Writers::new(start);
        for second in [0, 0, 1, 1, 2, 20, 21, 22, 24] {
            writers.note_long_queues(at(second));
            assert_eq!(writers.is_saturated(at(second)), second == 24);
        }
        assert!(!writers.is_saturated(at(26)));
    }
}
