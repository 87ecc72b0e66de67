//! A cluster of one member is restored from the archive, and then writes to the same URL.
//!
//! Its log starts again, so its entries must not mix with those of the first cluster.

use super::restore::Restorer;
use super::{SimBucket, lag};
use crate::cluster::members::{ClusterMembers, wait_serving};
use crate::sim::world::World;
use crate::workload::wire::pair;
use anyhow::{Result, ensure};
use quorate::archive::{Goal, Line};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::sleep;

const PATIENCE: Duration = Duration::from_secs(20);
const WRITES: usize = 5;
const OUTAGE_MS: u64 = 1500;

/// `has_true_clocks`: whether the times in the archive tell which line is the newest.
pub(super) fn check(
    world: &mut World,
    bucket: &SimBucket,
    restorer: &Restorer,
    (line, goal): (Line, Goal),
    has_true_clocks: bool,
) -> Result<()> {
    let earlier = restorer.wait(restorer.bucket.lines())?;
    let restorable = |line| restorer.wait(restorer.bucket.span(line));
    let before = restorable(line)?;
    let node = world.found_alone(|config| restorer.found(config, line, goal))?;
    let (mut cluster, network, bucket) = (world.cluster(), world.network(), bucket.clone());
    let live = async move {
        wait_serving(&mut cluster, &[node], PATIENCE).await?;
        lag::catch_up(&network, &[node]).await?;
        let mut door = cluster.door(node, PATIENCE)?;
        bucket.heal_after(OUTAGE_MS);
        for number in 0..WRITES {
            door.put(format!("successor/{number}"), "new").await?;
        }
        let state = door.dump(0).await?;
        sleep(lag::NOTICE).await;
        ensure!(
            lag::behind(&network, node).await? > 0.0,
            "it reports no lag although the bucket is away"
        );
        lag::catch_up(&network, &[node]).await?;
        Ok(state)
    };
    let (sender, mut lived) = oneshot::channel();
    world.set_laboratory(async move { drop(sender.send(live.await)) });
    while !world.tick()? {}
    let (revision, state) = lived.try_recv()??;
    ensure!(
        restorable(line)? == before,
        "the new cluster deleted from line {line}, which has only just ended"
    );
    let lines = restorer.wait(restorer.bucket.lines())?;
    let newest = match lines.difference(&earlier).last() {
        Some(&own) if !has_true_clocks => own,
        _ => restorer.choose(Goal::Newest)?,
    };
    let (reached, restored) = restorer.read(newest, Goal::Newest, revision)?;
    ensure!(
        restored.into_iter().eq(state.into_iter().map(pair)),
        "the newest moment is {} of line {newest}, which differs from the new cluster's revision {revision}",
        reached.point
    );
    Ok(())
}
