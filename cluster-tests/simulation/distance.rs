//! Checks that an idle cluster with high latency between its members keeps its leader, and that a write then takes one
//! round trip.
//!
//! No client writes at first, because acknowledged entries would hide lost heartbeats.

use super::channels;
use super::simulated_cluster::SimulatedCluster;
use super::world::{Setup, World, client_url};
use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use lab_runs::cluster::link_state::{LinkState, LinkStates};
use lab_runs::cluster::members::{ClusterMembers, wait_serving};
use lab_runs::dial;
use lab_runs::observe::STATUS_TIMEOUT;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tonic::transport::Endpoint;

const NODES: [usize; 3] = [1, 2, 3];
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
const JITTER_US: u64 = 4000;
/// The most that jitter and disks add to a write.
const WRITE_OVERHEAD: Duration = Duration::from_millis(25);
const WRITES: u32 = 100;

#[derive(Debug, clap::Args)]
pub struct Distance {
    #[arg(long, default_value_t = 0)]
    pub seed: u64,
    /// The length of the run, in simulated seconds
    #[arg(long, default_value_t = 3600)]
    seconds: u64,
    /// The round-trip time between any two members, in milliseconds
    #[arg(long)]
    round_trip_ms: u32,
    /// Additional flags for the members
    #[arg(last = true)]
    flags: Vec<String>,
}

impl Distance {
    /// Delays only the links between members. The test harness keeps fast links to them, because its own timeouts are
    /// short.
    fn links(&self) -> LinkStates {
        let mut links = LinkStates::clear();
        let distant = LinkState {
            delay_ms: u64::from(self.round_trip_ms / 2),
            ..LinkState::default()
        };
        for from in NODES {
            for to in NODES.into_iter().filter(|to| *to != from) {
                links.worsen(from, to, &distant);
            }
        }
        links
    }

    /// Runs in this thread, with the members' files under `root`.
    pub fn simulate(&self, root: &Path, set_clock: fn(u64)) -> Result<()> {
        let setup = Setup {
            seed: self.seed,
            nodes: NODES.len(),
            latency_us: (0, JITTER_US),
            disk_us: (1000, 2000),
            snapshot_count: 10_000,
            flags: self.flags.clone(),
            root: root.to_owned(),
            ..Setup::default()
        };
        let mut world = World::new(setup, set_clock)?;
        world.fabric().set_links(&self.links());
        channels::connect_through(Arc::new(world.network()))?;
        let (sender, mut verdict) = oneshot::channel();
        let watch = watch_leader(world.cluster(), Duration::from_secs(self.seconds));
        let round_trip = Duration::from_millis(self.round_trip_ms.into());
        let check = async move { time_writes(watch.await?, round_trip).await };
        world.set_laboratory(async move { drop(sender.send(check.await)) });
        while !world.tick()? {}
        world.check_panics()?;
        verdict.try_recv()?
    }
}

/// Returns the leader.
async fn watch_leader(mut cluster: SimulatedCluster, time: Duration) -> Result<usize> {
    wait_serving(&mut cluster, &NODES, BOOTSTRAP_TIMEOUT).await?;
    let observers = NODES.iter().map(|node| cluster.observer(*node));
    let mut observers = observers.collect::<Result<Vec<_>>>()?;
    let first = observers[0].observe(false, STATUS_TIMEOUT).await?;
    let start = Instant::now();
    while start.elapsed() < time {
        sleep(Duration::from_secs(1)).await;
        for (node, observer) in NODES.iter().zip(&mut observers) {
            let seen = observer.observe(false, STATUS_TIMEOUT).await?;
            ensure!(
                seen.leader != 0 && (seen.leader, seen.term) == (first.leader, first.term),
                "after {:?}, n{node} reports leader {:x} in term {}; it was {:x} in term {}",
                start.elapsed(),
                seen.leader,
                seen.term,
                first.leader,
                first.term
            );
        }
    }
    for (node, observer) in NODES.into_iter().zip(&mut observers) {
        if observer.observe(false, STATUS_TIMEOUT).await?.member_id == first.leader {
            return Ok(node);
        }
    }
    bail!("no member is the leader {:x}", first.leader)
}

/// Checks that a write takes about one round trip, by starting ten writes per round trip. If the leader kept only one
/// entry in flight, the slowest write would take nearly two.
async fn time_writes(leader: usize, round_trip: Duration) -> Result<()> {
    let kv = KvClient::new(dial::lazily(&Endpoint::from_shared(client_url(leader))?));
    let put = async |number| {
        sleep(round_trip / 10 * number).await;
        let begun = Instant::now();
        kv.clone()
            .put(PutRequest {
                key: "k".into(),
                ..PutRequest::default()
            })
            .await?;
        anyhow::Ok(begun.elapsed())
    };
    // Don't time the first put, because it also opens the connection.
    put(0).await?;
    let slowest = try_join_all((0..WRITES).map(put))
        .await?
        .into_iter()
        .max()
        .unwrap_or_default();
    ensure!(
        slowest < round_trip * 9 / 8 + WRITE_OVERHEAD,
        "a write took {slowest:?}"
    );
    Ok(())
}
