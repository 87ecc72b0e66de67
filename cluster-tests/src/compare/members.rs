//! The members of a cluster, and what each has certainly applied.
//!
//! Any of them may get a request that is answered behind a barrier. What a member answers from its
//! own state must not meet a follower that lags: if the member is not known to have applied
//! everything, a linearizable read there comes first. That holds for the follower that the last
//! write went through as well: it answers with the leader's word, before it has applied the write,
//! so that a serializable read there may miss it. An etcd member answers after it has applied.

use super::call::{Answer, Call};
use super::exceptions::ETCD;
use crate::cluster::layout::Layout;
use crate::cluster::local::{Cluster, PATIENCE, Spec};
use crate::cluster::program::Program;
use crate::cluster::store::Store;
use crate::door::Door;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// On a loaded machine the default timers elect now and then, and a write that meets an election has
/// an unknown outcome: nothing to compare. Elections are the fault suite's.
pub const CALM: &[&str] = &["--heartbeat-interval=100", "--election-timeout=3000"];
/// For many short runs.
pub const BRISK: &[&str] = &["--heartbeat-interval=50", "--election-timeout=500"];

/// How many members are compared with one of etcd.
pub fn nodes(subject: Program) -> usize {
    match subject {
        Program::Quorate => 3,
        Program::Etcd | Program::Other => 1,
    }
}

/// Starts a cluster that a comparison needs, and waits until all of it serves.
///
/// # Errors
/// It does not come up, or is an etcd of another version than the exceptions are for.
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
///
/// # Errors
/// It does not come up.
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
    cluster.wait_serving(&all, PATIENCE).await?;
    if program == Program::Etcd {
        let version = cluster.door(1, PATIENCE)?.status().await?.version;
        ensure!(
            version.starts_with(ETCD),
            "this etcd is {version}, and what is known to differ is known of {ETCD}x"
        );
    }
    Ok(cluster)
}

/// A running cluster and a way to each of its members.
#[derive(Debug)]
pub struct Members {
    cluster: Cluster,
    targets: Vec<Target>,
    leader: usize,
    /// Those that certainly have applied every request so far.
    current: BTreeSet<usize>,
}

/// One member, as calls see it.
#[derive(Clone, Debug)]
pub struct Target {
    pub door: Door,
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
        // Another store may have no leader. Without one, every member reads linearizably before it answers from its own state.
        let leader = match store.program {
            Program::Other => 0,
            Program::Quorate | Program::Etcd => cluster.wait_leader(&all, PATIENCE).await?,
        };
        let mut targets = Vec::new();
        for &node in &all {
            targets.push(Target {
                door: cluster.door(node, PATIENCE)?,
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
            let read = target.door.get("s").await;
            read.context("the read before a local one")?;
            self.current.insert(node);
        }
        Ok(())
    }

    /// A door with a connection of its own, for a stream.
    pub(super) fn listener(&self, node: usize) -> Result<Door> {
        self.cluster.door(node, PATIENCE)
    }

    pub(super) fn target(&self, node: usize) -> Result<Target> {
        let target = node.checked_sub(1).and_then(|at| self.targets.get(at));
        target.cloned().with_context(|| format!("no member {node}"))
    }

    /// Notes what `node` has answered, and so what it must have applied.
    pub(super) fn note(&mut self, node: usize, call: &Call, answer: &Answer) {
        if call.is_logged() {
            self.current.clear();
        }
        // A follower may yet have to apply what it forwarded.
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

    /// The processes that have ended, in words, with what they said last.
    pub(super) fn ended(&mut self) -> Result<String> {
        let mut ended = String::new();
        for node in self.cluster.nodes() {
            if self.cluster.member(node)?.pid().is_none() {
                ended += &format!(
                    "{} has ended: {}\n",
                    self.program(),
                    self.cluster.last_words(node)
                );
            }
        }
        Ok(ended)
    }

    /// Waits until all hold the same state.
    pub(super) async fn agree(&self) -> Result<()> {
        let all: Vec<usize> = self.cluster.nodes().collect();
        self.cluster.wait_same_state(&all, PATIENCE).await?;
        Ok(())
    }
}
