//! Restores a single-member cluster from the archive, and lets it archive to the same URL.
//!
//! The new cluster's log indexes start over, so its entries must not mix with those of the original cluster.

use super::restore::Restorer;
use super::{SimBucket, lag};
use crate::world::World;
use anyhow::{Result, ensure};
use lab_runs::cluster::members::{ClusterMembers, wait_serving};
use lab_runs::workload::wire::pair;
use quorate_archive::{ArchiveLine, Goal};
use std::time::Duration;
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(20);
const WRITES: usize = 5;
/// The outage is ended early, once the lag has been read. A fixed length could end before that on a slow network.
const OUTAGE_MS_MAX: u64 = 600_000;

pub(super) fn check(
    world: &mut World,
    bucket: &SimBucket,
    restorer: &Restorer,
    (line, goal): (ArchiveLine, Goal),
) -> Result<()> {
    let restorable = |line| restorer.wait(restorer.bucket.span(line));
    let before = restorable(line)?;
    let node = world.bootstrap_alone(|config| restorer.create_data_dir(config, line, goal, 0))?;
    let (mut cluster, network, bucket) = (world.cluster(), world.network(), bucket.clone());
    let live = async move {
        wait_serving(&mut cluster, &[node], TIMEOUT).await?;
        lag::catch_up(&network, &[node]).await?;
        let mut client = cluster.client(node, TIMEOUT)?;
        bucket.heal_after(OUTAGE_MS_MAX);
        for number in 0..WRITES {
            client.put(format!("successor/{number}"), "new").await?;
        }
        let state = client.dump(0).await?;
        sleep(lag::NOTICE).await;
        ensure!(
            lag::behind(&network, node).await? > 0.0,
            "it reports no lag although the bucket is away"
        );
        bucket.heal_after(0);
        lag::catch_up(&network, &[node]).await?;
        Ok(state)
    };
    let (revision, state) = world.run(live)??;
    ensure!(
        restorable(line)? == before,
        "the new cluster deleted from timeline {line}, which has only just ended"
    );
    let newest = restorer.choose(None, Goal::Newest)?;
    let (reached, restored, _) = restorer.read(newest, Goal::Newest, revision)?;
    ensure!(
        restored.into_iter().eq(state.into_iter().map(pair)),
        "the newest moment is {} of timeline {newest}, which differs from the new cluster's revision {revision}",
        reached.point
    );
    Ok(())
}
