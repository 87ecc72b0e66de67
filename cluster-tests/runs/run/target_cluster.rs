//! The cluster of a run: one that the run controls, or the endpoints of one that it does not.

use super::machines::add_replicas;
use super::plan::{Kind, Plan};
use crate::cluster::controlled::ControlledCluster;
use crate::cluster::endpoints::{self, Endpoints};
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use crate::cluster::program::Program;
use crate::cluster::proxies::Wiring;
use crate::cluster::store::Store;
use crate::member_client::MemberClient;
use crate::observe::Observer;
use crate::supervisor::Supervisor;
use crate::wait::until_ok;
use crate::workload::users::CHEAP_PASSWORDS;
use anyhow::{Context as _, Result, bail};
use lab_judges::schedule::ELECTION_TIMEOUT;
use lab_judges::schedule::effect::World;
use lab_judges::schedule::fault::Fault;
use lab_judges::workload::Workload;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};

const STOP_LIMIT: Duration = Duration::from_secs(10);
/// The number of log entries between snapshots. It is low, so that a lagging follower has to catch up from a snapshot.
/// Jepsen's etcd tests use 1000, but here a three-second partition must be enough, even on a slow machine.
pub const SNAPSHOT_COUNT: &str = "300";

#[derive(Debug)]
pub enum TargetCluster {
    Ours(Mutex<Box<dyn ControlledCluster>>),
    Theirs(Endpoints),
}

impl TargetCluster {
    /// Wraps a controlled cluster that is already serving.
    pub fn of(cluster: Box<dyn ControlledCluster>) -> Self {
        Self::Ours(Mutex::new(cluster))
    }

    /// Starts or connects to the cluster, and waits until it serves.
    pub async fn open(plan: &Plan) -> Result<Self> {
        let store = match &plan.cluster {
            Kind::Endpoints(endpoints) => {
                endpoints.wait_serving(CLUSTER_TIMEOUT).await?;
                return Ok(Self::Theirs(endpoints.clone()));
            }
            Kind::Quorate => Store::from(Program::Quorate),
            Kind::Etcd => Store::from(Program::Etcd),
            Kind::Command(store) => store.clone(),
            Kind::Simulation => bail!("a simulation is not opened: it opens the laboratory"),
        };
        let mut spec = store.spec(plan.nodes, &plan.data)?;
        spec.wiring = Wiring::Proxies;
        spec.seed = plan.seed;
        spec.supervised =
            plan.schedule.faults().any(Fault::needs_supervisor) && Supervisor::is_possible();
        // Don't pass these flags to other stores, which would exit on an unknown flag.
        if store.program != Program::Other {
            spec.flags = vec!["--snapshot-count".to_owned(), SNAPSHOT_COUNT.to_owned()];
            if plan.workloads.contains(&Workload::Users) {
                spec.flags.push(CHEAP_PASSWORDS.to_owned());
            }
        }
        let replicas = plan.schedule.replicas;
        spec.flags.extend(replicas.iter().flat_map(|it| it.flags()));
        spec.upgrade_from.clone_from(&plan.upgrade_from);
        if let Some(canary) = &plan.canary {
            spec.binary = Some(canary_binary()?);
            spec.environment = vec![("QUORATE_CANARY".to_owned(), canary.clone())];
        }
        let mut cluster = Cluster::start(spec).await?;
        let all: Vec<usize> = cluster.nodes().collect();
        cluster.wait_serving(&all, CLUSTER_TIMEOUT).await?;
        if store.program != Program::Other {
            cluster.wait_leader(&all, CLUSTER_TIMEOUT).await?;
        }
        add_replicas(&mut cluster, replicas.map_or(0, |it| it.count)).await?;
        Ok(Self::of(Box::new(cluster)))
    }

    /// Returns why this cluster can't apply `fault`, whose effect is `world`, or `None` if it can.
    pub async fn cannot(&self, fault: &Fault, world: &World) -> Option<String> {
        match self {
            Self::Ours(cluster) => cluster.lock().await.cannot(fault, world),
            Self::Theirs(_) => {
                let by_calls =
                    matches!(fault, Fault::Transfer { .. } | Fault::SlowConsumers { .. });
                (!by_calls).then(|| endpoints::FAULTS.to_owned())
            }
        }
    }

