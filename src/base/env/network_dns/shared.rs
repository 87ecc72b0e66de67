//! Lookups that outlive their callers.
//!
//! A member gives up on dialing a peer after two election timeouts, and a lookup can take much longer. So the lookup
//! keeps running, and the member's next attempt joins it or finds its result. Meanwhile the member dials the address
//! that the host had before.

use crate::env::tasks::spawn_on;
use futures_util::future::{Either, FutureExt, TryFutureExt, select_ok};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// A result is cached for this multiple of the time that its lookup took. So with fast name servers, a changed address
/// takes effect almost at once.
const LIFETIME_FACTOR: u32 = 10;
const LIFETIME_MAX: Duration = Duration::from_secs(15);

/// How long a lookup runs before the last known addresses are dialed too. A healthy name server answers sooner.
const HEAD_START: Duration = Duration::from_millis(50);
/// A host's addresses are remembered only if it has at most this many, enough for one of each family. A name with more
/// stands for a pool, whose addresses come and go.
const REMEMBERED_MAX: usize = 2;

/// The addresses of a host, which are none if there is no such host, or why the lookup failed.
pub(super) type LookupResult = Result<Vec<IpAddr>, String>;
/// The result of a lookup, or `None` while it is running.
type Lookup = watch::Receiver<Option<LookupResult>>;

/// A connection to a host.
pub enum Dialed<T> {
    Current(T),
    /// A connection to the host's last known address, which may belong to another machine by now.
    LastKnown(T),
}

/// The running and the recent lookups, by host.
pub struct SharedLookups {
    runtime: Handle,
    lookups: Arc<Mutex<HashMap<String, Lookup>>>,
    last_known: Arc<Mutex<HashMap<String, Vec<IpAddr>>>>,
}

impl SharedLookups {
    pub fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            lookups: Arc::default(),
            last_known: Arc::default(),
        }
    }

    /// Dials the addresses that `lookup` finds. If it is slow or fails, also dials those that the last lookup found.
    pub async fn connect<T, F: Future<Output = io::Result<T>>>(
        &self,
        host: &str,
        lookup: impl Future<Output = LookupResult> + Send + 'static,
        dial: impl Fn(Vec<IpAddr>) -> F,
    ) -> io::Result<Dialed<T>> {
        let last = self.last_known.lock().get(host).cloned();
        let current = async |found| dial(addresses(host, found)?).await.map(Dialed::Current);
        let found = self.get(host, lookup).shared();
        let Some(last) = last else {
            return current(found.await).await;
        };
        if let Ok(Ok(found)) = timeout(HEAD_START, found.clone()).await {
            return current(Ok(found)).await;
        }
        let old = dial(last).map_ok(Dialed::LastKnown);
        let new = async { current(found.await).await };
        let attempts = [pin!(Either::Left(new)), pin!(Either::Right(old))];
        // This ends with the first success, or else with the last error.
        select_ok(attempts).await.map(|(dialed, _)| dialed)
    }

    /// Gives a host a last known address, unless it has one.
    pub(super) fn suggest(&self, host: &str, found: Vec<IpAddr>) {
        if (1..=REMEMBERED_MAX).contains(&found.len()) {
            let mut last_known = self.last_known.lock();
            last_known.entry(host.to_owned()).or_insert(found);
        }
    }

    /// Runs `lookup`, unless there already is one for this host.
    pub(super) async fn get(
        &self,
        host: &str,
        lookup: impl Future<Output = LookupResult> + Send + 'static,
    ) -> LookupResult {
        let mut result = {
            let mut lookups = self.lookups.lock();
            let entry = lookups.entry(host.to_owned());
            entry.or_insert_with(|| self.start(host, lookup)).clone()
        };
        let found = result.wait_for(Option::is_some).await;
        let found = found.ok().and_then(|found| found.clone());
        found.unwrap_or_else(|| Err("the lookup was canceled".to_owned()))
    }

    fn start(
        &self,
        host: &str,
        lookup: impl Future<Output = LookupResult> + Send + 'static,
    ) -> Lookup {
        let (sender, receiver) = watch::channel(None);
        let (lookups, host) = (self.lookups.clone(), host.to_owned());
        let last_known = self.last_known.clone();
        spawn_on(&self.runtime, async move {
            let start = Instant::now();
            let found = lookup.await;
            let is_kept = found.as_ref().is_ok_and(|it| !it.is_empty());
            match &found {
                Ok(found) if is_kept && found.len() <= REMEMBERED_MAX => {
                    last_known.lock().insert(host.clone(), found.clone());
                }
                Ok(_) => drop(last_known.lock().remove(&host)),
                Err(_) => {}
            }
            sender.send_replace(Some(found));
            if is_kept {
                sleep(LIFETIME_MAX.min(start.elapsed() * LIFETIME_FACTOR)).await;
            }
            lookups.lock().remove(&host);
        });
        receiver
    }
}

/// Converts a lookup's result to a non-empty list of addresses, or an error.
pub(super) fn addresses(host: &str, found: LookupResult) -> io::Result<Vec<IpAddr>> {
    let reason = match found {
        Ok(found) if !found.is_empty() => return Ok(found),
        Ok(_) => "no such host".to_owned(),
        Err(reason) => reason,
    };
    Err(io::Error::other(format!("lookup {host}: {reason}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Connects to a host that listens only on 10.0.0.N, where N is `listening`. Returns N if it was reached, and how
    /// many milliseconds the attempt took.
    async fn connect(
        lookups: &SharedLookups,
        (delay_ms, found): (u64, Result<&[u8], ()>),
        listening: u8,
    ) -> (Option<u8>, u128) {
        sleep(LIFETIME_MAX * 2).await;
        let address = |last: &u8| IpAddr::from([10, 0, 0, *last]);
        let found = found.map(|it| Vec::from_iter(it.iter().map(address)));
        let lookup =
            sleep(Duration::from_millis(delay_ms)).map(|()| found.map_err(|()| String::new()));
        let dial = async |all: Vec<IpAddr>| match all.contains(&address(&listening)) {
            true => Ok(listening),
            false => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        let begun = Instant::now();
        let dialed = lookups.connect("peer", lookup, dial).await.ok();
        let reached = dialed.map(|(Dialed::Current(it) | Dialed::LastKnown(it))| it);
        (reached, begun.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn last_known_address_is_dialed_while_the_name_server_is_slow_or_fails() {
        let lookups = SharedLookups::new(Handle::current());
        for (lookup, listening, expected) in [
            ((4000, Ok(&[1][..])), 1, (Some(1), 4000)),
            ((4000, Ok(&[1])), 1, (Some(1), 50)),
            ((1, Err(())), 1, (Some(1), 1)),
            // The host has moved.
            ((4000, Ok(&[2])), 2, (Some(2), 4000)),
            ((1, Ok(&[3])), 2, (None, 1)),
            // The host is gone, and its address is forgotten.
            ((1, Ok(&[])), 3, (None, 1)),
            ((4000, Err(())), 3, (None, 4000)),
        ] {
            assert_eq!(connect(&lookups, lookup, listening).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn suggestion_counts_only_until_a_lookup_has_ended() {
        let lookups = SharedLookups::new(Handle::current());
        let suggest = |last| lookups.suggest("peer", vec![IpAddr::from([10, 0, 0, last])]);
        suggest(1);
        assert_eq!(connect(&lookups, (4000, Ok(&[2])), 1).await, (Some(1), 50));
        sleep(LIFETIME_MAX).await;
        suggest(1);
        assert_eq!(connect(&lookups, (4000, Ok(&[2])), 2).await, (Some(2), 50));
    }
}
