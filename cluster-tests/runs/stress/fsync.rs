//! A single member must do an fsync for each put. etcd once responded before the fsync (etcd issue 14370).
//!
//! A kill doesn't empty the page cache, so it can't reveal a missing fsync. This test counts fsyncs instead. A count
//! doesn't show whether the fsync came before the response. Power cuts (`cluster-tests run --nodes 1 --nemesis
//! power-cut`) and a hanging disk (`tests/it/members.rs`) check that order.

use super::Plan;
use crate::cluster::local::CLUSTER_TIMEOUT;
use crate::fsyncs::log_fsyncs;
use anyhow::{Context as _, Result, ensure};

/// The puts are sequential, so that no two share an fsync.
const PUTS: u64 = 100;

/// Checks that there is an fsync for every acknowledged put.
pub async fn run(plan: &Plan) -> Result<String> {
    let cluster = plan.cluster(1).await?;
    let mut client = cluster.client(1, CLUSTER_TIMEOUT)?;
    let before = log_fsyncs(&cluster, 1).await?;
    for count in 0..PUTS {
        client.put("key", count.to_string()).await.context("put")?;
    }
    let fsyncs = log_fsyncs(&cluster, 1).await? - before;
    ensure!(
        fsyncs >= PUTS,
        "{PUTS} puts were acknowledged with {fsyncs} fsyncs"
    );
    Ok(format!("{PUTS} puts took {fsyncs} fsyncs"))
}
