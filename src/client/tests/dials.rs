//! Tests of how often the client dials, and of what it makes of failed dials.

use super::member::{Act, member};
use crate::{Client, KeepAlive};
use quorate_base::env::network::BoxFuture;
use quorate_base::env::network_memory::MemoryNetwork;
use quorate_base::env::{Listener, Network, Stream};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// Counts the dials, and fails the TLS handshake of every host whose name starts with `rejects`.
#[derive(Default)]
struct Counted {
    memory: MemoryNetwork,
    dials: AtomicUsize,
}

impl Network for Counted {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.dials.fetch_add(1, Relaxed);
        match address.starts_with("rejects") {
            true => Box::pin(async { Err(io::Error::new(io::ErrorKind::InvalidData, "revoked")) }),
            false => self.memory.connect(address),
        }
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.memory.listen(address)
    }
}

fn client_of(endpoints: &[&str], limit: Duration) -> (Client, Arc<Counted>) {
    let counted = Arc::<Counted>::default();
    let network: Arc<dyn Network> = counted.clone();
    let endpoints = Vec::from_iter(endpoints.iter().map(|it| (*it).to_owned()));
    (Client::new(&network, &endpoints, limit, limit), counted)
}

fn success() -> Act {
    Act {
        answers: vec![Vec::new()],
        ending: Some((0, "")),
    }
}

#[tokio::test(start_paused = true)]
async fn all_waiting_callers_share_one_dial_or_two_a_second() {
    let (client, network) = client_of(&["a:1", "b:1", "c:1"], 5 * SECOND);
    let _watches = Vec::from_iter((0..20).map(|_| client.watch_prefix_after("k", 1)));
    let waiter = client.clone();
    tokio::spawn(async move { waiter.lock("job", SECOND).await.map(drop) });
    sleep(10 * SECOND).await;
    assert!(network.dials.swap(0, Relaxed) < 200);
    sleep(100 * SECOND).await;
    let dials = network.dials.load(Relaxed);
    assert!((300..=600).contains(&dials), "{dials}");
}

#[tokio::test(start_paused = true)]
async fn call_with_a_short_timeout_finds_a_member_that_is_back_after_a_long_outage() {
    let (client, network) = client_of(&["a:1"], SECOND / 4);
    for _ in 0..200 {
        client.get("k").await.unwrap_err();
    }
    member(&network.memory, "a:1", vec![success()]).await;
    client.get("k").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rejection_reaches_every_caller_unless_it_may_be_an_outage() {
    for endpoints in [&["rejects:1"][..], &["rejects:1", "down:1", "rejects:2"]] {
        let (client, _) = client_of(endpoints, 5 * SECOND);
        let mut keep_alive = KeepAlive::new(&client, 5);
        assert!(keep_alive.next().await.is_none());
        let all = async {
            let watched = client.watch_prefix_after("k", 1).next().await;
            [
                keep_alive.refusal().unwrap().clone(),
                watched.unwrap().unwrap_err(),
                client.lock("job", SECOND).await.err().unwrap(),
                client.snapshot().await.err().unwrap(),
                client.set("k", "v").await.unwrap_err().into_cause(),
            ]
        };
        for error in timeout(60 * SECOND, Box::pin(all)).await.unwrap() {
            assert!(error.is_tls_rejection() && !error.is_passing(), "{error}");
            assert!(error.to_string().contains("rejects:1: revoked"), "{error}");
        }
    }
    let (client, _) = client_of(&["rejects:1", "down:1", "down:2"], 5 * SECOND);
    let mut changes = client.watch_prefix_after("k", 1);
    assert!(timeout(60 * SECOND, changes.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn longest_duration_means_no_limit() {
    let (client, network) = client_of(&["a:1"], Duration::MAX);
    member(&network.memory, "a:1", vec![success(), success()]).await;
    client.set("k", "v").await.unwrap();
    assert!(KeepAlive::new(&client, 5).next().await.is_none());
    assert!(!KeepAlive::of_new_lease(&client, 5, i64::MAX, client.deadline()).has_timed_out());
}
