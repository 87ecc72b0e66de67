//! Rows 25 and 26 in `goals.rs`: what scrubbing 2 GB adds to puts, and how long a member takes to replace that state.

use super::join::{CALLERS, KEYS, puts};
use crate::figures::{Figures, Unit};
use crate::setup::{Running, Setup};
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::metrics::metric;
use quorate_fault_injection::damage::Part;
use std::time::Instant;

const TURNS: usize = 15;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = setup
        .start(3, &["--quota-backend-bytes=17179869184"])
        .await?;
    servers.fill(KEYS, 0).await?;
    servers.wait_until_idle().await?;
    // Measure without and with scrubbing in turn, several times, because a single p99 varies a lot. An interval of 1 s
    // makes all members scrub continuously, on one shared disk.
    let mut p99s = [Vec::new(), Vec::new()];
    for _ in 0..TURNS {
        p99s[0].push(put_p99(setup, &mut servers, "--scrub-interval=0s").await?);
        p99s[1].push(put_p99(setup, &mut servers, "--scrub-interval=1s").await?);
    }
    let [usual, scrubbing] = p99s.map(|mut all| {
        all.sort_by(f64::total_cmp);
        all[TURNS / 2]
    });
    figures.add("no scrubbing, p99", Unit::Millis, usual);
    figures.add("scrubbing, p99 ratio", Unit::Ratio, scrubbing / usual);

    let node = servers.followers()[0];
    let cluster = servers.cluster()?;
    cluster.member(node)?.kill();
    let dir = cluster.data_dir(node).join("member");
    // Delete a table from the snapshot as well as from the state, so that the member can't repair itself locally.
    for part in [Part::State, Part::Snapshot] {
        let oldest = part.files(&dir)?.into_iter().next();
        std::fs::remove_file(oldest.context("there is no table")?)?;
    }
    let start = Instant::now();
    cluster.member(node)?.start()?;
    cluster.wait_serving(&[node], CLUSTER_TIMEOUT * 10).await?;
    figures.add(
        "repair of 2 GB, took",
        Unit::Seconds,
        start.elapsed().as_secs_f64(),
    );
    let repairs = metric(&servers.address(node)?, "quorate_repairs_total").await?;
    ensure!(repairs == 1, "the member reports {repairs} repairs");
    Ok(figures)
}

async fn put_p99(setup: &Setup, servers: &mut Running, flag: &str) -> Result<f64> {
    let (all, cluster) = (servers.nodes(), servers.cluster()?);
    cluster.restart_with(flag).await?;
    servers.leader = cluster.wait_leader(&all, CLUSTER_TIMEOUT).await?;
    let connections = servers.connections(&servers.followers(), CALLERS).await?;
    puts(&connections, Setup::WARM_UP).await?;
    let p99 = puts(&connections, setup.duration).await?.quantile_ms(0.99);
    Ok(p99)
}
