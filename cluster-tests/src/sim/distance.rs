//! Checks that an idle cluster with high latency between its members keeps its leader.
//!
//! No client writes, because acknowledged entries would hide lost heartbeats.

use super::channels;
use super::simulated_cluster::SimulatedCluster;
use super::world::{Setup, World};
use crate::cluster::link_state::{LinkState, LinkStates};
use crate::cluster::members::{ClusterMembers, wait_serving};
use crate::observe::STATUS_TIMEOUT;
use anyhow::{Result, ensure};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

const NODES: [usize; 3] = [1, 2, 3];
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
const JITTER_US: u64 = 4000;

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
    /// The observer stays close to every member, because its own timeouts are short.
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
        world.set_laboratory(async move { drop(sender.send(watch.await)) });
        while !world.tick()? {}
        verdict.try_recv()?
    }
}

async fn watch_leader(mut cluster: SimulatedCluster, time: Duration) -> Result<()> {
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
    Ok(())
}
