//! One run: loads a control plane's objects into a new cluster, sends its traffic, and judges every minute.

use super::api_server::ApiServer;
use super::limits::{self, Latencies};
use super::requests::{API_SERVERS, Resource, get};
use super::traffic::{State, Traffic, Work};
use super::watchers::{Watch, restart};
use crate::figures::{Figures, Unit};
use crate::load::{approximate, put_all, put_op};
use crate::setup::{Running, Setup};
use crate::system::System;
use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::cluster::process::peak_resident_bytes;
use lab_runs::wait::until_ok;
use quorate_proto::etcdserverpb::TxnRequest;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until, timeout_at};

const FLAGS: [&str; 2] = [
    "--quota-backend-bytes=17179869184",
    "--watch-progress-notify-interval=5s",
];
/// kubeadm sets this snapshot count, and also the progress interval in `FLAGS`. The compaction batches are small
/// because each one blocks etcd's writes. With the default of 1,000 revisions, etcd misses the latency limits at any
/// cluster size.
const ETCD_FLAGS: [&str; 2] = ["--snapshot-count=10000", "--compaction-batch-limit=100"];
const IDLE_WATCHES: usize = 50;
const OBJECTS_PER_FILL: u32 = 64;

/// All times are in seconds from the start of the traffic.
#[derive(Clone, Copy)]
pub(super) struct Length {
    warm_up: u64,
    list_at: u64,
    end: u64,
    compact_every: u64,
}

impl Length {
    pub(super) const FULL: Self = Self {
        warm_up: 600,
        list_at: 720,
        end: 1200,
        compact_every: 300,
    };
    /// As in a full-length run, the warm-up includes the first compaction, which must process the whole bulk load.
    pub(super) const SEARCH: Self = Self {
        warm_up: 60,
        list_at: 86,
        end: 180,
        compact_every: 40,
    };
    pub(super) const QUICK: Self = Self {
        warm_up: 12,
        list_at: 21,
        end: 52,
        compact_every: 20,
    };
}

type Tasks = JoinSet<Result<()>>;
/// How many events each watcher has received.
type Received = Vec<(Resource, Arc<AtomicU64>)>;

/// Returns whether the store met the latency limits. The run ends after the first minute in which it misses a limit.
pub(super) async fn run(
    setup: &Setup,
    nodes: u32,
    length: Length,
    figures: &mut Figures,
) -> Result<bool> {
    let mut flags = FLAGS.to_vec();
    if setup.system == System::Etcd {
        flags.extend(ETCD_FLAGS);
    }
    let mut servers = setup.start_with_tls(3, &flags).await?;
    let state = fill(&servers, nodes).await?;
    // A follower can be seconds behind after the bulk load.
    for node in servers.nodes() {
        let connection = servers.connect(node).await?;
        until_ok("a member to catch up", CLUSTER_TIMEOUT * 10, async || {
            Ok(connection.kv().range(get("any".into())).await?)
        })
        .await?;
    }
    let mut watchers = watch_idle_prefixes(&servers, state.revision).await?;
    let mut api_servers = Vec::new();
    for number in 0..API_SERVERS {
        api_servers.push(ApiServer::connect(&servers, number).await?);
    }
    let start = Instant::now();
    let traffic = Arc::new(Traffic {
        nodes,
        api_servers,
        start,
        end: start + Duration::from_secs(length.end),
        period: Duration::from_secs(length.compact_every),
        state: state.into(),
        event_leases: Default::default(),
    });
    let received = watch(&traffic, &mut watchers).await?;
    let mut found = Figures::default();
    let all = async {
        let list = list_once(&servers, &traffic, length)?;
        let judged = judge(&mut servers, &traffic, length, &mut found);
        let (list, (), term) = tokio::try_join!(list, send(&traffic, &received), judged)?;
        // The last minute includes the responses that came after the end.
        end_minute(&traffic, term).map(|()| list)
    };
    let verdict = tokio::select! {
        verdict = Box::pin(all) => verdict,
        Some(ended) = watchers.join_next() => ended?.map(|()| Duration::ZERO),
    };
    let name = format!("{nodes} nodes for {} s", length.end);
    match &verdict {
        Ok(list) => {
            println!("    {name}: passed");
            found.add("list", Unit::Seconds, list.as_secs_f64());
            add_sizes(&mut servers, &mut found)?;
            for (measure, p99) in &traffic.state.lock().latencies.worst {
                found.add(
                    format!("{measure:?} p99").to_lowercase(),
                    Unit::Millis,
                    p99.as_secs_f64() * 1e3,
                );
            }
        }
        Err(miss) => println!("    {name}: missed after {:.0?}: {miss:#}", start.elapsed()),
    }
    found.add("passed", Unit::Times, verdict.is_ok().into());
    for figure in found {
        figures.add(
            format!("{name}, {}", figure.name),
            figure.unit,
            figure.value,
        );
    }
    Ok(verdict.is_ok())
}

