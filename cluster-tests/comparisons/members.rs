//! Tracks which members of a cluster are known to have applied everything.
//!
//! Any member can take a request that is served behind a read barrier. But a request that is served from local state
//! must not reach a lagging follower. So a member that isn't known to be up to date is sent a linearizable read first.
//! Even the follower that forwarded the last write can lag: it returns the leader's response before it applies the
//! write, so a serializable read there can miss the write. An etcd member responds only after applying.

use super::call::{Answer, Call};
use super::exceptions::ETCD;
use anyhow::{Context, Result, ensure};
use lab_runs::cluster::layout::Layout;
use lab_runs::cluster::local::{CLUSTER_TIMEOUT, Cluster, Spec};
use lab_runs::cluster::program::Program;
use lab_runs::cluster::store::Store;
use lab_runs::member_client::MemberClient;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Long timers that avoid elections. With the defaults, a loaded machine holds an election occasionally, and a write
/// during one has an unknown outcome that can't be compared. The fault suite tests elections.
pub const SLOW_TIMERS: &[&str] = &["--heartbeat-interval=100", "--election-timeout=3000"];
/// Short timers, for many short runs.
pub const FAST_TIMERS: &[&str] = &["--heartbeat-interval=50", "--election-timeout=500"];

/// The number of members in the cluster under test. The reference etcd always has one.
pub fn nodes(subject: Program) -> usize {
    match subject {
        Program::Quorate => 3,
        Program::Etcd | Program::Other => 1,
    }
}

/// Starts a cluster for a comparison, and waits until every member serves.
///
/// Fails if etcd's version isn't the one that the list of known differences was written for.
pub async fn start(
    program: Program,
    nodes: usize,
    layout: Layout,
    dir: PathBuf,
    flags: &[&str],
) -> Result<Cluster> {
    let spec = Spec {
        flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        ..Spec::new(program, nodes, layout, dir)
    };
    serve(spec).await
}

/// As [`start`], for any store.
pub async fn start_store(
    store: &Store,
    nodes: usize,
    dir: &Path,
    flags: &[&str],
) -> Result<Cluster> {
    let mut spec = store.spec(nodes, dir)?;
    spec.flags
        .extend(flags.iter().map(|flag| (*flag).to_owned()));
    serve(spec).await
}

async fn serve(spec: Spec) -> Result<Cluster> {
    let program = spec.program;
    let mut cluster = Cluster::start(spec).await?;
    let all: Vec<usize> = cluster.nodes().collect();
    cluster.wait_serving(&all, CLUSTER_TIMEOUT).await?;
    if program == Program::Etcd {
        let version = cluster.client(1, CLUSTER_TIMEOUT)?.status().await?.version;
        ensure!(
            version.starts_with(ETCD),
            "this etcd is {version}, and what is known to differ is known of {ETCD}x"
        );
    }
    Ok(cluster)
}

/// A running cluster, with a client for each member.
#[derive(Debug)]
pub struct Members {
    cluster: Cluster,
    targets: Vec<Target>,
    leader: usize,
    /// The members that are known to have applied every request so far.
    current: BTreeSet<usize>,
}

/// A member that calls can be sent to.
#[derive(Clone, Debug)]
pub struct Target {
    pub client: MemberClient,
    pub id: u64,
    pub address: String,
}

impl Members {
    pub(super) async fn start(
        store: &Store,
        nodes: usize,
        dir: PathBuf,
        timers: &[&str],
    ) -> Result<Self> {
        let cluster = Box::pin(start_store(store, nodes, &dir, timers)).await?;
        let all: Vec<usize> = cluster.nodes().collect();
        // A third-party store may have no leader. With 0 here, no member is treated as the leader, so each is sent a
        // linearizable read before a request that it serves from its own state.
        let leader = match store.program {
            Program::Other => 0,
            Program::Quorate | Program::Etcd => cluster.wait_leader(&all, CLUSTER_TIMEOUT).await?,
        };
        let mut targets = Vec::new();
        for &node in &all {
            targets.push(Target {
                client: cluster.client(node, CLUSTER_TIMEOUT)?,
                id: cluster
                    .observe(node, false)
                    .await
                    .map_or(0, |seen| seen.member_id),
                address: cluster.client_address(node),
            });
        }
        Ok(Self {
            cluster,
            targets,
            leader,
            current: all.into_iter().collect(),
        })
    }

    pub(super) fn program(&self) -> Program {
        self.cluster.program()
    }

    pub(super) fn count(&self) -> usize {
        self.targets.len()
    }

    pub(super) fn leader(&self) -> usize {
        self.leader
    }

    /// Makes sure that `node` has applied everything so far.
    pub(super) async fn bring_up_to_date(&mut self, node: usize) -> Result<()> {
        if !self.current.contains(&node) {
            let mut target = self.target(node)?;
            let read = target.client.get("s").await;
            read.context("the read before a local one")?;
            self.current.insert(node);
        }
        Ok(())
    }

    /// A client with its own connection, for a stream.
    pub(super) fn listener(&self, node: usize) -> Result<MemberClient> {
        self.cluster.client(node, CLUSTER_TIMEOUT)
    }

    pub(super) fn target(&self, node: usize) -> Result<Target> {
        let target = node.checked_sub(1).and_then(|at| self.targets.get(at));
        target.cloned().with_context(|| format!("no member {node}"))
    }

    /// Updates which members are up to date, given a response from `node`.
    pub(super) fn note(&mut self, node: usize, call: &Call, answer: &Answer) {
        if call.is_logged() {
            self.current.clear();
        }
        // A follower may not yet have applied a write that it forwarded.
        let applied = !call.is_local() && (!call.is_logged() || node == self.leader);
        if applied && !answer.is_error() {
            self.current.insert(node);
        }
    }

    /// The member's number and role, for messages.
    pub(super) fn describe(&self, node: usize) -> String {
        if self.program() == Program::Other {
            return self.cluster.name();
        }
        let role = if node == self.leader {
            "the leader"
        } else {
            "a follower"
        };
        format!("{} {node}, {role}", self.program())
    }

    /// Describes the processes that have exited, with the last lines of their logs.
    pub(super) fn ended(&mut self) -> Result<String> {
        let mut ended = String::new();
        for node in self.cluster.nodes() {
            if self.cluster.member(node)?.pid().is_none() {
                ended += &format!(
                    "{} has ended: {}\n",
                    self.program(),
                    self.cluster.log_tail(node)
                );
            }
        }
        Ok(ended)
    }

    /// Waits until all members have the same state.
    pub(super) async fn agree(&self) -> Result<()> {
        let all: Vec<usize> = self.cluster.nodes().collect();
        self.cluster.wait_same_state(&all, CLUSTER_TIMEOUT).await?;
        Ok(())
    }
}
