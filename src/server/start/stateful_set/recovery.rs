//! A set without a quorum: either it has too few pods, or one pod must force a new cluster.

use super::others::{Others, Port, call_timeout};
use super::pods::Pods;
use super::size::Kubernetes;
use crate::start::Start;
use crate::start::ask::PATH;
use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate_base::config::Config;
use quorate_base::env::Env;
use quorate_base::types::{ClusterId, HexId};
use quorate_node::{Node, PodCheck};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// How long a pod gets for each step of a probe. It is shorter than a TLS handshake's own timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a starting pod without a leader reads the set's size.
const SIZE_INTERVAL: Duration = Duration::from_secs(2);

/// The check that a pod of `cluster` must pass before it applies `--force-new-cluster`. `None` without that flag.
///
/// The check waits for every other pod to be reachable. All pods share the flag, so if they treated a silent pod as
/// lost, each could force a cluster of its own.
pub(in crate::start) fn check_before_forcing(
    start: &Start<'_>,
    cluster: ClusterId,
) -> anyhow::Result<Option<PodCheck>> {
    let config = start.config;
    if config.stateful_set.is_none() || !config.force_new_cluster {
        return Ok(None);
    }
    let (others, limit) = (Arc::new(Others::of(start)?), call_timeout(config));
    let check: PodCheck = Box::new(move || objection(others.clone(), cluster, limit).boxed());
    Ok(Some(check))
}

async fn objection(others: Arc<Others>, cluster: ClusterId, limit: Duration) -> Option<String> {
    let pods = &others.pods;
    let wanted = match others.kubernetes.size().await {
        Ok(size) => size.wanted,
        Err(error) => return Some(format!("waiting for the list of pods: {error:#}")),
    };
    if !wanted.contains(&pods.me) {
        return Some("the StatefulSet no longer includes this pod".to_owned());
    }
    let mut probes = Vec::new();
    for pod in wanted {
        if pod != pods.me {
            probes.push(probe(&others, pod, limit));
        }
    }
    let mut missing = Vec::new();
    for (name, port, theirs) in join_all(probes).await {
        if let Some(theirs) = theirs.filter(|theirs| *theirs != cluster) {
            return Some(format!(
                "{name} is running in another cluster, {}; delete the volume of the one that you don't need",
                HexId(theirs)
            ));
        }
        match port {
            Port::Unreachable => missing.push(name),
            Port::Rejects => missing.push(format!("{name} (it rejects this pod's connections)")),
            Port::Open => {}
        }
    }
    (!missing.is_empty()).then(|| {
        format!(
            "waiting for {}, which might have data too; start those pods, or scale the \
             StatefulSet down to this one",
            missing.join(", ")
        )
    })
}

/// A pod's name, its peer port and its cluster.
async fn probe(others: &Others, pod: u32, limit: Duration) -> (String, Port, Option<ClusterId>) {
    let peer = others.pods.peer(pod);
    let (port, answer) = tokio::join!(
        others.port(pod, PROBE_TIMEOUT),
        others.asker.ask(&peer, PATH, limit)
    );
    (peer.name, port, answer.ok().and_then(|it| it.founded()))
}

/// Keeps `advice` up to date while the set is too small for a quorum, as after a reinstall with a lower replica count.
/// Runs until it is dropped.
pub async fn advise_on_size(
    config: Config,
    node: Arc<Node>,
    env: Env,
    advice: watch::Sender<Option<String>>,
) -> anyhow::Result<()> {
    let set = config
        .stateful_set
        .as_ref()
        .context("there is no StatefulSet")?;
    // Wait before asking Kubernetes, because most members finish starting within this time.
    sleep(SIZE_INTERVAL).await;
    let (pods, kubernetes) = (Pods::of(set, &config)?, Kubernetes::new(set, &env)?);
    loop {
        let size = match node.replica.has_leader() {
            true => None,
            false => kubernetes.size().await.ok(),
        };
        advice.send_replace(size.and_then(|size| too_few(&size.wanted, &voters(&node, &pods)?)));
        sleep(SIZE_INTERVAL).await;
    }
}

/// The ordinals of the voters, if all of them are pods of this set.
fn voters(node: &Node, pods: &Pods) -> Option<Vec<u32>> {
    let status = node.replica.raft_status();
    let mut ordinals = Vec::new();
    for voter in status.membership.voter_ids() {
        ordinals.push(pods.ordinal(&status.membership.get_node(&voter)?.peer_urls)?);
    }
    Some(ordinals)
}

fn too_few(wanted: &Range<u32>, voters: &[u32]) -> Option<String> {
    let present = voters.iter().filter(|pod| wanted.contains(*pod)).count();
    let needed = voters
        .iter()
        .max()?
        .checked_sub(wanted.start)?
        .checked_add(1)?;
    let replicas = wanted.end - wanted.start;
    (present <= voters.len() / 2 && needed > replicas).then(|| {
        format!(
            "The cluster has {} voting members, but the StatefulSet's size is {replicas}: raise \
             replicaCount to {needed}",
            voters.len()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_replica_count_that_includes_every_voter() {
        assert!(
            too_few(&(0..1), &[0, 1, 2])
                .unwrap()
                .ends_with("replicaCount to 3")
        );
        assert!(
            too_few(&(4..5), &[4, 7])
                .unwrap()
                .ends_with("replicaCount to 4")
        );
        assert_eq!(too_few(&(0..2), &[0, 1, 2]), None);
        assert_eq!(too_few(&(4..7), &[0, 1, 2]), None);
        assert_eq!(too_few(&(0..1), &[]), None);
    }
}
