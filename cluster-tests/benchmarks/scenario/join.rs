//! Row 18 in `goals.rs`: a member joins a cluster that holds 2 GB, while clients put at a fixed rate.
//!
//! Only Quorate runs this, because etcd's default quota is 2 GB. For comparison, the disk's raw speed is measured just
//! before, by writing and syncing a file of the same size three times. All members share that disk.

use crate::connection::Connection;
use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, Outcome, approximate, closed_loop};
use crate::open::{Arrivals, open_loop};
use crate::setup::{Running, Setup};
use anyhow::{Context as _, Result};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use quorate_proto::etcdserverpb::MemberAddRequest;
use std::cell::Cell;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) const KEYS: Keys = Keys {
    count: 200_000,
    value_bytes: 10_240,
};
const BYTES: u64 = KEYS.count * KEYS.value_bytes as u64;
/// The keys that clients put during the join.
const SMALL: Keys = Keys::new(10_000);
const PER_SECOND: f64 = 2_000.0;
pub(super) const CALLERS: usize = 1_000;
/// The load runs in slices of this length until the new member serves.
const SLICE: Duration = Duration::from_secs(2);

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = setup
        .start(3, &["--quota-backend-bytes=17179869184"])
        .await?;
    servers.fill(KEYS, 0).await?;
    servers.wait_until_idle().await?;
    // Measure the disk after the bulk load, in the state that the new member will find it. A disk that has been idle
    // for long is faster.
    let disk = usual_speed(&setup.dir)?;
    let connections = servers.connections(&servers.followers(), CALLERS).await?;
    let warm = KvCaller::many(&connections, Call::Put, SMALL, 64);
    closed_loop(warm, Setup::WARM_UP).await?;
    let usual = puts(&connections, setup.duration).await?.quantile_ms(0.99);

    let start = Instant::now();
    let joined = join(&mut servers).await?;
    let cluster = servers.cluster()?;
    let is_serving = Cell::new(false);
    let serving = async {
        let serving = cluster.wait_serving(&[joined], CLUSTER_TIMEOUT * 10).await;
        is_serving.set(true);
        serving.map(|()| start.elapsed())
    };
    let (meanwhile, took) = tokio::join!(puts_until(&connections, &is_serving), serving);
    let took = took?.as_secs_f64();
    let rate = approximate(BYTES) / 1e6 / took;
    let mut add =
        |what: &str, unit, value| figures.add(format!("snapshot of 2 GB, {what}"), unit, value);
    add("took", Unit::Seconds, took);
    add("rate", Unit::MegabytesPerSecond, rate);
    add("disk alone", Unit::MegabytesPerSecond, disk);
    add("share of the disk", Unit::Ratio, rate / disk);
    add(
        "p99 ratio",
        Unit::Ratio,
        meanwhile?.quantile_ms(0.99) / usual,
    );
    Ok(figures)
}

pub(super) async fn puts(connections: &[Connection], duration: Duration) -> Result<Outcome> {
    let callers = KvCaller::many(connections, Call::Put, SMALL, CALLERS);
    let arrivals = Arrivals {
        per_second: PER_SECOND,
        duration,
    };
    open_loop(callers, arrivals)
        .await?
        .outcome
        .ensure_no_errors()
}

pub(super) async fn puts_until(
    connections: &[Connection],
    is_done: &Cell<bool>,
) -> Result<Outcome> {
    let mut all = Outcome::new()?;
    while !is_done.get() {
        all.add(&puts(connections, SLICE).await?)?;
    }
    Ok(all)
}

/// Adds and starts a member. Returns its number.
pub(super) async fn join(servers: &mut Running) -> Result<usize> {
    let mut client = servers.connect(servers.leader).await?.cluster();
    let cluster = servers.cluster()?;
    let node = cluster.prepare_member().await?;
    let request = MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(node)],
        is_learner: false,
    };
    client.member_add(request).await.context("add a member")?;
    cluster.member(node)?.start()?;
    Ok(node)
}

/// The median of three measurements, because some disks vary threefold from one moment to the next.
fn usual_speed(dir: &Path) -> Result<f64> {
    let mut looks = [disk(dir)?, disk(dir)?, disk(dir)?];
    looks.sort_by(f64::total_cmp);
    Ok(looks[1])
}

/// The disk's speed in MB/s when writing one large file.
fn disk(dir: &Path) -> Result<f64> {
    static CHUNK: [u8; 1 << 20] = [7; 1 << 20];
    let path = dir.join("disk");
    let start = Instant::now();
    let mut file = std::fs::File::create(&path).context("make a file")?;
    let chunks = BYTES >> 20;
    for _ in 0..chunks {
        file.write_all(&CHUNK).context("write")?;
    }
    file.sync_all().context("sync")?;
    let took = start.elapsed().as_secs_f64();
    std::fs::remove_file(&path).context("remove the file")?;
    Ok(approximate(chunks << 20) / 1e6 / took)
}
