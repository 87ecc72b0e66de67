//! Disk space comes back after a compaction, without further writes.

use crate::harness::{Cluster, TIMEOUT, eventually, eventually_within};
use quorate::proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, StatusRequest,
};
use rand::Rng;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const VALUES: u64 = 24;

/// Collects the sizes of the tables below `dir` by inode, so that hard links count once.
fn find_tables(dir: &Path, sizes: &mut BTreeMap<u64, u64>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let metadata = path.metadata()?;
        if metadata.is_dir() {
            find_tables(&path, sizes)?;
        } else if path.extension().is_some_and(|it| it == "sst") {
            sizes.insert(metadata.ino(), metadata.len());
        }
    }
    Ok(())
}

/// Returns `None` if a file was removed during the count.
fn table_mebibytes(dir: &Path) -> Option<u64> {
    let mut sizes = BTreeMap::new();
    find_tables(dir, &mut sizes).ok()?;
    Some(sizes.values().sum::<u64>() >> 20)
}

/// Writes incompressible values of 1 MiB, and waits until a snapshot holds them. Returns the last one's revision.
async fn fill(cluster: &Cluster) -> i64 {
    cluster.gets_all_features(0).await;
    cluster.put(0, "kept", "1").await;
    let mut revision = 0;
    for number in 0..VALUES {
        let mut value = vec![0; 1 << 20];
        rand::rng().fill_bytes(&mut value);
        let request = PutRequest {
            key: format!("large/{number}").into(),
            value: value.into(),
            ..PutRequest::default()
        };
        let response = cluster.kv(0).put(request).await.unwrap().into_inner();
        revision = response.header.unwrap().revision;
    }
    let snapshots = cluster.data_dir(0).join("member/snapshot");
    eventually("a snapshot of the values", async || {
        cluster.put(0, "kept", "1").await;
        table_mebibytes(&snapshots).filter(|size| *size >= VALUES)
    })
    .await;
    revision
}

async fn delete_values(cluster: &Cluster) -> i64 {
    let request = DeleteRangeRequest {
        key: "large/".into(),
        range_end: "large0".into(),
        ..DeleteRangeRequest::default()
    };
    let response = cluster.kv(0).delete_range(request).await.unwrap();
    response.into_inner().header.unwrap().revision
}

async fn compact(cluster: &Cluster, revision: i64) {
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    cluster.kv(0).compact(request).await.unwrap();
}

async fn shrinks_below(cluster: &Cluster, mebibytes: u64) {
    // If a running read keeps the member from reclaiming the space, the member tries again 30 s later.
    eventually_within(3 * TIMEOUT, "the tables to shrink", async || {
        table_mebibytes(&cluster.data_dir(0)).filter(|size| *size < mebibytes)
    })
    .await;
}

#[tokio::test]
async fn space_of_deleted_keys_comes_back_even_after_a_restart() {
    for restarts in [false, true] {
        let mut cluster = Cluster::started_with_snapshots(1, 50);
        let revision = fill(&cluster).await;
        if restarts {
            // The values must outlive this compaction, but not the next.
            compact(&cluster, revision).await;
        }
        let revision = delete_values(&cluster).await;
        if restarts {
            cluster.stop(0);
            cluster.start(0);
            cluster.leader().await;
        }
        compact(&cluster, revision).await;
        shrinks_below(&cluster, VALUES / 2).await;
        assert_eq!(cluster.get(0, "kept", false).await.as_deref(), Some("1"));
    }
}

#[tokio::test]
async fn defragmentation_leaves_no_second_copy_in_the_snapshot() {
    let cluster = Cluster::started_with_snapshots(1, 50);
    fill(&cluster).await;
    // Only the files of compacted events are rewritten.
    let status = cluster
        .maintenance(0)
        .status(StatusRequest {})
        .await
        .unwrap();
    compact(&cluster, status.into_inner().header.unwrap().revision).await;
    let snapshots = cluster.data_dir(0).join("member/snapshot");
    let tables = || {
        let mut sizes = BTreeMap::new();
        find_tables(&snapshots, &mut sizes).ok().map(|()| sizes)
    };
    let before = eventually("the snapshot's tables", async || tables()).await;
    let hash = cluster.converged().await;
    let mut maintenance = cluster.maintenance(0);
    maintenance.defragment(DefragmentRequest {}).await.unwrap();
    eventually("a new snapshot", async || {
        tables().filter(|now| *now != before)
    })
    .await;
    shrinks_below(&cluster, 3 * VALUES / 2).await;
    assert_eq!(cluster.converged().await, hash);
}
