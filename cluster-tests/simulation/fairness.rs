//! Checks that no client starves during a flood of puts or lists.
//!
//! It counts the flood's calls that finish while a quiet client waits for one call. With a FIFO queue, the quiet client
//! would wait for one call of every flooding client.

use super::channels;
use super::simulated_cluster::SimulatedCluster;
use super::world::{Setup, World, client_url};
use anyhow::{Context as _, Result, ensure};
use futures_util::future::{try_join, try_join_all};
use lab_runs::cluster::members::wait_serving;
use lab_runs::dial;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_proto::quorate::WritersRequest;
use quorate_proto::quorate::insight_client::InsightClient;
use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

/// The number of flooding clients. They all connect at once, so they must fit into the simulated listener's queue.
const CALLERS: usize = 120;
/// The calls per flooding client. A few are enough for a long flood, because its lists get only about every eighth
/// turn.
///
/// The quiet client gets the other turns. The member charges it far less for a page than for a full list, although both
/// take equally long in a simulation.
const CALLS_EACH: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
enum Call {
    Put { bytes: usize },
    List { limit: i64 },
}

impl Call {
    async fn send(self, channel: &Channel) -> Result<()> {
        let mut kv = KvClient::new(channel.clone());
        match self {
            Self::Put { bytes } => {
                let put = PutRequest {
                    key: "k".into(),
                    value: vec![0_u8; bytes].into(),
                    ..PutRequest::default()
                };
                kv.put(put).await?;
            }
            Self::List { limit } => {
                let list = RangeRequest {
                    key: "a".into(),
                    range_end: "b".into(),
                    limit,
                    ..RangeRequest::default()
                };
                kv.range(list).await?;
            }
        }
        Ok(())
    }
}

/// Runs in this thread, with the member's files under `root`.
pub fn simulate(seed: u64, root: &Path, set_clock: fn(u64)) -> Result<()> {
    let setup = Setup {
        seed,
        nodes: 1,
        latency_us: (0, 1000),
        // Every batch and every list takes this long, so the flood waits in the member and not in the network.
        disk_us: (50_000, 60_000),
        snapshot_count: 10_000,
        root: root.to_owned(),
        ..Setup::default()
    };
    let mut world = World::new(setup, set_clock)?;
    channels::connect_through(Arc::new(world.network()))?;
    let (sender, mut verdict) = oneshot::channel();
    let check = check(world.cluster());
    world.set_laboratory(async move { drop(sender.send(check.await)) });
    while !world.tick()? {}
    world.check_panics()?;
    verdict.try_recv()?
}

async fn check(mut cluster: SimulatedCluster) -> Result<()> {
    wait_serving(&mut cluster, &[1], TIMEOUT).await?;
    for (heavy, light) in [
        (Call::Put { bytes: 100_000 }, Call::Put { bytes: 10 }),
        (Call::List { limit: 0 }, Call::List { limit: 100 }),
    ] {
        let outcome = timeout(TIMEOUT, compete(heavy, light)).await;
        outcome
            .context("a client starved")?
            .with_context(|| format!("during a flood of {heavy:?}"))?;
    }
    Ok(())
}

async fn compete(heavy: Call, light: Call) -> Result<()> {
    let (endpoint, finished) = (Endpoint::from_shared(client_url(1))?, Cell::new(0));
    let flood = try_join_all((0..CALLERS).map(|_| async {
        let channel = dial::lazily(&endpoint);
        for _ in 0..CALLS_EACH {
            heavy.send(&channel).await?;
            finished.set(finished.get() + 1);
        }
        anyhow::Ok(())
    }));
    let quiet = async {
        let (channel, mut was_saturated) = (dial::lazily(&endpoint), false);
        let mut insight = InsightClient::new(channel.clone());
        while finished.get() < CALLERS * CALLS_EACH {
            let before = finished.get();
            light.send(&channel).await?;
            let ahead = finished.get() - before;
            ensure!(
                ahead < CALLERS / 2,
                "the quiet client waited for {ahead} calls"
            );
            let usage = insight.writers(WritersRequest {}).await?.into_inner();
            was_saturated |= !usage.heaviest.is_empty();
        }
        ensure!(was_saturated, "the flood didn't saturate the member");
        anyhow::Ok(())
    };
    try_join(flood, quiet).await.map(drop)
}
