//! Tests of surprising etcd behavior around rejected requests, the log, and snapshots.

use crate::requests::{Operation as _, all, delete, get, just, put, refused, revision, with};
use crate::sha256;
use anyhow::{Context as _, Result, ensure};
use lab_judges::judge::finding::NotApplicableError;
use lab_runs::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use lab_runs::cluster::program::Program;
use quorate_proto::etcdserverpb::{MemberListRequest, MemberRemoveRequest, SnapshotRequest};
use tonic::Code;

pub(super) async fn invalid_requests_are_rejected_and_change_nothing(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut client = cluster.client(2, CLUSTER_TIMEOUT)?;
    let words = "etcdserver: invalid sort option";
    for (order, target) in [(0, 9), (9, 0), (1, -1)] {
        let unknown = with(all(), |range| {
            (range.sort_order, range.sort_target) = (order, target);
        });
        let answer = client.kv.range(unknown.clone()).await;
        refused(answer, Code::InvalidArgument, words)?;
        let inside = just([put("a", "x").op(), unknown.op()]);
        refused(client.kv.txn(inside).await, Code::InvalidArgument, words)?;
    }
    // The transaction deletes the key before its put with `ignore_value`, so the put must fail.
    client.put("z", "x").await?;
    let keep = with(put("z", ""), |put| put.ignore_value = true);
    let gone = just([put("a", "x").op(), delete("z", "\0").op(), keep.op()]);
    let answer = client.kv.txn(just([gone.op()])).await;
    refused(answer, Code::InvalidArgument, "etcdserver: key not found")?;
    // Check that nothing changed and that every member still serves.
    for node in cluster.nodes() {
        let now = revision(&mut cluster.client(node, CLUSTER_TIMEOUT)?).await?;
        ensure!(now == 2, "something was changed");
    }
    Ok(())
}

pub(super) async fn the_last_member_cannot_be_removed(cluster: &mut Cluster) -> Result<()> {
    let mut client = cluster.client(1, CLUSTER_TIMEOUT)?;
    let list = MemberListRequest { linearizable: true };
    let members = client.cluster.member_list(list).await?.into_inner().members;
    let id = members.first().context("no member")?.id;
    let answer = client
        .cluster
        .member_remove(MemberRemoveRequest { id })
        .await;
    let words = "etcdserver: re-configuration failed due to not enough started members";
    refused(answer, Code::Unknown, words)
}

pub(super) async fn a_backup_ends_with_its_checksum(cluster: &mut Cluster) -> Result<()> {
    for node in cluster.nodes() {
        let mut client = cluster.client(node, CLUSTER_TIMEOUT)?;
        client.put("a", "x").await?;
        let backup = client.maintenance.snapshot(SnapshotRequest {}).await?;
        let (mut backup, mut bytes, mut left) = (backup.into_inner(), Vec::new(), 1);
        while let Some(part) = backup.message().await? {
            ensure!(!part.blob.is_empty(), "an empty part");
            bytes.extend_from_slice(&part.blob);
            left = part.remaining_bytes;
        }
        ensure!(left == 0, "{left} bytes are left at the end");
        ensure!(
            bytes.len() % 512 == 32,
            "the snapshot has {} bytes, not a multiple of 512 plus 32",
            bytes.len()
        );
        let (content, trailer) = bytes.split_at(bytes.len() - 32);
        let trailer: String = trailer.iter().map(|byte| format!("{byte:02x}")).collect();
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, content)?;
        ensure!(
            sha256(file.path())? == trailer,
            "the last 32 bytes are not the SHA-256 of the rest"
        );
        // kube-apiserver requests progress notifications only from etcd 3.5.13 on.
        let version = client.status().await?.version;
        let numbers: Vec<u32> = version.split('.').flat_map(str::parse).collect();
        let is_new = numbers.len() == 3 && numbers >= vec![3, 5, 13];
        ensure!(
            is_new || cluster.program() == Program::Other,
            "version {version}"
        );
    }
    Ok(())
}

pub(super) async fn read_only_transaction_bypasses_the_log_unless_nested(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut client = cluster.client(1, CLUSTER_TIMEOUT)?;
    client.put("a", "x").await?;
    ensure!(
        client.status().await?.raft_index > 0,
        NotApplicableError("it reports no Raft index".to_owned())
    );
    // A new cluster writes a few entries of its own, so retry until the log stops growing.
    let mut tries = 0;
    loop {
        let before = client.status().await?.raft_index;
        for _ in 0..5 {
            client.kv.txn(just([get("a").op()])).await?;
        }
        let read = client.status().await?.raft_index;
        if read == before {
            break;
        }
        tries += 1;
        ensure!(
            tries < 10,
            "reading makes the log grow each time, at last from {before} to {read}"
        );
    }
    let read = client.status().await?.raft_index;
    client.kv.txn(just([just([get("a").op()]).op()])).await?;
    let written = client.status().await?.raft_index;
    ensure!(written > read, "a nested transaction is not in the log");
    Ok(())
}