async fn fill(servers: &Running, nodes: u32) -> Result<State> {
    let (connection, mut state) = (servers.connect(servers.leader).await?, State::default());
    for resource in Resource::ALL {
        let count = resource.count(nodes);
        let requests = (0..count)
            .step_by(OBJECTS_PER_FILL as usize)
            .map(async |first| {
                let objects = first..count.min(first + OBJECTS_PER_FILL);
                let puts = objects
                    .clone()
                    .map(|it| put_op(resource.key(it), resource.value(it, Duration::ZERO)));
                let request = TxnRequest {
                    success: puts.collect(),
                    ..TxnRequest::default()
                };
                anyhow::Ok(vec![
                    put_all(&mut connection.kv(), request).await?;
                    objects.len()
                ])
            });
        state.revisions[resource as usize] =
            stream::iter(requests).buffered(4).try_concat().await?;
    }
    state.revision = state.revisions.iter().flatten().copied().max().unwrap_or(0);
    Ok(state)
}

async fn watch_idle_prefixes(servers: &Running, revision: i64) -> Result<Tasks> {
    let mut watchers = Tasks::new();
    for node in servers.nodes() {
        for number in 0..IDLE_WATCHES {
            let (connection, folder) = (
                servers.connect(node).await?,
                format!("/registry/idle-{number}"),
            );
            let mut watch = Watch::open(&connection, &folder, revision, stream::empty()).await?;
            watchers.spawn(async move {
                loop {
                    ensure!(watch.next().await?.is_empty(), "{folder} has an event");
                }
            });
        }
    }
    Ok(watchers)
}

async fn watch(traffic: &Arc<Traffic>, watchers: &mut Tasks) -> Result<Received> {
    let (mut received, revision) = (Received::new(), traffic.state.lock().revision);
    for (number, server) in traffic.api_servers.iter().enumerate() {
        for resource in Resource::WATCHED {
            let connection = server.connection(resource);
            let progress = server.cache(resource).progress_requests();
            let watch = Watch::open(connection, resource.folder(), revision, progress).await?;
            let seen = Arc::new(AtomicU64::new(0));
            watchers.spawn(watch.follow(traffic.clone(), number, resource, seen.clone()));
            received.push((resource, seen));
        }
    }
    Ok(received)
}

/// Sends all traffic, and then checks that every watcher has received every write.
async fn send(traffic: &Arc<Traffic>, received: &Received) -> Result<()> {
    let mut loops = Tasks::from_iter(Work::ALL.map(|work| traffic.clone().run(work)));
    let deadline = traffic.end + limits::SLOWEST;
    while let Some(done) = timeout_at(deadline, loops.join_next())
        .await
        .context("a call got no response")?
    {
        done??;
    }
    let writes = traffic.state.lock().writes;
    until_ok("the last events", limits::SLOWEST, async || {
        for (resource, seen) in received {
            let (seen, written) = (seen.load(Ordering::Relaxed), writes[*resource as usize]);
            ensure!(
                seen == written,
                "{seen} events for {written} writes of {resource:?}"
            );
        }
        Ok(())
    })
    .await
}

fn list_once(
    servers: &Running,
    traffic: &Arc<Traffic>,
    length: Length,
) -> Result<impl Future<Output = Result<Duration>> + use<>> {
    let (traffic, tls, endpoints) = (
        traffic.clone(),
        servers.tls.clone().unwrap_or_default(),
        servers.endpoints()?,
    );
    Ok(async move {
        sleep_until(traffic.start + Duration::from_secs(length.list_at)).await;
        let took = spawn_blocking(move || restart(&traffic, &tls, &endpoints)).await??;
        ensure!(took <= limits::LIST, "the list took {took:.0?}");
        Ok(took)
    })
}

/// Checks the limits after each minute, and measures the CPU time. The caller checks the last minute, once its late
/// responses have arrived. Returns the Raft term at the end of the warm-up.
async fn judge(
    servers: &mut Running,
    traffic: &Traffic,
    length: Length,
    figures: &mut Figures,
) -> Result<u64> {
    let begun = traffic.start + Duration::from_secs(length.warm_up);
    sleep_until(begun).await;
    traffic.state.lock().latencies = Latencies::default();
    let (before, term) = (servers.spent()?, traffic.state.lock().term);
    for second in (length.warm_up..length.end).step_by(60).skip(1) {
        sleep_until(traffic.start + Duration::from_secs(second)).await;
        end_minute(traffic, term)?;
    }
    sleep_until(traffic.end).await;
    let (after, micros) = (servers.spent()?, begun.elapsed().as_secs_f64() * 1e6);
    figures.add(
        "cores of the members",
        Unit::Ratio,
        after.servers_us(before, micros),
    );
    figures.add(
        "cores of the generator",
        Unit::Ratio,
        after.client_us(before, micros),
    );
    Ok(term)
}

fn end_minute(traffic: &Traffic, term: u64) -> Result<()> {
    let mut state = traffic.state.lock();
    ensure!(state.term == term, "there was an election");
    state.latencies.end_minute()
}

fn add_sizes(servers: &mut Running, figures: &mut Figures) -> Result<()> {
    let mut memory = 0;
    for node in servers.nodes() {
        memory = memory.max(peak_resident_bytes(servers.cluster()?.member(node)?)?);
    }
    figures.add(
        "peak memory of a member",
        Unit::Megabytes,
        approximate(memory) / 1e6,
    );
    figures.add(
        "disk of a member",
        Unit::Megabytes,
        approximate(servers.disk_bytes()?) / 1e6,
    );
    Ok(())
}
