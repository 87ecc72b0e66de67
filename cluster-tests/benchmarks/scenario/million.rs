//! Rows 8, 9, 12 and 13 in `goals.rs`: a million keys of 256 bytes on three members.

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, approximate, closed_loop};
use crate::setup::{Running, Setup};
use anyhow::{Context as _, Result};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::cluster::process;
use std::time::{Duration, Instant};

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let keys = Keys::new(if setup.quick { 100_000 } else { 1_000_000 });
    let size = if setup.quick { "100k" } else { "1M" };
    let mut figures = Figures::default();
    let mut servers = setup.start(3, &[]).await?;

    let before = servers.spent()?;
    let wall = servers.fill(keys, 0).await?.as_secs_f64();
    let count = approximate(keys.count);
    figures.add("bulk load, keys", Unit::PerSecond, count / wall);
    let spent = servers.spent()?;
    let per_key = spent.servers_us(before, count);
    figures.add("bulk load, servers per key", Unit::Micros, per_key);
    let per_key = spent.client_us(before, count);
    figures.add("bulk load, client per key", Unit::Micros, per_key);

    let memory = memory(&mut servers)?;
    figures.add(format!("memory at {size} keys"), Unit::Megabytes, memory);

    for (call, clients) in [(Call::List(1000), 1), (Call::Put, 64), (Call::Get, 64)] {
        let nodes = servers.leader_first();
        let connections = servers.connections(&nodes, clients).await?;
        let callers = KvCaller::many(&connections, call, keys, clients);
        let (callers, _) = closed_loop(callers, Setup::WARM_UP).await?;
        let (_, measured) = servers.measured(callers, setup.duration).await?;
        let name = match call {
            Call::List(limit) => format!("list of {limit} out of {size}"),
            other => format!("{} c={clients} out of {size}", other.name()),
        };
        let rate = measured.outcome.per_second();
        figures.add(
            format!("{name}, servers"),
            Unit::Micros,
            measured.servers_us,
        );
        figures.add(format!("{name}, rate"), Unit::PerSecond, rate);
    }

    let follower = *servers.followers().first().context("no follower")?;
    for (name, kill) in [("", false), (" after kill -9", true)] {
        let serving = restart(&mut servers, follower, kill).await?;
        figures.add(
            format!("restart at {size} keys{name}"),
            Unit::Seconds,
            serving.as_secs_f64(),
        );
    }
    Ok(figures)
}

/// The members' mean resident memory.
fn memory(servers: &mut Running) -> Result<f64> {
    let nodes = servers.nodes();
    let mut sum = 0.0;
    for node in &nodes {
        sum += servers.resident_mb(*node)?;
    }
    Ok(sum / approximate(nodes.len() as u64))
}

/// Restarts a member, and returns the time from its start to its first linearizable read.
async fn restart(servers: &mut Running, node: usize, kill: bool) -> Result<Duration> {
    let cluster = servers.cluster()?;
    let member = cluster.member(node)?;
    if kill {
        member.kill();
    } else {
        process::terminate(member, CLUSTER_TIMEOUT).await?;
    }
    let start = Instant::now();
    member.start()?;
    cluster.wait_serving(&[node], CLUSTER_TIMEOUT).await?;
    Ok(start.elapsed())
}
