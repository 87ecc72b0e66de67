//! Asks Kubernetes and the other pods about the cluster. `src/directory/start/pod.rs` decides what a pod does then.

use super::others::{Others, Port, call_timeout};
use super::pods::Pods;
use super::size::Size;
use crate::start::newcomer;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::config::Config;
use quorate_directory::start::{Admission, Peer, Set};
use quorate_directory::{Deployment, InitialCluster};
use quorate_proto::peer;
use quorate_proto::peer::admit_request::Kind;
use std::error::Error;
use tokio::time::timeout;

impl Others {
    /// Reads the set's size. A pod that `joins_as` an empty directory's incarnation also asks for admission.
    pub(in crate::start) async fn ask(
        &self,
        config: &Config,
        joins_as: Option<u64>,
    ) -> Result<Set, String> {
        let (pods, size) = (&self.pods, self.kubernetes.size().await);
        let size = size.map_err(|error| format!("{error:#}"))?;
        let members = (size.wanted.clone()).map(|pod| (pods.name(pod), pods.peer_urls(pod)));
        let others = size.all().filter(|pod| *pod != pods.me);
        Ok(Set {
            initial: InitialCluster {
                members: members.collect(),
                token: config.initial_cluster_token.clone(),
                name: pods.name(pods.me),
            },
            others: others.map(|pod| pods.peer(pod)).collect(),
            admissions: match joins_as {
                Some(incarnation) => ask_all(self, config, &size, incarnation).await,
                None => Vec::new(),
            },
        })
    }
}

/// The pods with a lower ordinal than this one, if it is a pod.
pub(in crate::start) fn lower_pods(config: &Config) -> anyhow::Result<Vec<Peer>> {
    let Some(set) = Deployment::of(config).stateful_set() else {
        return Ok(Vec::new());
    };
    let pods = Pods::of(set, config)?;
    Ok((0..pods.me).map(|pod| pods.peer(pod)).collect())
}

/// Asks all other pods for admission, and returns early once the leader responds.
async fn ask_all(
    others: &Others,
    config: &Config,
    size: &Size,
    incarnation: u64,
) -> Vec<Admission> {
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
        let is_leaders = matches!(answer, Admission::NotYet(_) | Admission::Admitted);
        answers.push(answer);
        if is_leaders {
            break;
        }
    }
    answers
}

async fn ask(others: &Others, config: &Config, pod: u32, request: peer::AdmitRequest) -> Admission {
    let mut client = others.asker.client(&others.pods.peer_urls(pod));
    let answer = match timeout(call_timeout(config), client.admit(request)).await {
        Ok(Ok(answer)) => answer.into_inner(),
        // Something else serves the port, such as etcd. It may have data, so this pod must not bootstrap.
        Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => {
            return Admission::Rejects;
        }
        // The connection failed, so the error isn't a response.
        Ok(Err(status)) if status.source().is_some() => {
            return match others.port(pod, config.election_timeout).await {
                Port::Rejects => Admission::Rejects,
                Port::Unreachable | Port::Open => Admission::Nothing,
            };
        }
        Ok(Err(_)) | Err(_) => return Admission::Nothing,
    };
    match (answer.member, answer.reason) {
        (0, reason) if reason.is_empty() => Admission::Follows,
        (0, reason) => Admission::NotYet(reason),
        _ => Admission::Admitted,
    }
}
