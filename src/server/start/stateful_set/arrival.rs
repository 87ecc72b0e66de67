//! A pod's first start: it joins the existing cluster, or bootstraps one with all the other desired pods.

use super::others::{Others, Port};
use super::size::{Kubernetes, Size};
use crate::start::{Start, newcomer};
use anyhow::Context;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_base::config::{ClusterState, Config, StatefulSet};
use quorate_base::types::{ClusterId, HexId};
use quorate_directory::InitialCluster;
use quorate_node::Deployment;
use quorate_proto::peer;
use quorate_proto::peer::admit_request::Kind;
use std::error::Error;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The pause between two rounds of polling.
const PAUSE: Duration = Duration::from_secs(1);
/// After another pod has rejected this pod's new cluster: how long this pod waits for a running member to join, before
/// it tries again.
///
/// No such member may exist yet. The rejecting pod might be about to force a new cluster, or might have read another
/// replica count and be bootstrapping too.
const CLUSTER_WAIT: Duration = Duration::from_secs(20);

/// Another pod's response to a request for admission.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Answer {
    /// No response: the other pod is down, or has no data either.
    Nothing,
    /// The other pod rejects this pod's calls. That hides its state, so it might be a member.
    Rejects,
    /// The pod is a member, but not the leader.
    Follows,
    /// The pod is the leader, but hasn't admitted this pod yet.
    NotYet(String),
    Admitted,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Join,
    /// Bootstrap a cluster. It forms once all desired pods are running with empty data directories.
    Bootstrap,
    Wait(String),
}

/// Decides what a pod without data does, based on the responses of Kubernetes and the other pods.
fn next(me: u32, size: &Size, answers: &[Answer]) -> Step {
    if !size.wanted.contains(&me) {
        return Step::Wait("the StatefulSet no longer includes this pod".to_owned());
    }
    if answers.contains(&Answer::Admitted) {
        return Step::Join;
    }
    let not_yet = answers.iter().find_map(|answer| match answer {
        Answer::NotYet(reason) => Some(reason),
        Answer::Nothing | Answer::Rejects | Answer::Follows | Answer::Admitted => None,
    });
    if let Some(reason) = not_yet {
        return Step::Wait(format!("waiting to join the cluster: {reason}"));
    }
    if answers.contains(&Answer::Rejects) {
        return Step::Wait(
            "waiting to join the cluster: other pods reject this pod's connections. With peer \
             certificates, that is normal until DNS knows this pod's address. If it lasts, check \
             their logs and the peer TLS settings"
                .to_owned(),
        );
    }
    if answers.contains(&Answer::Follows) {
        return Step::Wait(
            "waiting to join the cluster, which has no leader: a majority of its members must be \
             running"
                .to_owned(),
        );
    }
    if size.all() != size.wanted {
        // A terminating pod might hold the data of an existing cluster.
        return Step::Wait("waiting for scaled-down pods to terminate".to_owned());
    }
    Step::Bootstrap
}

/// Returns the set's desired members, and whether this pod bootstraps or joins their cluster.
///
/// `joins_as` is the incarnation of this pod's empty data directory. It is `None` for a pod that brings data, because
/// such a pod can only bootstrap.
pub(in crate::start) async fn arrive(
    start: &Start<'_>,
    set: &StatefulSet,
    joins_as: Option<u64>,
) -> anyhow::Result<(InitialCluster, ClusterState)> {
    let (others, kubernetes) = (Others::of(start, set)?, Kubernetes::new(set, start.env)?);
    let (pods, progress) = (&others.pods, start.progress);
    progress.set_stage("asking Kubernetes and the other pods about the cluster");
    let (size, state) = loop {
        match kubernetes.size().await {
            Ok(size) => {
                let answers = match joins_as {
                    Some(incarnation) => ask_all(&others, start.config, &size, incarnation).await,
                    None => Vec::new(),
                };
                match next(pods.me, &size, &answers) {
                    Step::Join => break (size, ClusterState::Existing),
                    Step::Bootstrap => break (size, ClusterState::New),
                    Step::Wait(reason) => progress.set_stage(&reason),
                }
            }
            Err(error) => progress.set_stage(&format!(
                "this pod has no data and cannot read the StatefulSet's size: {error:#}"
            )),
        }
        sleep(PAUSE).await;
    };
    let members = size.wanted.map(|pod| (pods.name(pod), pods.peer_urls(pod)));
    let initial = InitialCluster {
        members: members.collect(),
        token: start.config.initial_cluster_token.clone(),
        name: pods.name(pods.me),
    };
    Ok((initial, state))
}

