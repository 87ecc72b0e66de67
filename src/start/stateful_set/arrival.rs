//! The first start of a pod: it joins the cluster that there is, or founds one with all others that are wanted.

use super::pods::Pods;
use super::size::{Kubernetes, Size};
use crate::config::{ClusterState, StatefulSet};
use crate::env::network::without_security;
use crate::node::{self, InitialCluster};
use crate::proto::peer;
use crate::start::Start;
use crate::types::{ClusterId, HexId};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_secs(1);
/// The leader asks a quorum before it answers, and may change the membership: so many election timeouts.
const PATIENCE: u32 = 5;

/// What a pod says that is asked for a place in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Answer {
    /// Nothing: it is not there, or has no data either.
    Nothing,
    /// It is a member, and does not lead.
    Follows,
    /// Its release lets nobody in.
    IsOlder,
    /// It leads, and has given none yet.
    NotYet(String),
    Admitted,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Join,
    /// If all wanted pods are there, and empty, a cluster is founded.
    Found,
    Wait(String),
}

/// What a pod without data does, by what Kubernetes and the other pods say.
fn next(me: u32, size: &Size, answers: &[Answer]) -> Step {
    if !size.wanted.contains(&me) {
        return Step::Wait("the StatefulSet no longer includes this pod".to_owned());
    }
    if answers.contains(&Answer::Admitted) {
        return Step::Join;
    }
    let not_yet = answers.iter().find_map(|answer| match answer {
        Answer::NotYet(reason) => Some(reason),
        Answer::Nothing | Answer::Follows | Answer::IsOlder | Answer::Admitted => None,
    });
    if let Some(reason) = not_yet {
        return Step::Wait(format!("waiting to join the cluster: {reason}"));
    }
    if answers.contains(&Answer::IsOlder) {
        return Step::Wait(
            "waiting to join the cluster: its members run an older release that cannot admit pods"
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
        // One of them may have a cluster's data, and be on its way out.
        return Step::Wait("waiting for scaled-down pods to terminate".to_owned());
    }
    Step::Found
}

/// The members that the set wants, and whether this pod founds their cluster or joins it. `joins_as` is the incarnation of
/// its empty data directory; a pod that brings data can only found a cluster.
///
/// # Errors
/// The pod cannot tell where Kubernetes or the other pods are.
pub(in crate::start) async fn arrive(
    start: &Start<'_>,
    set: &StatefulSet,
    joins_as: Option<u64>,
) -> anyhow::Result<(InitialCluster, ClusterState)> {
    let (pods, progress) = (&Pods::of(set, start.config)?, start.progress);
    let (others, kubernetes) = (Others { pods, start }, Kubernetes::new(set, start.env)?);
    progress.is_at("asking Kubernetes and the other pods about the cluster");
    let (size, state) = loop {
        match kubernetes.size().await {
            Ok(size) => {
                let answers = match joins_as {
                    Some(incarnation) => others.ask_all(&size, incarnation).await,
                    None => Vec::new(),
                };
                match next(pods.me, &size, &answers) {
                    Step::Join => break (size, ClusterState::Existing),
                    Step::Found => break (size, ClusterState::New),
                    Step::Wait(reason) => progress.is_at(&reason),
                }
            }
            Err(error) => progress.is_at(&format!(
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

/// Waits while a pod before this one belongs to another cluster. That happens if the first pod's volume was deleted while the
/// set was scaled down: the members that come back would form a second cluster.
///
/// # Errors
/// The pod cannot tell where the other pods are.
pub(in crate::start) async fn wait_for_same_cluster(
    start: &Start<'_>,
    own: ClusterId,
) -> anyhow::Result<()> {
    let Some(set) = &start.config.stateful_set else {
        return Ok(());
    };
    let pods = &Pods::of(set, start.config)?;
    let others = Others { pods, start };
    loop {
        let clusters = join_all((0..pods.me).map(|pod| others.cluster_of(pod))).await;
        let other = (0..)
            .zip(clusters)
            .find(|(_, theirs)| theirs.is_some_and(|theirs| theirs != own));
        let Some((pod, Some(theirs))) = other else {
            return Ok(());
        };
        start.progress.is_at(&format!(
            "this pod has data from cluster {}, but {} is in cluster {}: delete this volume to join that cluster",
            HexId(own),
            pods.name(pod),
            HexId(theirs)
        ));
        sleep(PAUSE).await;
    }
}

/// Waits until a pod with `--force-new-cluster` can tell whether the other members are gone. All pods share the flag, and
/// a new pod's name can take half a minute to resolve. Without this wait, each pod could force a cluster of its own.
///
/// # Errors
/// The pod cannot tell where Kubernetes or the other pods are.
pub(in crate::start) async fn wait_before_forcing(start: &Start<'_>) -> anyhow::Result<()> {
    let Some(set) = &start.config.stateful_set else {
        return Ok(());
    };
    let pods = &Pods::of(set, start.config)?;
    let (others, kubernetes) = (Others { pods, start }, Kubernetes::new(set, start.env)?);
    let mut reached = BTreeSet::from([pods.me]);
    loop {
        let wanted = match kubernetes.size().await {
            Ok(size) => size.wanted,
            // A recovery must not depend on Kubernetes, which might store its own data here.
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot check whether other pods also have --force-new-cluster"
                );
                return Ok(());
            }
        };
        // A member that responds settles the question, even if another pod is down.
        let peers = wanted.clone().filter(|pod| *pod != pods.me);
        let seen = join_all(peers.map(|pod| others.inspect(pod))).await;
        if seen.iter().any(Option::is_some) {
            return Ok(());
        }
        let mut missing = Vec::new();
        for pod in wanted {
            if reached.contains(&pod) || others.is_listening(pod).await {
                reached.insert(pod);
            } else {
                missing.push(pods.name(pod));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        start.progress.is_at(&format!(
            "--force-new-cluster: waiting for {}, which might have data too; start those pods, or \
             scale the StatefulSet down to this one",
            missing.join(", ")
        ));
        sleep(PAUSE).await;
    }
}

/// The other pods, as one that starts can ask them.
struct Others<'a> {
    pods: &'a Pods,
    start: &'a Start<'a>,
}

impl Others<'_> {
    fn patience(&self) -> Duration {
        self.start.config.election_timeout * PATIENCE
    }

    /// Whether a pod has opened its peer port. A pod without data does, but it responds to no calls.
    async fn is_listening(&self, pod: u32) -> bool {
        for address in self.start.addresses(&self.pods.peer_urls(pod)) {
            let address = without_security(&address).unwrap_or(&address);
            let connected = timeout(self.patience(), self.start.env.network.connect(address));
            if let Ok(Ok(_)) = connected.await {
                return true;
            }
        }
        false
    }

    async fn inspect(&self, pod: u32) -> Option<peer::InspectResponse> {
        let mut client = self.start.peer(&self.pods.peer_urls(pod));
        let asked = timeout(
            self.patience(),
            client.inspect(peer::InspectRequest::default()),
        );
        Some(asked.await.ok()?.ok()?.into_inner())
    }

    /// `None`: it does not answer, or is no member yet.
    async fn cluster_of(&self, pod: u32) -> Option<ClusterId> {
        let answer = self.inspect(pod).await?;
        // Before it has been elected or heard of a leader a founder's cluster is only planned.
        (answer.term > 0).then_some(answer.cluster_id)
    }

    /// Asks every other pod for a place, until the leader has answered.
    async fn ask_all(&self, size: &Size, incarnation: u64) -> Vec<Answer> {
        let others = size.all().filter(|pod| *pod != self.pods.me);
        let mut asked: FuturesUnordered<_> = others.map(|pod| self.ask(pod, incarnation)).collect();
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

    async fn ask(&self, pod: u32, incarnation: u64) -> Answer {
        let (pods, config) = (self.pods, self.start.config);
        let own = pods.peer_urls(pods.me);
        let password = config.root_password.as_ref();
        let request = peer::AdmitRequest {
            incarnation,
            proof: password
                .map_or_else(Vec::new, |password| node::proof(password, &own))
                .into(),
            peer_urls: own,
        };
        let mut client = self.start.peer(&self.pods.peer_urls(pod));
        let answer = match timeout(self.patience(), client.admit(request)).await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => {
                return Answer::IsOlder;
            }
            Ok(Err(_)) | Err(_) => return Answer::Nothing,
        };
        match (answer.member, answer.reason) {
            (0, reason) if reason.is_empty() => Answer::Follows,
            (0, reason) => Answer::NotYet(reason),
            _ => Answer::Admitted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(wanted: u32, pods: u32) -> Size {
        Size {
            wanted: 0..wanted,
            pods,
        }
    }

    #[test]
    fn a_cluster_is_founded_only_where_nobody_knows_of_one() {
        use Answer::{Admitted, Follows, IsOlder, Nothing};
        let not_yet = || Answer::NotYet("later".to_owned());
        assert_eq!(next(0, &size(1, 1), &[]), Step::Found);
        assert_eq!(next(2, &size(3, 3), &[Nothing, Nothing]), Step::Found);
        // Kubernetes has not made them all yet.
        assert_eq!(next(0, &size(3, 1), &[Nothing, Nothing]), Step::Found);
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
        waits(2, size(3, 3), &[Follows, IsOlder], "older release");
        waits(3, size(3, 4), &[Admitted], "no longer includes");
        waits(0, size(1, 3), &[Nothing, Nothing], "scaled-down pods");
    }
}
