//! Collects each member's final state after the clients have stopped.

use super::target_cluster::TargetCluster;
use crate::cluster::local::CLUSTER_TIMEOUT;
use crate::cluster::members::{wait_same_state, wait_serving};
use crate::observe::STATUS_TIMEOUT;
use crate::workload::wire::pair;
use anyhow::{Context as _, Result};
use lab_judges::feature::Feature;
use lab_judges::record::recording::FinalState;
use quorate_proto::etcdserverpb::LeaseLeasesRequest;
use std::fmt::Write as _;

/// Reads every member's keys at revision `at` (0 for the latest), its hash and its leases. Failures are appended to
/// `errors`.
pub async fn look(
    target: &TargetCluster,
    lacks: &[Feature],
    at: i64,
    errors: &mut Vec<String>,
) -> Vec<FinalState> {
    if let Some(mut cluster) = target.ours().await {
        let all = cluster.nodes();
        if let Err(error) = wait_serving(cluster.as_mut(), &all, CLUSTER_TIMEOUT).await {
            errors.push(format!("{error:#}"));
            return Vec::new();
        }
        // Wait for the members to converge. The judges check the hashes afterward.
        if !lacks.contains(&Feature::Hashes)
            && let Err(error) = wait_same_state(cluster.as_ref(), &all, CLUSTER_TIMEOUT).await
        {
            errors.push(format!("{error:#}"));
        }
    }
    let mut final_states: Vec<FinalState> = Vec::new();
    for node in target.nodes().await {
        // Read all members at the first member's revision.
        let at = final_states.first().map_or(at, |first| first.revision);
        match member(target, lacks, node, at).await {
            Ok(last) => final_states.push(last),
            Err(error) => errors.push(format!("n{node} at the end: {error:#}")),
        }
    }
    final_states
}

async fn member(
    target: &TargetCluster,
    lacks: &[Feature],
    node: usize,
    at: i64,
) -> Result<FinalState> {
    let mut client = target.client(node, CLUSTER_TIMEOUT).await?;
    let (revision, state) = client.dump(at).await.context("read all")?;
    let mut leases = Vec::new();
    if !lacks.contains(&Feature::LeaseList) {
        let list = client.lease.lease_leases(LeaseLeasesRequest {}).await;
        leases = list.context("list the leases")?.into_inner().leases;
    }
    let seen = target
        .observer(node)
        .await?
        .observe(!lacks.contains(&Feature::Hashes), STATUS_TIMEOUT)
        .await?;
    let mut hash = String::new();
    if let Some(fingerprint) = &seen.fingerprint {
        for byte in &fingerprint.hash {
            write!(hash, "{byte:02x}").unwrap_or_default();
        }
    }
    Ok(FinalState {
        node,
        revision,
        hash,
        hashed_at: seen.fingerprint.map_or(0, |fingerprint| fingerprint.at),
        state: state.into_iter().map(pair).collect(),
        leases: leases.into_iter().map(|lease| lease.id).collect(),
    })
}
