//! Stops three members at an old feature level with different log tails, and restarts them upgraded. They must reach
//! the same state, stay at the lowest level that serves writes (`FLOOR`) for a week, and then rise to the newest level.

use super::channels;
use super::world::{Setup, World, client_url, peer_url};
use anyhow::{Context, Result, ensure};
use lab_runs::cluster::link_state::{Cut, LinkState, LinkStates};
use lab_runs::dial;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::peer::peer_client::PeerClient;
use quorate_proto::peer::{InspectRequest, InspectResponse};
use quorate_store::mvcc::feature_level::{FLOOR, KNOWN};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

const NODES: [usize; 3] = [1, 2, 3];
const OLD_LEVEL: u32 = 6;
/// A value of this size is stored differently at `OLD_LEVEL` and at `FLOOR`.
const VALUE_BYTES: usize = 8 << 10;
const DAY_MS: u64 = 24 * 3600 * 1000;
const PATIENCE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);
/// Long enough for a leader to store an entry, and too short for it to step down.
const STORE_TIME: Duration = Duration::from_millis(100);
/// Longer than the members' pause between two polls.
const WATCH_TIME: Duration = Duration::from_secs(8);

/// Runs in this thread, with the members' files under `root`.
pub fn simulate(seed: u64, root: &Path, set_clock: fn(u64)) -> Result<()> {
    let setup = Setup {
        seed,
        nodes: NODES.len(),
        latency_us: (100, 2000),
        disk_us: (1000, 2000),
        snapshot_count: 10_000,
        old_levels: NODES.map(|node| (node, OLD_LEVEL)).into(),
        root: root.to_owned(),
        ..Setup::default()
    };
    let mut world = World::new(setup, set_clock)?;
    channels::connect_through(Arc::new(world.network()))?;
    part_the_logs(&mut world)?;
    for (days, level) in [(0, FLOOR), (6, FLOOR), (1, KNOWN)] {
        world.kill_all()?;
        world.fabric().set_links(&LinkStates::clear());
        world.skip(days * DAY_MS)?;
        for node in NODES {
            world.upgrade(node)?;
            world.start(node)?;
        }
        let checked = world.run(agree_at(level))?;
        checked.with_context(|| format!("after {days} more days"))?;
        world.check_exits()?;
    }
    world.check_panics()
}

/// Gives the members different log tails, by isolating each leader in turn with an entry that no other member has.
fn part_the_logs(world: &mut World) -> Result<()> {
    let (mut links, mut rest) = (LinkStates::clear(), NODES.to_vec());
    while rest.len() > 1 {
        let leader = world.run(commit_at_leader(rest.clone()))??;
        rest.retain(|node| *node != leader);
        for &other in &rest {
            links.worsen(leader, other, &LinkState::cut(Cut::Drop));
            links.worsen(other, leader, &LinkState::cut(Cut::Drop));
        }
        world.fabric().set_links(&links);
        let stored = world.run(async move { timeout(STORE_TIME, put(leader)).await })?;
        ensure!(stored.is_err(), "n{leader} answered without a quorum");
    }
    let seen = world.run(inspect_all())??;
    let ends = seen.iter().filter_map(|it| it.last_log);
    let ends = BTreeSet::from_iter(ends.map(|it| (it.term, it.index)));
    ensure!(ends.len() == NODES.len(), "the logs end at only {ends:?}");
    ensure!(
        seen.iter().all(|it| it.level == OLD_LEVEL),
        "the level is not the old one"
    );
    Ok(())
}

/// Returns the member of `nodes` that leads and has committed a write.
pub(super) async fn commit_at_leader(nodes: Vec<usize>) -> Result<usize> {
    let search = async {
        loop {
            for &node in &nodes {
                if inspect(node).await.is_ok_and(|it| it.role == "leader")
                    && put(node).await.is_ok()
                {
                    return node;
                }
            }
            sleep(POLL).await;
        }
    };
    timeout(PATIENCE, search)
        .await
        .context("no leader committed a write")
}

async fn agree_at(level: u32) -> Result<()> {
    let leader = commit_at_leader(NODES.into()).await?;
    let first = inspect(leader).await?.level;
    ensure!(first >= FLOOR, "a write was served at level {first}");
    sleep(WATCH_TIME).await;
    let seen = inspect_all().await?;
    let states = seen
        .iter()
        .map(|it| (it.level, it.hashed_at.map(|at| at.index), &it.state_hash));
    let states = BTreeSet::from_iter(states);
    ensure!(
        states.len() == 1
            && seen
                .iter()
                .all(|it| it.level == level && !it.state_hash.is_empty()),
        "expected equal states at level {level}, but found {states:?}"
    );
    Ok(())
}

async fn put(node: usize) -> Result<()> {
    let mut kv = KvClient::new(dial::lazily(&Endpoint::from_shared(client_url(node))?));
    kv.put(PutRequest {
        key: "k".into(),
        value: node.to_string().repeat(VALUE_BYTES).into(),
        ..PutRequest::default()
    })
    .await?;
    Ok(())
}

pub(super) async fn inspect(node: usize) -> Result<InspectResponse> {
    let mut peer = PeerClient::new(dial::lazily(&Endpoint::from_shared(peer_url(node))?));
    Ok(peer
        .inspect(InspectRequest { with_hash: true })
        .await?
        .into_inner())
}

async fn inspect_all() -> Result<Vec<InspectResponse>> {
    futures_util::future::try_join_all(NODES.map(inspect)).await
}
