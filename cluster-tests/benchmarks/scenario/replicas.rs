//! Rows 34 to 38 in `goals.rs`: what replicas cost and save, and how quickly one takes a dead voter's vote.
//!
//! etcd has no replicas, so it runs only the last part, which adds a voter.

use super::join::{self, CALLERS, puts};
use super::watch::{wait_for_events, watch};
use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, approximate, closed_loop};
use crate::setup::{Running, Setup};
use crate::system::System;
use crate::usage::{Counter, Usage};
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::run::machines::{add_replicas, start_empty};
use lab_runs::wait::until_ok;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const REPLACE_AFTER: Duration = Duration::from_secs(5);
/// The time for new members to finish their startup work, and to count as healthy.
const SETTLING: Duration = Duration::from_secs(6);
const WATCHERS: usize = 10_000;
const WATCHED_PUTS: u64 = 200;
const SMALL: Keys = Keys::new(1000);
/// 200 MB, which fits in etcd's default quota.
const MEDIUM: Keys = Keys {
    count: 20_000,
    ..join::KEYS
};

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    if setup.system == System::Quorate {
        idle(setup, &mut figures).await?;
        watchers(setup, &mut figures).await?;
        busy(setup, &mut figures).await?;
    }
    add_voter(setup, &mut figures).await?;
    Ok(figures)
}

/// Starts three voters. The replicas get the next numbers.
async fn start(setup: &Setup, replicas: usize) -> Result<Running> {
    let replace_after = format!("--replace-after={}s", REPLACE_AFTER.as_secs());
    let quota = "--quota-backend-bytes=17179869184";
    let flags = ["--allow-unproven-join", &replace_after, quota];
    let mut servers = setup.start(3, &flags).await?;
    add_replicas(servers.cluster()?, replicas).await?;
    Ok(servers)
}

async fn idle(setup: &Setup, figures: &mut Figures) -> Result<()> {
    let mut servers = start(setup, 0).await?;
    let alone = idle_usage(setup, &mut servers).await?;
    add_replicas(servers.cluster()?, 12).await?;
    let all = idle_usage(setup, &mut servers).await?;
    for (at, what) in ["CPU", "network"].into_iter().enumerate() {
        let name = format!("12 idle replicas, {what} ratio");
        figures.add(name, Unit::Ratio, all[at] / alone[at]);
    }
    Ok(())
}

/// The CPU time and the traffic of all members.
async fn idle_usage(setup: &Setup, servers: &mut Running) -> Result<[f64; 2]> {
    sleep(SETTLING).await;
    let (pids, addresses) = (servers.pids()?, servers.peer_addresses()?);
    let before = Usage::read(&pids, &addresses)?;
    sleep(setup.duration).await;
    let after = Usage::read(&pids, &addresses)?;
    Ok([Counter::CpuNanos, Counter::NetworkBytes].map(|it| after.since(&before, it)))
}

async fn watchers(setup: &Setup, figures: &mut Figures) -> Result<()> {
    let mut servers = start(setup, 4).await?;
    servers.fill(SMALL, 0).await?;
    let connections = servers.connections(&[servers.leader], 1).await?;
    let warm = KvCaller::many(&connections, Call::Put, SMALL, 1);
    closed_loop(warm, Setup::WARM_UP).await?;
    let leader = servers.leader;
    let own = leader_per_event(&mut servers, &[leader]).await?;
    let spread = leader_per_event(&mut servers, &[4, 5, 6, 7]).await?;
    figures.add(
        "10,000 watchers on the leader, leader per event",
        Unit::Micros,
        own,
    );
    figures.add(
        "10,000 watchers on replicas, leader ratio",
        Unit::Ratio,
        spread / own,
    );
    Ok(())
}