/// Waits while a pod with a lower ordinal belongs to another cluster. That happens if the first pod's volume was
/// deleted while the set was scaled down. Without this wait, the returning members would form a second cluster.
pub(in crate::start) async fn wait_for_same_cluster(
    start: &Start<'_>,
    own: ClusterId,
) -> anyhow::Result<()> {
    let Some(set) = Deployment::of(start.config).stateful_set() else {
        return Ok(());
    };
    let others = Others::of(start, set)?;
    let pods = &others.pods;
    loop {
        let clusters = join_all((0..pods.me).map(|pod| others.cluster_of(pod))).await;
        let other = (0..)
            .zip(clusters)
            .find(|(_, theirs)| theirs.is_some_and(|theirs| theirs != own));
        let Some((pod, Some(theirs))) = other else {
            return Ok(());
        };
        start.progress.set_stage(&format!(
            "this pod has data from cluster {}, but {} is in cluster {}: delete this volume to join that cluster",
            HexId(own),
            pods.name(pod),
            HexId(theirs)
        ));
        sleep(PAUSE).await;
    }
}

/// Waits for a while until another pod is a running member, and returns whether one is.
pub(in crate::start) async fn wait_for_cluster(start: &Start<'_>) -> anyhow::Result<bool> {
    let set = Deployment::of(start.config).stateful_set();
    let set = set.context("there is no StatefulSet")?;
    let (others, kubernetes) = (Others::of(start, set)?, Kubernetes::new(set, start.env)?);
    start
        .progress
        .set_stage("waiting to join the cluster: its members are still starting");
    let until = Instant::now() + CLUSTER_WAIT;
    while Instant::now() < until {
        sleep(PAUSE).await;
        let Ok(size) = kubernetes.size().await else {
            continue;
        };
        let mut asked = FuturesUnordered::new();
        for pod in size.all() {
            if pod != others.pods.me {
                asked.push(others.cluster_of(pod));
            }
        }
        while let Some(cluster) = asked.next().await {
            if cluster.is_some() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Asks all other pods for admission, and returns early once the leader responds.
async fn ask_all(others: &Others, config: &Config, size: &Size, incarnation: u64) -> Vec<Answer> {
    let kind = match size.voters().contains(&others.pods.me) {
        true => Kind::Pod,
        false => Kind::ReplicaPod,
    };
    let request = peer::AdmitRequest {
        kind: kind.into(),
        ..newcomer::request(config, others.pods.peer_urls(others.pods.me), incarnation)
    };
    let pods = size.all().filter(|pod| *pod != others.pods.me);
    let mut asked: FuturesUnordered<_> = pods
        .map(|pod| ask(others, config, pod, request.clone()))
        .collect();
    let mut answers = Vec::new();
    while let Some(answer) = asked.next().await {
        let is_leaders = matches!(answer, Answer::NotYet(_) | Answer::Admitted);
        answers.push(answer);
        if is_leaders {
            break;
        }
    }
    answers
}

async fn ask(others: &Others, config: &Config, pod: u32, request: peer::AdmitRequest) -> Answer {
    let mut client = others.client(pod);
    let answer = match timeout(others.call_timeout(), client.admit(request)).await {
        Ok(Ok(answer)) => answer.into_inner(),
        // Something else serves the port, such as etcd. It may have data, so this pod must not bootstrap.
        Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => return Answer::Rejects,
        // The connection failed, so the error isn't a response.
        Ok(Err(status)) if status.source().is_some() => {
            return match others.port(pod, config.election_timeout).await {
                Port::Rejects => Answer::Rejects,
                Port::Unreachable | Port::Open => Answer::Nothing,
            };
        }
        Ok(Err(_)) | Err(_) => return Answer::Nothing,
    };
    match (answer.member, answer.reason) {
        (0, reason) if reason.is_empty() => Answer::Follows,
        (0, reason) => Answer::NotYet(reason),
        _ => Answer::Admitted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(wanted: u32, pods: u32) -> Size {
        Size {
            wanted: 0..wanted,
            pods,
            votes: None,
        }
    }

    #[test]
    fn pod_bootstraps_only_if_no_other_pod_has_a_cluster() {
        use Answer::{Admitted, Follows, Nothing, Rejects};
        let not_yet = || Answer::NotYet("later".to_owned());
        assert_eq!(next(0, &size(1, 1), &[]), Step::Bootstrap);
        assert_eq!(next(2, &size(3, 3), &[Nothing, Nothing]), Step::Bootstrap);
        // Kubernetes hasn't created all pods yet.
        assert_eq!(next(0, &size(3, 1), &[Nothing, Nothing]), Step::Bootstrap);
        assert_eq!(next(2, &size(3, 3), &[Admitted, Follows]), Step::Join);
        let waits = |me, size, answers: &[Answer], word: &str| {
            let step = next(me, &size, answers);
            assert!(
                matches!(&step, Step::Wait(why) if why.contains(word)),
                "{step:?}"
            );
        };
        waits(2, size(3, 3), &[not_yet(), Follows], "later");
        waits(2, size(3, 3), &[Nothing, Follows], "majority");
        waits(2, size(3, 3), &[Nothing, Rejects], "until DNS knows");
        waits(3, size(3, 4), &[Admitted], "no longer includes");
        waits(0, size(1, 3), &[Nothing, Nothing], "scaled-down pods");
    }
}
