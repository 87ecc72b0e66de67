//! Hundreds of clients ask one member for far more than its memory holds, and many of them stop reading.
//!
//! Their calls may fail. But every member must stay within its limit, and a small client must keep its lease.

use super::limited;
use crate::connection::Connection;
use crate::figures::{Figures, Unit};
use crate::load::{Call, Caller, Keys, KvCaller, Outcome, approximate, closed_loop};
use crate::setup::Setup;
use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use futures_util::stream;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, SnapshotRequest,
    WatchCreateRequest, WatchRequest,
};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Status;

const LIMIT: u64 = 256 << 20;
/// 40 MB of values. Writes of `LARGE` overwrite a few of these keys.
const LISTED: Keys = Keys {
    count: 4_000,
    value_bytes: 10_000,
};
const LARGE: Keys = Keys {
    count: 7,
    value_bytes: 1_400_000,
};
/// How long a client of the crowd keeps a call open.
const PATIENCE: Duration = Duration::from_secs(10);
const LEASE_SECONDS: i64 = 5;

#[derive(Clone, Copy, Debug)]
enum Habit {
    Lists,
    Pages,
    StallsList,
    WatchesHistory,
    /// The watch starts at this revision.
    StallsWatch(i64),
    WritesLargeValues,
    TakesBackups,
}

const CROWD: [(Habit, u64); 8] = [
    (Habit::Lists, 60),
    (Habit::Pages, 40),
    (Habit::StallsList, 20),
    (Habit::WatchesHistory, 50),
    (Habit::StallsWatch(1), 40),
    (Habit::StallsWatch(0), 40),
    (Habit::WritesLargeValues, 100),
    (Habit::TakesBackups, 4),
];

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = limited::start(setup, LIMIT).await?;
    servers.fill(LISTED, 0).await?;
    let duration = 4 * setup.duration;
    for (role, node) in ["leader", "follower"]
        .into_iter()
        .zip(servers.leader_first())
    {
        let mut groups = Vec::new();
        for (habit, count) in CROWD {
            let mut clients = Vec::new();
            for seed in 0..count {
                let connection = servers.connect(node).await?;
                clients.push(Greedy {
                    connection,
                    habit,
                    seed,
                });
            }
            groups.push(closed_loop(clients, duration));
        }
        // Run the small client on its own thread, because the crowd keeps this thread busy and would delay it.
        let address = servers.address(node)?;
        let small = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            runtime.block_on(keep_lease(&address, duration))
        });
        let outcomes = try_join_all(groups).await?;
        let name = format!("crowd on the {role}");
        limited::check(&mut servers, LIMIT, &name, &mut figures)?;
        for ((habit, _), (_, outcome)) in CROWD.iter().zip(outcomes) {
            let (done, failed) = (outcome.count(), approximate(outcome.failed()));
            let is_essential = matches!(
                habit,
                Habit::Lists | Habit::Pages | Habit::WritesLargeValues
            );
            ensure!(
                done > 0.0 || !is_essential,
                "{habit:?}: {:?}",
                outcome.errors
            );
            figures.add(format!("{name}, {habit:?} done"), Unit::Times, done);
            figures.add(format!("{name}, {habit:?} failed"), Unit::Times, failed);
        }
        let small = small.await?.context("the small client")?;
        figures.add(
            format!("{name}, small client's longest wait"),
            Unit::Seconds,
            small.gap.as_secs_f64(),
        );
    }
    Ok(figures)
}

struct Greedy {
    connection: Connection,
    habit: Habit,
    seed: u64,
}

impl Caller for Greedy {
    async fn call(&mut self) -> Result<(), Status> {
        // One client of each listing group waits longer. If all had the same timeout, the client at the front of the
        // server's queue would always be about to give up, and success would depend on luck.
        let patience = match (self.habit, self.seed) {
            (Habit::Lists | Habit::Pages, 0) => 6 * PATIENCE,
            _ => PATIENCE,
        };
        let done = timeout(patience, self.act()).await;
        done.map_err(|_| Status::deadline_exceeded("the client gave up"))?
    }
}

impl Greedy {
    async fn act(&self) -> Result<(), Status> {
        let connection = &self.connection;
        let all = RangeRequest {
            key: "bench/".into(),
            range_end: "bench0".into(),
            ..RangeRequest::default()
        };
        let watch = |start_revision| {
            let create = WatchCreateRequest {
                key: all.key.clone(),
                range_end: all.range_end.clone(),
                start_revision,
                prev_kv: true,
                ..WatchCreateRequest::default()
            };
            stream::iter([WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create)),
            }])
        };
        match self.habit {
            Habit::Lists => {
                let pairs = connection.kv().range(all).await?.into_inner().kvs.len();
                assert_eq!(pairs as u64, LISTED.count, "a list is incomplete");
            }
            Habit::Pages => {
                KvCaller::new(connection, Call::List(100), LISTED, self.seed)
                    .call()
                    .await?;
            }
            Habit::WritesLargeValues => {
                KvCaller::new(connection, Call::Put, LARGE, self.seed)
                    .call()
                    .await?;
            }
            Habit::StallsList => {
                let _unread = connection.unread("/etcdserverpb.KV/Range", &all).await?;
                sleep(PATIENCE / 2).await;
            }
            Habit::WatchesHistory => {
                let mut responses = connection.watch().watch(watch(1)).await?.into_inner();
                for _ in 0..10 {
                    responses.message().await?;
                }
            }
            Habit::StallsWatch(start) => {
                // Watchers that stall at different times hold different events.
                sleep(Duration::from_millis(100 * self.seed)).await;
                let _unread = connection.watch().watch(watch(start)).await?;
                sleep(PATIENCE / 2).await;
            }
            Habit::TakesBackups => {
                let mut pieces = connection
                    .maintenance()
                    .snapshot(SnapshotRequest {})
                    .await?
                    .into_inner();
                while pieces.message().await?.is_some() {}
            }
        }
        Ok(())
    }
}

async fn keep_lease(address: &str, duration: Duration) -> Result<Outcome> {
    let connection = Connection::dial(address).await?;
    let grant = LeaseGrantRequest {
        ttl: LEASE_SECONDS,
        id: 0,
    };
    let lease = connection.lease().lease_grant(grant).await?.into_inner().id;
    closed_loop(vec![Small { connection, lease }], duration)
        .await?
        .1
        .ensure_no_errors()
}

/// Renews its lease, writes a key with it, and reads the key. The write fails if the lease has expired.
struct Small {
    connection: Connection,
    lease: i64,
}

impl Caller for Small {
    async fn call(&mut self) -> Result<(), Status> {
        let (connection, lease) = (&self.connection, self.lease);
        let renewal = stream::iter([LeaseKeepAliveRequest { id: lease }]);
        connection
            .lease()
            .lease_keep_alive(renewal)
            .await?
            .into_inner()
            .message()
            .await?;
        let put = PutRequest {
            key: "small".into(),
            lease,
            ..PutRequest::default()
        };
        connection.kv().put(put).await?;
        let get = RangeRequest {
            key: "small".into(),
            ..RangeRequest::default()
        };
        connection.kv().range(get).await.map(drop)
    }
}
