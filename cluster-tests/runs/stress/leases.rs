//! Ten thousand leases expire at once, among tens of thousands of live ones, while the old leader is paused. Puts must
//! continue, and exactly the leases that weren't renewed must expire. When the old leader resumes, it still believes
//! that it leads and its clock says that leases are overdue, but it must revoke none.

use super::Plan;
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use crate::member_client::MemberClient;
use crate::wait::until_ok;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, PutRequest, RangeRequest,
};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const LIVE_TTL: i64 = 3_600;
/// The leases that expire. The leader change resets their TTLs, so they all expire at once. The TTL must be long enough
/// for the first to survive until the last is granted, even on a busy machine.
const EXPIRING: Range<i64> = 200_000..210_000;
const EXPIRING_TTL: i64 = 20;
/// No lease may expire within this time after the leader change. It is less than the TTL, because the test notices the
/// change with a delay.
const EXPIRING_LIFE_MIN: Duration = Duration::from_secs(16);
/// The leases that are renewed continuously, through the members that aren't paused.
const KEPT: Range<i64> = 300_000..300_050;
const KEPT_TTL: i64 = 5;
const RENEW_EVERY: Duration = Duration::from_millis(300);
/// The number of concurrent grants.
const GRANTED_AT_ONCE: usize = 512;
const PUTTERS: usize = 4;
/// A sanity limit, not a performance target. A put that waited for all the revocations would take longer.
const PUT_MAX: Duration = Duration::from_secs(5);

/// Checks that exactly the right leases expire, and that puts don't stall meanwhile.
pub async fn run(plan: &Plan) -> Result<String> {
    let mut cluster = plan.cluster(3).await?;
    let all: Vec<usize> = cluster.nodes().collect();
    let old_leader = cluster.wait_leader(&all, CLUSTER_TIMEOUT).await?;
    let awake: Vec<usize> = all.into_iter().filter(|node| *node != old_leader).collect();
    let clients = awake
        .iter()
        .map(|node| cluster.client(*node, CLUSTER_TIMEOUT));
    let clients: Vec<MemberClient> = clients.collect::<Result<_>>()?;
    let mut client = clients.first().context("no member is running")?.clone();

    grant(&clients, 1..plan.leases + 1, LIVE_TTL, None).await?;
    grant(&clients, KEPT, KEPT_TTL, Some("kept")).await?;
    let renewals = Arc::new(AtomicU64::new(0));
    let mut keeper = JoinSet::new();
    keeper.spawn(keep(clients.clone(), Arc::clone(&renewals)));
    grant(&clients, EXPIRING, EXPIRING_TTL, Some("mortal")).await?;
    let kept = versions(&mut client, "kept").await?;
    ensure!(kept.len() == KEPT.count(), "{} keys are kept", kept.len());
    let expiring = count(&mut client, "mortal").await?;
    ensure!(
        expiring == EXPIRING.count(),
        "only {expiring} leases survived until all were granted"
    );

    cluster.member(old_leader)?.pause()?;
    cluster.wait_leader(&awake, CLUSTER_TIMEOUT).await?;
    let over = AtomicBool::new(false);
    let putters = (0..PUTTERS).zip(clients.iter().cycle());
    let putters = putters.map(|(number, client)| slowest_put(client.clone(), number, &over));
    let ends = async {
        let took = mass_expiry(&mut client).await;
        over.store(true, Ordering::Relaxed);
        took
    };
    let (took, puts) = tokio::try_join!(ends, try_join_all(putters))?;
    let slowest = puts.into_iter().max().unwrap_or_default();
    ensure!(slowest <= PUT_MAX, "a put took {slowest:?}");

    wake(&mut cluster, old_leader, &renewals).await?;
    ensure!(
        versions(&mut client, "kept").await? == kept && keeper.try_join_next().is_none(),
        "a lease that was renewed all the time was revoked"
    );
    let leases = client.lease.lease_leases(LeaseLeasesRequest {}).await?;
    let (left, live) = (leases.into_inner().leases.len(), plan.leases);
    ensure!(left == usize::try_from(live)? + KEPT.count(), "{left} live");
    keeper.shutdown().await;
    gone(&mut client, "kept").await?;
    Ok(format!(
        "{expiring} leases ended within {:.1} s beside {live} that live on, the slowest put took {} ms, and \
         the sleeper revoked none",
        took.as_secs_f64(),
        slowest.as_millis()
    ))
}

