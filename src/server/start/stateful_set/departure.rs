//! Removes members when the StatefulSet is scaled down.

use super::pods::Pods;
use super::size::{Kubernetes, Size};
use anyhow::Context;
use quorate_base::config::{Config, StatefulSet};
use quorate_base::env::Env;
use quorate_base::types::{HexId, NodeId};
use quorate_node::{Node, NodeError, Reconfiguration, ReconfigureError, Refused};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a stopping pod waits for Kubernetes to report the set's size.
///
/// The timeout is generous, because without the size a scaled-down pod stays a voter after it stops. Several such pods
/// can cost the cluster its quorum.
const SIZE_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times a stopping pod asks Kubernetes, if its requests fail quickly.
const SIZE_ATTEMPTS: u32 = 3;
/// How long a stopping pod tries to leave the cluster, including its wait for Kubernetes. Shutdown is limited to 25 s,
/// and other steps follow.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(14);
/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(200);
/// How often the leader checks for unreachable members.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed request to Kubernetes.
const KUBERNETES_RETRY: Duration = Duration::from_secs(60);
/// How long a member must be unreachable to count as gone. This gives a scaled-down pod enough time to leave the
/// cluster by itself, before the leader removes it.
const SILENCE_MIN: Duration = Duration::from_secs(10);
/// The timeout for removing a member that is gone.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the pod was scaled down. A set with zero replicas is only paused, so its pods keep their membership.
fn is_unwanted(pod: u32, size: &Size) -> bool {
    !size.wanted.is_empty() && !size.wanted.contains(&pod)
}

/// Removes this stopping member from the cluster if its pod was scaled down. Returns whether it was removed.
pub async fn leave_if_unwanted(set: &StatefulSet, node: &Node, env: &Env) -> bool {
    let until = Instant::now() + LEAVE_TIMEOUT;
    match last_size(set, env).await {
        Ok(size) if is_unwanted(set.ordinal, &size) => {}
        Ok(_) => return false,
        Err(error) => {
            tracing::warn!(
                error = format!("{error:#}"),
                "cannot check whether this pod was scaled down; it remains a member"
            );
            return false;
        }
    }
    tracing::info!("this pod was scaled down; leaving the cluster");
    let id = node.replica.identity.member_id;
    loop {
        match node
            .membership
            .reconfigure(Reconfiguration::Remove { id }, until)
            .await
        {
            Ok(_) | Err(ReconfigureError::Refused(Refused::NotFound)) => return true,
            // Consensus has stopped, which means that an earlier attempt removed this member and its response was lost.
            Err(ReconfigureError::Failed(NodeError::Stopped)) => return true,
            Err(error) if Instant::now() + RETRY >= until => {
                tracing::warn!(%error, "timed out leaving the cluster; the leader will remove this member after it stops");
                return false;
            }
            // If the outcome is unknown, the next attempt will reveal it.
            Err(error) => tracing::debug!(%error, "cannot leave the cluster yet"),
        }
        sleep(RETRY).await;
    }
}

/// Reads the set's size for a stopping pod, which gets no second chance.
async fn last_size(set: &StatefulSet, env: &Env) -> anyhow::Result<Size> {
    let kubernetes = Kubernetes::new(set, env)?;
    let until = Instant::now() + SIZE_TIMEOUT;
    let mut attempts = 1;
    loop {
        let limit = until.saturating_duration_since(Instant::now());
        let size = kubernetes.size_within(limit).await;
        if size.is_ok() || attempts == SIZE_ATTEMPTS || Instant::now() + RETRY >= until {
            return size;
        }
        attempts += 1;
        sleep(RETRY).await;
    }
}

/// Background work for a member of a StatefulSet, which runs until it is dropped. Once the member is a voter, this
/// deletes the data of the pod's former member. While the member is the leader, this removes members that are
/// unreachable and were scaled down.
pub async fn follow(config: Config, node: Arc<Node>, env: Env) -> anyhow::Result<()> {
    let set = config
        .stateful_set
        .as_ref()
        .context("there is no StatefulSet")?;
    let (pods, kubernetes) = (Pods::of(set, &config)?, Kubernetes::new(set, &env)?);
    let worker = env.threads.worker("removed-data")?;
    let mut has_old_data = true;
    let mut silent = BTreeMap::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let status = node.replica.raft_status();
        if has_old_data && status.voters.contains(&node.replica.identity.member_id) {
            let (disk, data_dir) = (env.disk.clone(), config.data_dir.clone());
            let forgotten = worker
                .run(move || quorate_directory::data_dir::delete_removed(&data_dir, disk.as_ref()));
            if let Err(error) = forgotten.await? {
                tracing::warn!(%error, "cannot delete former member's data");
            }
            has_old_data = false;
        }
        let gone = match node.replica.is_leader() {
            true => gone(&mut silent, &node, &pods),
            false => {
                silent.clear();
                BTreeMap::new()
            }
        };
        if gone.is_empty() {
            continue;
        }
        match kubernetes.size().await {
            Ok(size) => {
                let mut gone = gone.into_iter();
                if let Some((pod, id)) = gone.find(|(pod, _)| is_unwanted(*pod, &size)) {
                    remove(pod, id, &node).await;
                }
            }
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot check whether an unreachable member was scaled down"
                );
                sleep(KUBERNETES_RETRY).await;
            }
        }
    }
}

/// The pods whose members have been unreachable for long enough. `silent` tracks when each became unreachable.
fn gone(silent: &mut BTreeMap<NodeId, Instant>, node: &Node, pods: &Pods) -> BTreeMap<u32, NodeId> {
    let me = node.replica.identity.member_id;
    let members = node.replica.members();
    let is_silent = |id: NodeId| id != me && !node.membership.is_connected(id);
    silent.retain(|id, _| members.iter().any(|member| member.id == *id) && is_silent(*id));
    let absent = members.iter().filter(|member| is_silent(member.id));
    let gone = absent.filter_map(|member| {
        let since = silent.entry(member.id).or_insert_with(Instant::now);
        let pod = pods.ordinal(&member.peer_urls)?;
        (since.elapsed() >= SILENCE_MIN).then_some((pod, member.id))
    });
    gone.collect()
}

async fn remove(pod: u32, id: NodeId, node: &Node) {
    let until = Instant::now() + REMOVAL_TIMEOUT;
    let removed = node
        .membership
        .reconfigure(Reconfiguration::Remove { id }, until);
    let member = HexId(id);
    match removed.await {
        Ok(_) => {
            tracing::info!(%member, pod, "removed member whose pod was scaled down");
        }
        Err(error) => {
            tracing::warn!(%member, pod, %error, "cannot yet remove member whose pod was scaled down");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scaled_down_pod_leaves_unless_the_set_has_zero_replicas() {
        let size = |wanted| Size { wanted, pods: 5 };
        for (pod, wanted, expected) in [
            (2, 0..3, false),
            (3, 0..3, true),
            (0, 0..0, false),
            (3, 3..5, false),
            (2, 3..5, true),
        ] {
            assert_eq!(is_unwanted(pod, &size(wanted)), expected, "{pod}");
        }
    }
}
