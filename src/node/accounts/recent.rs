//! Counts recent calls by client address and user, and notes the seconds in which the queues were long.
//!
//! Each second has its own table of counters. A connection looks up its counter on its first call of a second and
//! keeps it, so the other calls cost no allocation and no lock that is shared with another connection.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The length of the counting window, including the current second.
pub const WINDOW_SECONDS: u64 = 10;
/// Clients beyond this many in one second are counted together, under the address [`OTHERS`].
const CLIENTS_MAX: usize = 1024;
const OTHERS: &str = "others";
/// The number of users that one connection caches counters for. A proxy can call for several users over one
/// connection.
const USERS_PER_CONNECTION_MAX: usize = 16;
/// The fixed cost of a call, in bytes. It is 1 KiB because a batch is full at either 1,024 commands or 1 MiB.
const CALL_BYTES: u64 = 1024;
/// A member is saturated if its queues were long in this many of the last [`RECENT_SECONDS`], so a burst doesn't count.
const BUSY_SECONDS: usize = 4;
const RECENT_SECONDS: u64 = 6;
/// A client can read this much each second without its reads ever counting as a flood.
const FREE_BYTES_PER_SECOND: u64 = 4 << 20;
/// On top of its free rate, a client can read a burst of twice the store's size plus this much. This allows for a
/// restarted API server, which reads everything once.
const BURST_BYTES: u64 = 32 << 20;
/// After this many seconds without reads, a client is allowed a new burst.
const PAUSE_SECONDS: u64 = 2;
/// A connection isn't part of its client's flood if it reads less than the client's average per connection, divided by
/// this number.
const BYSTANDER_FRACTION: u64 = 4;

/// An address and a user name, which is empty without authentication or a certificate.
pub type Client = (String, String);
type Counters = BTreeMap<Arc<Client>, Arc<Counter>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    pub calls: u64,
    /// The calls that can change keys, and the size of their requests.
    pub writes: u64,
    pub written_bytes: u64,
    pub returned_bytes: u64,
    /// The part of `returned_bytes` that came from any call of the `KV` service.
    pub listed_bytes: u64,
}

impl Load {
    pub fn cost(self) -> u64 {
        self.calls * CALL_BYTES + self.written_bytes + self.returned_bytes
    }

    fn amounts(&mut self) -> [&mut u64; 5] {
        [
            &mut self.calls,
            &mut self.writes,
            &mut self.written_bytes,
            &mut self.returned_bytes,
            &mut self.listed_bytes,
        ]
    }
}

/// One client in one second.
#[derive(Default)]
struct Counter {
    amounts: [AtomicU64; 5],
    connections: AtomicU64,
    before: Reading,
}

/// What a client had read when a second began.
#[derive(Clone, Copy, Default)]
struct Reading {
    /// The bytes beyond its free rate, since its last pause.
    excess: u64,
    /// The average bytes per connection, in the last second in which the client read.
    average: u64,
}

impl Counter {
    /// Whether the client's reads are a flood, in a store of this size.
    fn is_flood(&self, store_bytes: impl Fn() -> u64) -> bool {
        let [.., listed] = &self.amounts;
        let listed = listed.load(Ordering::Relaxed);
        let excess = self.before.excess + listed.saturating_sub(FREE_BYTES_PER_SECOND);
        excess > BURST_BYTES && excess > BURST_BYTES + 2 * store_bytes()
    }

    /// The average bytes read per connection in the previous second, or in this second if the client had no excess yet.
    fn average(&self) -> u64 {
        match self.before.excess {
            0 => self.reading_at_end().average,
            _ => self.before.average,
        }
    }

    fn reading_at_end(&self) -> Reading {
        let [.., listed] = &self.amounts;
        let listed = listed.load(Ordering::Relaxed);
        Reading {
            excess: match listed < FREE_BYTES_PER_SECOND {
                // Halve the excess, so that a client that has slowed down isn't penalized for hours after a long flood.
                true => self.before.excess / 2,
                false => self.before.excess + listed - FREE_BYTES_PER_SECOND,
            },
            average: listed / self.connections.load(Ordering::Relaxed).max(1),
        }
    }
}

/// The counters of a member.
pub struct Recent {
    started: Instant,
    /// Each second's counters, oldest first. Seconds are counted from `started`.
    seconds: Mutex<VecDeque<(u64, Counters)>>,
    /// The latest seconds with long queues, oldest first.
    busy: Mutex<[Option<u64>; BUSY_SECONDS]>,
}

