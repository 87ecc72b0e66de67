//! Removes members when the StatefulSet is scaled down.

use super::pods::Pods;
use super::size::{Kubernetes, Size};
use super::votes::{self, correction, heirs};
use anyhow::Context;
use quorate_base::config::{Config, StatefulSet};
use quorate_base::env::Env;
use quorate_base::types::{HexId, NodeId};
use quorate_node::{Member, Node, NodeError, Reconfiguration, ReconfigureError, Refused};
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
/// The pause after a failed request to Kubernetes, and between two requests while the cluster has no reason for one.
const KUBERNETES_RETRY: Duration = Duration::from_secs(60);
/// How long a member must be unreachable to count as gone. This gives a scaled-down pod enough time to leave the
/// cluster by itself, before the leader removes it.
const SILENCE_MIN: Duration = Duration::from_secs(10);
/// The timeout for a change that the leader makes.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the pod was scaled down. A set with zero replicas is only paused, so its pods keep their membership.
fn is_unwanted(pod: u32, size: &Size) -> bool {
    !size.wanted.is_empty() && !size.wanted.contains(&pod)
}

/// Removes this stopping member from the cluster if its pod was scaled down. Returns whether it was removed.
pub async fn leave_if_unwanted(config: &Config, set: &StatefulSet, node: &Node, env: &Env) -> bool {
    let until = Instant::now() + LEAVE_TIMEOUT;
    let size = match last_size(set, env).await {
        Ok(size) if is_unwanted(set.ordinal, &size) => size,
        Ok(_) => return false,
        Err(error) => {
            tracing::warn!(
                error = format!("{error:#}"),
                "cannot check whether this pod was scaled down; it remains a member"
            );
            return false;
        }
    };
    tracing::info!("this pod was scaled down; leaving the cluster");
    let (id, pods) = (node.replica.identity.member_id, Pods::of(set, config));
    loop {
        // If no replica can take the vote, the leader promotes one as soon as it can.
        let seats = pods.as_ref().map(|pods| votes::seats(node, pods));
        for new in heirs(id, &seats.unwrap_or_default(), &size) {
            let swap = Reconfiguration::Swap { old: id, new };
            if node.membership.reconfigure(swap, until).await.is_ok() {
                break;
            }
        }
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

/// Background work for a member of a StatefulSet, which runs until it is dropped. While the member is the leader, this
/// removes members that are unreachable and were scaled down, and corrects the number of votes.
pub async fn follow(config: Config, node: Arc<Node>, env: Env) -> anyhow::Result<()> {
    let set = config
        .stateful_set
        .as_ref()
        .context("there is no StatefulSet")?;
    let (pods, kubernetes) = (Pods::of(set, &config)?, Kubernetes::new(set, &env)?);
    let mut silent = BTreeMap::new();
    // The members when the number of votes was last found right, and that time.
    let mut checked: Option<(Vec<Member>, Instant)> = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        if !node.replica.is_leader() {
            silent.clear();
            continue;
        }
        let (gone, members) = (gone(&mut silent, &node, &pods), node.replica.members());
        checked.take_if(|(known, at)| *known != members || at.elapsed() >= KUBERNETES_RETRY);
        if gone.is_empty() && checked.is_some() {
            continue;
        }
        let size = match kubernetes.size().await {
            Ok(size) => size,
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot check whether the StatefulSet was scaled"
                );
                sleep(KUBERNETES_RETRY).await;
                continue;
            }
        };
        if let Some((pod, id)) = gone.iter().find(|(pod, _)| is_unwanted(**pod, &size)) {
            remove(*pod, *id, &node).await;
        } else if let Some(change) = correction(&votes::seats(&node, &pods), &size) {
            let until = Instant::now() + CHANGE_TIMEOUT;
            if let Err(error) = node.membership.reconfigure(change, until).await {
                tracing::warn!(%error, votes = size.voters().len(), "cannot change the number of votes yet");
            }
        } else {
            // A pod that is down may need a vote when it returns.
            checked = silent.is_empty().then(|| (members, Instant::now()));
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
    let until = Instant::now() + CHANGE_TIMEOUT;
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
        let size = |wanted| Size {
            wanted,
            pods: 5,
            votes: None,
        };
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