/// The leader's whole CPU time, in microseconds, for each event that watchers on `nodes` receive.
async fn leader_per_event(servers: &mut Running, nodes: &[usize]) -> Result<f64> {
    let received = Arc::new(AtomicU64::new(0));
    let connections = servers.connections(nodes, WATCHERS).await?;
    let mut watchers = watch(&connections, WATCHERS, &received).await?;
    servers.wait_until_idle().await?;
    let (leader, addresses) = (servers.leader, servers.peer_addresses()?);
    let mut kv = servers.connect(leader).await?.kv();
    let pid = servers
        .cluster()?
        .member(leader)?
        .pid()
        .context("the leader has exited")?;
    let before = Usage::read(&[pid], &addresses)?;
    for number in 0..WATCHED_PUTS {
        SMALL.fill(&mut kv, number..number + 1).await?;
        // Otherwise a busy member would send several events in one response.
        wait_for_events(&received, (number + 1) * WATCHERS as u64).await?;
    }
    let nanos = Usage::read(&[pid], &addresses)?.since(&before, Counter::CpuNanos);
    watchers.shutdown().await;
    Ok(nanos / 1e3 / approximate(WATCHED_PUTS * WATCHERS as u64))
}

/// On a cluster with 2 GB, one replica is frozen while another joins. Then a voter dies.
async fn busy(setup: &Setup, figures: &mut Figures) -> Result<()> {
    let mut servers = start(setup, 1).await?;
    servers.fill(join::KEYS, 0).await?;
    servers.wait_until_idle().await?;
    let mut followers = servers.followers();
    followers.retain(|it| *it <= 3);
    let connections = servers.connections(&followers, CALLERS).await?;
    puts(&connections, Setup::WARM_UP).await?;
    let usual = puts(&connections, setup.duration).await?.quantile_ms(0.99);

    let cluster = servers.cluster()?;
    cluster.member(4)?.pause()?;
    let newcomer = start_empty(cluster).await?;
    let is_serving = Cell::new(false);
    let serving = async {
        let serving = cluster
            .wait_serving(&[newcomer], CLUSTER_TIMEOUT * 10)
            .await;
        is_serving.set(true);
        serving
    };
    let (meanwhile, serving) = tokio::join!(join::puts_until(&connections, &is_serving), serving);
    serving?;
    let ratio = meanwhile?.quantile_ms(0.99) / usual;
    figures.add(
        "one replica frozen and one joining, p99 ratio",
        Unit::Ratio,
        ratio,
    );

    sleep(SETTLING).await;
    let took = swap(&mut servers, followers[0])
        .await?
        .saturating_sub(REPLACE_AFTER);
    figures.add(
        "swap at 2 GB, after the timeout",
        Unit::Seconds,
        took.as_secs_f64(),
    );
    Ok(())
}

/// Kills a follower. Returns the time until three live members vote, and the leader has committed that.
async fn swap(servers: &mut Running, follower: usize) -> Result<Duration> {
    let leader = servers.leader;
    let cluster = servers.cluster()?;
    let dead = cluster.observe(follower, false).await?.member_id;
    let mut observer = cluster.observer(leader)?.without_size();
    cluster.retire(follower)?;
    let died = Instant::now();
    until_ok("a replica to take the vote", CLUSTER_TIMEOUT, async || {
        let seen = observer.observe(false, CLUSTER_TIMEOUT).await?;
        let voters = &seen.voters;
        ensure!(
            voters.len() == 3 && !voters.contains(&dead),
            "the voters are {voters:x?}"
        );
        ensure!(
            seen.committed_index == seen.last_log_index,
            "the change is not committed"
        );
        Ok(died.elapsed())
    })
    .await
}

/// The CPU time of all members, from the addition until they are idle again.
async fn add_voter(setup: &Setup, figures: &mut Figures) -> Result<()> {
    let mut servers = setup.start(3, &[]).await?;
    servers.fill(MEDIUM, 0).await?;
    // etcd refuses a new member until the others have been connected for five seconds.
    sleep(SETTLING).await;
    servers.wait_until_idle().await?;
    let before = servers.spent()?;
    let node = join::join(&mut servers).await?;
    servers
        .cluster()?
        .wait_serving(&[node], CLUSTER_TIMEOUT)
        .await?;
    servers.wait_until_idle().await?;
    let seconds = servers.spent()?.servers_us(before, 1e6);
    figures.add("adding a member to 200 MB, servers", Unit::Seconds, seconds);
    Ok(())
}
