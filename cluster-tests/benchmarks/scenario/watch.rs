//! Row 10 in `goals.rs`: the server's cost per event, with many watchers of one prefix on one member.
//!
//! Puts run in a closed loop, first without watchers and then with them. Every watcher must receive every put. The CPU
//! time of the first part is subtracted from the second, which leaves the watchers' cost.

use crate::connection::Connection;
use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, approximate, closed_loop};
use crate::setup::Setup;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::wait::{Attempt, until};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

const KEYS: Keys = Keys::new(10_000);
const WATCHERS: usize = 100;
const WRITERS: usize = 16;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = setup.start(1, &[]).await?;
    servers.fill(KEYS, 0).await?;
    let connections = servers.connections(&[1], WRITERS).await?;
    let writers = KvCaller::many(&connections, Call::Put, KEYS, WRITERS);
    let (writers, _) = closed_loop(writers, Setup::WARM_UP).await?;

    let (writers, alone) = servers.measured(writers, setup.duration).await?;

    let received = Arc::new(AtomicU64::new(0));
    // Watchers share connections, but each has its own stream.
    let connections = servers.connections(&[1], WATCHERS).await?;
    let mut watchers = watch(&connections, WATCHERS, &received).await?;
    let before = servers.spent()?;
    let start = Instant::now();
    let (_, outcome) = closed_loop(writers, setup.duration).await?;
    let outcome = outcome.ensure_no_errors()?;
    let expected = outcome.latencies_us.len() * WATCHERS as u64;
    wait_for_events(&received, expected).await?;
    let wall = start.elapsed().as_secs_f64();
    let after = servers.spent()?;
    let all = received.load(Ordering::Relaxed);
    ensure!(all == expected, "{all} events told of {expected}");
    watchers.shutdown().await;
    let events = approximate(expected);
    let mut add =
        |what: &str, unit, value| figures.add(format!("100 watchers, {what}"), unit, value);
    add("events", Unit::PerSecond, events / wall);
    add("puts", Unit::PerSecond, outcome.per_second());
    let all_us = after.servers_us(before, 1.0) - alone.servers_us * outcome.count();
    add("server per event", Unit::Micros, all_us / events);
    add(
        "client per event",
        Unit::Micros,
        after.client_us(before, events),
    );
    Ok(figures)
}

/// Opens one stream per watcher, and counts the events they receive.
pub(super) async fn watch(
    connections: &[Connection],
    count: usize,
    received: &Arc<AtomicU64>,
) -> Result<JoinSet<()>> {
    watch_from(0, connections, count, received).await
}

pub(super) async fn watch_from(
    start_revision: i64,
    connections: &[Connection],
    count: usize,
    received: &Arc<AtomicU64>,
) -> Result<JoinSet<()>> {
    let received = Arc::clone(received);
    let count_events = move |response: WatchResponse| {
        received.fetch_add(response.events.len() as u64, Ordering::Relaxed);
    };
    watch_with(start_revision, connections, count, count_events).await
}

pub(super) async fn watch_with(
    start_revision: i64,
    connections: &[Connection],
    count: usize,
    receive: impl Fn(WatchResponse) + Clone + Send + 'static,
) -> Result<JoinSet<()>> {
    let mut watchers = JoinSet::new();
    for connection in connections.iter().cycle().take(count) {
        let (requests, queue) = mpsc::channel(1);
        let create = WatchCreateRequest {
            key: Bytes::from_static(b"bench/"),
            range_end: Bytes::from_static(b"bench0"),
            start_revision,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        requests.send(request).await?;
        let responses = connection.watch().watch(ReceiverStream::new(queue)).await;
        let mut responses = responses.context("watch")?.into_inner();
        let created = responses.message().await.context("created")?;
        ensure!(created.is_some_and(|it| it.created), "it is not created");
        let receive = receive.clone();
        watchers.spawn(async move {
            // If a stream ends early, the caller notices the missing events.
            while let Ok(Some(response)) = responses.message().await {
                receive(response);
            }
            drop(requests);
        });
    }
    Ok(watchers)
}

pub(super) async fn wait_for_events(received: &AtomicU64, expected: u64) -> Result<()> {
    until(
        "every watcher to receive every put",
        CLUSTER_TIMEOUT,
        async || match received.load(Ordering::Relaxed) {
            all if all >= expected => Attempt::Ready(()),
            some => Attempt::NotYet(format!("{some} of {expected}")),
        },
    )
    .await
}