    /// The cluster, if the run controls it.
    pub async fn ours(&self) -> Option<MutexGuard<'_, Box<dyn ControlledCluster>>> {
        match self {
            Self::Ours(cluster) => Some(cluster.lock().await),
            Self::Theirs(_) => None,
        }
    }

    pub async fn client_urls(&self) -> Vec<(usize, String)> {
        match self {
            Self::Ours(cluster) => {
                let cluster = cluster.lock().await;
                let nodes = cluster.nodes().into_iter();
                nodes.map(|node| (node, cluster.client_url(node))).collect()
            }
            Self::Theirs(endpoints) => (1..).zip(endpoints.client_urls()).collect(),
        }
    }

    pub async fn nodes(&self) -> Vec<usize> {
        let urls = self.client_urls().await;
        urls.into_iter().map(|(node, _)| node).collect()
    }

    pub async fn observer(&self, node: usize) -> Result<Observer> {
        match self {
            Self::Ours(cluster) => cluster.lock().await.observer(node),
            Self::Theirs(endpoints) => endpoints.observer(node),
        }
    }

    pub async fn client(&self, node: usize, deadline: Duration) -> Result<MemberClient> {
        match self {
            Self::Ours(cluster) => cluster.lock().await.client(node, deadline),
            Self::Theirs(endpoints) => MemberClient::open(&endpoints.client_url(node)?, deadline),
        }
    }

    /// The store's revision, read linearizably from the first member that answers.
    pub async fn revision(&self) -> Result<i64> {
        let mut clients = Vec::new();
        for node in self.nodes().await {
            clients.push(self.client(node, Duration::from_secs(2)).await?);
        }
        until_ok("a linearizable read", CLUSTER_TIMEOUT, async || {
            let mut last = anyhow::anyhow!("no members");
            for client in &clients {
                match client.clone().get("revision").await {
                    Ok((revision, _)) => return Ok(revision),
                    Err(status) => last = status.into(),
                }
            }
            Err(last)
        })
        .await
    }

    /// The program's name and reported version: "quorate 0.3.0".
    pub async fn server(&self) -> String {
        let program = match self {
            Self::Ours(cluster) => cluster.lock().await.program(),
            Self::Theirs(_) => endpoints::PROGRAM.to_owned(),
        };
        if let Some(release) = self.ours().await.and_then(|it| it.release()) {
            return format!("{program} {release}");
        }
        for node in self.nodes().await {
            if let Ok(mut client) = self.client(node, Duration::from_secs(2)).await
                && let Ok(status) = client.status().await
            {
                return format!("{program} {}", status.version);
            }
        }
        program
    }

    /// Describes the faults that this cluster can't apply.
    pub async fn limits(&self) -> Vec<String> {
        match self {
            Self::Ours(cluster) => cluster.lock().await.limits(),
            Self::Theirs(_) => vec![endpoints::FAULTS.to_owned()],
        }
    }

    /// The election timeout. Every liveness bound is a multiple of it.
    pub async fn election_timeout(&self) -> Duration {
        match self {
            Self::Ours(cluster) => cluster.lock().await.election_timeout(),
            Self::Theirs(_) => ELECTION_TIMEOUT,
        }
    }

    /// Stops controlled members gracefully, and records an error for each one that doesn't exit.
    pub async fn close(&self, errors: &mut Vec<String>) {
        if let Some(mut cluster) = self.ours().await {
            for (node, error) in cluster.end(STOP_LIMIT).await {
                errors.push(match node {
                    0 => format!("{error:#}"),
                    _ => format!("n{node} did not stop as it should: {error:#}"),
                });
            }
        }
    }
}

/// Finds `quorate-canaries`, at `QUORATE_CANARIES_BIN` or next to this program.
pub fn canary_binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("QUORATE_CANARIES_BIN") {
        return Ok(path.into());
    }
    let here = std::env::current_exe().context("where this program is")?;
    let beside = here.with_file_name("quorate-canaries");
    anyhow::ensure!(
        beside.is_file(),
        "there is no {}: build it with scripts/partition canaries",
        beside.display()
    );
    Ok(beside)
}
