//! Members that are configured with a memory limit. Under `scripts/test memory`, a cgroup also enforces that limit.

use crate::figures::{Figures, Unit};
use crate::load::approximate;
use crate::setup::{Running, Setup};
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::process::peak_resident_bytes;

pub(super) async fn start(setup: &Setup, limit: u64) -> Result<Running> {
    let variable = ("QUORATE_MEMORY_LIMIT_BYTES".to_owned(), limit.to_string());
    setup
        .start_in(3, &["--quota-backend-bytes=-1"], vec![variable])
        .await
}

/// Reports the highest memory use of any member. Fails if one has exited or exceeded `limit`.
pub(super) fn check(
    servers: &mut Running,
    limit: u64,
    name: &str,
    figures: &mut Figures,
) -> Result<()> {
    let (cluster, mut highest) = (servers.cluster()?, 0);
    for node in cluster.nodes() {
        let peak =
            peak_resident_bytes(cluster.member(node)?).with_context(|| cluster.log_tail(node))?;
        ensure!(
            peak <= limit,
            "member {node} used {peak} bytes, and its limit is {limit}"
        );
        highest = highest.max(peak);
    }
    figures.add(
        format!("{name}, peak memory"),
        Unit::Megabytes,
        approximate(highest) / 1e6,
    );
    Ok(())
}
