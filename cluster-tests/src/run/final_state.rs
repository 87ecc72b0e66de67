//! How the members are at the end, clients at rest.

use super::target_cluster::TargetCluster;
use crate::cluster::local::PATIENCE;
use crate::cluster::members::{wait_same_state, wait_serving};
use crate::feature::Feature;
use crate::history::recording::FinalState;
use crate::observe::PATIENCE as ANSWER_PATIENCE;
use crate::workload::wire::pair;
use anyhow::{Context as _, Result};
use quorate_proto::etcdserverpb::LeaseLeasesRequest;
use std::fmt::Write as _;

/// Every member's state at one revision, its hash, its leases. What cannot be had is trouble.
pub async fn look(
    target: &TargetCluster,
    lacks: &[Feature],
    trouble: &mut Vec<String>,
) -> Vec<FinalState> {
    if let Some(mut cluster) = target.ours().await {
        let all = cluster.nodes();
        if let Err(error) = wait_serving(cluster.as_mut(), &all, PATIENCE).await {
            trouble.push(format!("{error:#}"));
            return Vec::new();
        }
        // Different hashes at one position are the judges' matter: here it is only waited for.
        if !lacks.contains(&Feature::Hashes)
            && let Err(error) = wait_same_state(cluster.as_ref(), &all, PATIENCE).await
        {
            trouble.push(format!("{error:#}"));
        }
    }
    let mut final_states: Vec<FinalState> = Vec::new();
    for node in target.nodes().await {
        // All at the first one's revision.
        let at = final_states.first().map_or(0, |first| first.revision);
        match member(target, lacks, node, at).await {
            Ok(last) => final_states.push(last),
            Err(error) => trouble.push(format!("n{node} at the end: {error:#}")),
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
    let mut door = target.door(node, PATIENCE).await?;
    let (revision, state) = door.dump(at).await.context("read all")?;
    let mut leases = Vec::new();
    if !lacks.contains(&Feature::LeaseList) {
        let list = door.lease.lease_leases(LeaseLeasesRequest {}).await;
        leases = list.context("list the leases")?.into_inner().leases;
    }
    let seen = target
        .observer(node)
        .await?
        .look(!lacks.contains(&Feature::Hashes), ANSWER_PATIENCE)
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
