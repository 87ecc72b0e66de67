//! Counts the syncs of a member's log, for either store.

use crate::cluster::local::Cluster;
use crate::cluster::program::Program;
use crate::metrics::metric;
use anyhow::Result;

/// Fsyncs of a member's log since it started.
pub async fn log_fsyncs(cluster: &Cluster, node: usize) -> Result<u64> {
    match cluster.program() {
        Program::Quorate => Ok(cluster.observe(node, false).await?.log_fsyncs),
        Program::Etcd | Program::Other => {
            let name = "etcd_disk_wal_fsync_duration_seconds_count";
            metric(&cluster.client_address(node), name).await
        }
    }
}