/// Grants leases, and attaches a key to each if there is a `prefix`. Failed requests are retried, because the leader
/// can change on a busy machine.
async fn grant(
    clients: &[MemberClient],
    ids: Range<i64>,
    ttl: i64,
    prefix: Option<&str>,
) -> Result<()> {
    let each = stream::iter(ids.zip(clients.iter().cycle())).map(anyhow::Ok);
    each.try_for_each_concurrent(GRANTED_AT_ONCE, async |(id, client)| {
        let (mut lease, mut kv) = (client.lease.clone(), client.kv.clone());
        until_ok("a lease", CLUSTER_TIMEOUT, async || {
            match lease.lease_grant(LeaseGrantRequest { ttl, id }).await {
                Err(refused) if refused.message() != "etcdserver: lease already exists" => {
                    Err(refused.into())
                }
                _ => Ok(()),
            }
        })
        .await?;
        let Some(prefix) = prefix else { return Ok(()) };
        let put = PutRequest {
            key: format!("{prefix}/{id}").into(),
            lease: id,
            ..PutRequest::default()
        };
        until_ok("a put", CLUSTER_TIMEOUT, async || {
            Ok(kv.put(put.clone()).await?)
        })
        .await?;
        Ok(())
    })
    .await
}

fn under(prefix: &str) -> RangeRequest {
    RangeRequest {
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
        ..RangeRequest::default()
    }
}

async fn count(client: &mut MemberClient, prefix: &str) -> Result<usize> {
    let request = RangeRequest {
        count_only: true,
        ..under(prefix)
    };
    Ok(usize::try_from(
        client.kv.range(request).await?.into_inner().count,
    )?)
}

/// Keys and their mod revisions, which reveal a key that was deleted and recreated.
async fn versions(client: &mut MemberClient, prefix: &str) -> Result<Vec<(Bytes, i64)>> {
    let found = client.kv.range(under(prefix)).await?.into_inner().kvs;
    Ok(found
        .into_iter()
        .map(|kv| (kv.key, kv.mod_revision))
        .collect())
}

async fn gone(client: &mut MemberClient, prefix: &str) -> Result<()> {
    until_ok(
        format!("the end of all {prefix}"),
        CLUSTER_TIMEOUT,
        async || {
            let left = count(client, prefix).await?;
            ensure!(left == 0, "{left} are left");
            Ok(())
        },
    )
    .await
}

/// Returns the time from the first lease's expiry to the last one's.
async fn mass_expiry(client: &mut MemberClient) -> Result<Duration> {
    let led = Instant::now();
    until_ok("a lease to end", CLUSTER_TIMEOUT, async || {
        let left = count(client, "mortal").await?;
        ensure!(left < EXPIRING.count(), "none has expired");
        Ok(())
    })
    .await?;
    let first = Instant::now();
    ensure!(
        first - led >= EXPIRING_LIFE_MIN,
        "leases of {EXPIRING_TTL} s ended {:?} after the change of leaders",
        first - led
    );
    gone(client, "mortal").await?;
    Ok(first.elapsed())
}

/// Resumes the old leader and gives it time to act: waits until it serves and the kept leases have been renewed ten
/// more times.
async fn wake(cluster: &mut Cluster, old_leader: usize, renewals: &AtomicU64) -> Result<()> {
    cluster.member(old_leader)?.resume()?;
    cluster.wait_serving(&[old_leader], CLUSTER_TIMEOUT).await?;
    let enough = renewals.load(Ordering::Relaxed) + 10;
    until_ok("ten more renewals", CLUSTER_TIMEOUT, async || {
        let now = renewals.load(Ordering::Relaxed);
        ensure!(now >= enough, "{now} of {enough}");
        Ok(())
    })
    .await
}

/// Renews the kept leases through each member in turn, until one of the leases is gone.
async fn keep(clients: Vec<MemberClient>, renewals: Arc<AtomicU64>) {
    for mut client in clients.into_iter().cycle() {
        // A renewal fails while there is no leader. Try the next member then.
        match renew(&mut client).await {
            Ok(true) => renewals.fetch_add(1, Ordering::Relaxed),
            Ok(false) => return,
            Err(_) => continue,
        };
        sleep(RENEW_EVERY).await;
    }
}

/// Renews each kept lease once. Returns whether all of them still exist.
async fn renew(client: &mut MemberClient) -> Result<bool> {
    let requests = stream::iter(KEPT.map(|id| LeaseKeepAliveRequest { id }));
    let mut answers = client.lease.lease_keep_alive(requests).await?.into_inner();
    for _ in KEPT {
        let answer = answers
            .message()
            .await?
            .context("a renewal got no response")?;
        if answer.ttl <= 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Puts sequentially until `over` is set, and returns the longest latency, including retries.
async fn slowest_put(
    mut client: MemberClient,
    number: usize,
    over: &AtomicBool,
) -> Result<Duration> {
    let mut slowest = Duration::ZERO;
    while !over.load(Ordering::Relaxed) {
        let begun = Instant::now();
        let key = format!("put-{number}");
        until_ok("a put", CLUSTER_TIMEOUT, async || {
            Ok(client.put(key.clone(), "x").await?)
        })
        .await?;
        slowest = slowest.max(begun.elapsed());
    }
    Ok(slowest)
}