/// The counters that one connection has used in one second, by user.
#[derive(Default)]
pub struct ConnectionAccount {
    second: u64,
    users: Vec<(Arc<Client>, Arc<Counter>)>,
    /// The bytes that the connection has read in this second, and in the one before.
    listed_bytes: [u64; 2],
}

impl ConnectionAccount {
    /// Whether this connection's reads are a flood, in a store of this size.
    pub fn is_flood(&self, store_bytes: impl Fn() -> u64) -> bool {
        let own = self.listed_bytes[0].max(self.listed_bytes[1]);
        self.users.iter().any(|(_, counter)| {
            own >= counter.average() / BYSTANDER_FRACTION && counter.is_flood(&store_bytes)
        })
    }
}

/// An address without its port.
pub fn host(remote: &str) -> &str {
    remote.rsplit_once(':').map_or(remote, |(host, _)| host)
}

impl Recent {
    pub(super) fn new(started: Instant) -> Self {
        Self {
            started,
            seconds: Mutex::default(),
            busy: Mutex::default(),
        }
    }

    /// Returns the client, and whether this was the first call of its connection and user in this second.
    pub fn count<'a>(
        &self,
        own: &'a mut ConnectionAccount,
        remote: &str,
        user: &str,
        mut load: Load,
        now: Instant,
    ) -> (&'a Arc<Client>, bool) {
        let second = self.second(now);
        if second > own.second {
            let is_recent = second - own.second <= PAUSE_SECONDS;
            own.listed_bytes = [0, u64::from(is_recent) * own.listed_bytes[0]];
        }
        if second > own.second || own.users.len() > USERS_PER_CONNECTION_MAX {
            own.second = own.second.max(second);
            own.users.clear();
        }
        let known = own.users.iter().position(|(client, _)| client.1 == user);
        let index = known.unwrap_or_else(|| {
            let client = Arc::new((host(remote).to_owned(), user.to_owned()));
            let counter = self.counter(second, client.clone());
            counter.connections.fetch_add(1, Ordering::Relaxed);
            own.users.push((client, counter));
            own.users.len() - 1
        });
        own.listed_bytes[0] += load.listed_bytes;
        let (client, counter) = &own.users[index];
        for (counter, amount) in counter.amounts.iter().zip(load.amounts()) {
            if *amount > 0 {
                counter.fetch_add(*amount, Ordering::Relaxed);
            }
        }
        (client, known.is_none())
    }

    /// Whether a client's reads are a flood, whichever of its connections they come from.
    pub fn is_flood(&self, remote: &str, user: &str, store_bytes: u64, now: Instant) -> bool {
        let client = Arc::new((host(remote).to_owned(), user.to_owned()));
        (self.counter(self.second(now), client)).is_flood(|| store_bytes)
    }

    pub fn note_long_queues(&self, now: Instant) {
        let (second, mut busy) = (Some(self.second(now)), self.busy.lock());
        if busy[BUSY_SECONDS - 1] < second {
            busy[0] = second;
            busy.rotate_left(1);
        }
    }

    pub fn is_saturated(&self, now: Instant) -> bool {
        self.busy.lock()[0].is_some_and(|oldest| oldest + RECENT_SECONDS > self.second(now))
    }

    /// The time that [`Self::busiest`] covers, and at least a second.
    pub(super) fn window(&self, now: Instant) -> Duration {
        let first = Duration::from_secs(self.second(now).saturating_sub(WINDOW_SECONDS - 1));
        (now.duration_since(self.started + first)).max(Duration::from_secs(1))
    }

    /// The clients that used the most in the window by `measure`, busiest first.
    pub fn busiest(
        &self,
        limit: usize,
        measure: fn(Load) -> u64,
        now: Instant,
    ) -> Vec<(Client, Load)> {
        let now = self.second(now);
        let mut totals = BTreeMap::<Arc<Client>, Load>::new();
        // One second at a time, so that calls don't wait long for the lock.
        for wanted in now.saturating_sub(WINDOW_SECONDS - 1)..=now {
            let seconds = self.seconds.lock();
            let found = seconds.iter().find(|(second, _)| *second == wanted);
            for (client, counter) in found.into_iter().flat_map(|(_, counters)| counters) {
                let total = totals.entry(client.clone()).or_default();
                for (sum, amount) in total.amounts().into_iter().zip(&counter.amounts) {
                    *sum += amount.load(Ordering::Relaxed);
                }
            }
        }
        let mut totals = Vec::from_iter(totals.into_iter().filter(|(_, it)| measure(*it) > 0));
        totals.sort_by_key(|(_, load)| std::cmp::Reverse(measure(*load)));
        let busiest = totals.into_iter().take(limit);
        busiest
            .map(|(client, load)| (Arc::unwrap_or_clone(client), load))
            .collect()
    }

    fn second(&self, now: Instant) -> u64 {
        now.duration_since(self.started).as_secs()
    }

    fn counter(&self, second: u64, mut client: Arc<Client>) -> Arc<Counter> {
        let mut seconds = self.seconds.lock();
        if seconds.back().is_none_or(|(newest, _)| *newest < second) {
            seconds.retain(|(older, _)| older + WINDOW_SECONDS > second);
            seconds.push_back((second, Counters::new()));
        }
        let mut newest_first = seconds.iter_mut().rev();
        let (newest, counters) = newest_first.next().expect("the list has this second");
        if counters.len() >= CLIENTS_MAX && !counters.contains_key(&client) {
            client = Arc::new((OTHERS.to_owned(), String::new()));
        }
        let entry = counters.entry(client).or_insert_with_key(|client| {
            let mut recent =
                newest_first.take_while(|(older, _)| *older + PAUSE_SECONDS >= *newest);
            let last = recent.find_map(|(_, counters)| counters.get(client).cloned());
            Arc::new(Counter {
                before: last.map(|it| it.reading_at_end()).unwrap_or_default(),
                ..Counter::default()
            })
        });
        entry.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Load = Load {
        calls: 1,
        writes: 1,
        written_bytes: 0,
        returned_bytes: 0,
        listed_bytes: 0,
    };

    fn row(address: &str, user: &str, writes: u64) -> (Client, Load) {
        (
            (address.to_owned(), user.to_owned()),
            Load {
                calls: writes,
                writes,
                ..WRITE
            },
        )
    }

    #[test]
    fn only_recent_writes_are_summed_across_the_connections_of_a_client() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let writers = Recent::new(start);
        let (mut first, mut second) = (ConnectionAccount::default(), ConnectionAccount::default());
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
        let writers = Recent::new(start);
        let mut now = start;
        for _ in 0..3 * WINDOW_SECONDS {
            now += Duration::from_secs(1);
            for number in 0..CLIENTS_MAX + 5 {
                writers.count(
                    &mut ConnectionAccount::default(),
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
        let writers = Recent::new(start);
        for second in [0, 0, 1, 1, 2, 20, 21, 22, 24] {
            writers.note_long_queues(at(second));
            assert_eq!(writers.is_saturated(at(second)), second == 24);
        }
        assert!(!writers.is_saturated(at(26)));
    }

    /// One client reads for `seconds`, on a connection for each of `rates`. Returns which of them are floods at the end.
    fn floods(rates: &[u64], seconds: u64, store_bytes: u64) -> Vec<bool> {
        let start = Instant::now();
        let recent = Recent::new(start);
        let mut connections = Vec::from_iter(rates.iter().map(|_| ConnectionAccount::default()));
        for second in 0..seconds {
            for (own, &listed_bytes) in connections.iter_mut().zip(rates) {
                let load = Load {
                    listed_bytes,
                    ..Load::default()
                };
                recent.count(own, "a", "", load, start + Duration::from_secs(second));
            }
        }
        Vec::from_iter(connections.iter().map(|it| it.is_flood(|| store_bytes)))
    }

    #[test]
    fn flood_is_whoever_reads_far_more_than_the_store_holds() {
        const MB: u64 = 1_000_000;
        assert_eq!(floods(&[200 * MB], 10, 2000 * MB), [false], "a restart");
        assert_eq!(floods(&[200 * MB], 30, 2000 * MB), [true]);
        assert_eq!(floods(&[3 * MB], 3600, MB), [false], "a steady poll");
        assert_eq!(floods(&[2 * MB; 200], 2, 10 * MB), [true; 200]);
        let beside = floods(&[100 * MB, 100 * MB, MB], 2, 10 * MB);
        assert_eq!(beside, [true, true, false]);
        let at_once = floods(&[100 * MB, 100 * MB, MB], 1, 10 * MB);
        assert_eq!(at_once, [true, true, false]);
    }
}
