//! Row 24 in `goals.rs`: the overhead of archiving for clients, with a bucket that is healthy, slow or dead.
//!
//! The bucket is versitygw behind a proxy. It runs on the same machine, so its load affects the p99 latency, but not
//! the members' CPU time. The baseline without an archive is measured both before and after, so that a gradual slowdown
//! of the machine doesn't bias the comparison.

use super::steady::{KEYS, Load};
use crate::figures::{Figures, Unit};
use crate::setup::{Running, Setup};
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::layout::Layout;
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::cluster::process::{self, Process};
use lab_runs::metrics::metric;
use lab_runs::wait::until_ok;
use quorate_fault_injection::links::link_state::{Cut, LinkState, LinkStates};
use quorate_fault_injection::links::network_conditions::NetworkConditions;
use quorate_fault_injection::links::proxy::{Proxy, Source, Target};
use std::path::Path;
use tokio::net::TcpStream;

const MEMBERS: usize = 3;
/// The two ends of the proxy.
const CLUSTER: usize = 1;
const BUCKET: usize = 2;
const SECRET: &str = "benchmark";

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut plain = Load::new()?;
    without_archive(setup, &mut plain).await?;

    let (address, root) = (Layout::claim()?.client_address(1), setup.dir.join("bucket"));
    let gateway = start_gateway(&address, &root).await?;
    let conditions = NetworkConditions::new(0);
    let target = Target {
        node: BUCKET,
        address,
    };
    let proxy = Proxy::open("127.0.0.1:0", Source::Node(CLUSTER), target, &conditions).await?;
    let endpoint = format!("http://{}", proxy.address());
    let variables = [
        ("AWS_ACCESS_KEY_ID", SECRET),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("AWS_ENDPOINT_URL_S3", &endpoint),
        ("AWS_ALLOW_HTTP", "true"),
    ];
    let mut servers = setup
        .start_in(MEMBERS, &["--archive=s3://bench"], owned(&variables))
        .await?;
    servers.fill(KEYS, 0).await?;
    until_ok("the first base", CLUSTER_TIMEOUT, async || {
        is_archived(&servers).await
    })
    .await?;
    let slow = LinkState {
        delay_ms: 500,
        rate: Some(256 << 10),
        ..LinkState::default()
    };
    let mut loads = Vec::new();
    for (name, link) in [
        ("a healthy bucket", LinkState::default()),
        ("a slow bucket", slow),
        ("a dead bucket", LinkState::cut(Cut::Drop)),
    ] {
        let mut links = LinkStates::clear();
        links.worsen(CLUSTER, BUCKET, &link);
        conditions.set(&links);
        let mut load = Load::new()?;
        load.put(setup, &mut servers).await?;
        if link.is_clear() {
            is_archived(&servers).await?;
        }
        loads.push((name, load));
    }
    drop((servers, gateway));
    std::fs::remove_dir_all(root).context("erase the bucket")?;
    without_archive(setup, &mut plain).await?;

    let mut figures = Figures::default();
    plain.report("no archive", &mut figures);
    for (name, load) in loads {
        load.report(name, &mut figures);
        let ratio = load.cost_us() / plain.cost_us();
        figures.add(format!("{name}, servers ratio"), Unit::Ratio, ratio);
    }
    Ok(figures)
}

async fn without_archive(setup: &Setup, load: &mut Load) -> Result<()> {
    let mut servers = setup.start(MEMBERS, &[]).await?;
    servers.fill(KEYS, 0).await?;
    load.put(setup, &mut servers).await
}

async fn start_gateway(address: &str, root: &Path) -> Result<Process> {
    std::fs::create_dir_all(root.join("bench")).context("make the bucket")?;
    let directory = root.display().to_string();
    let arguments = [
        "--port",
        address,
        "--quiet",
        "--keep-alive",
        "posix",
        &directory,
    ];
    let keys = [("ROOT_ACCESS_KEY", SECRET), ("ROOT_SECRET_KEY", SECRET)];
    let log = root.with_extension("log");
    let gateway = process::new("versitygw".into(), arguments.map(str::to_owned).into(), log);
    let mut gateway = gateway.with_environment(owned(&keys));
    gateway.start()?;
    until_ok("versitygw to listen", CLUSTER_TIMEOUT, async || {
        Ok(TcpStream::connect(address).await?)
    })
    .await?;
    Ok(gateway)
}

/// Checks that archiving works, because a broken archive would appear to cost nothing.
async fn is_archived(servers: &Running) -> Result<()> {
    let leader = servers.address(servers.leader)?;
    for name in [
        "quorate_archive_oldest_timestamp_seconds",
        "quorate_archive_reachable",
    ] {
        ensure!(metric(&leader, name).await? > 0, "{name} is 0");
    }
    Ok(())
}

fn owned(variables: &[(&str, &str)]) -> Vec<(String, String)> {
    variables
        .iter()
        .map(|it| (it.0.into(), it.1.into()))
        .collect()
}
