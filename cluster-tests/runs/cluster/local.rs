//! A cluster of processes on this machine: its members, its links and helpers for tests.

use super::layout::{Layout, NODES_MAX};
use super::link_state::LinkStates;
use super::members::{self, ClusterMembers};
use super::process::{self, Process};
use super::program::{AUTO_TLS, MemberPlan, Program};
use super::proxies::{Proxies, Wiring};
use super::store;
use super::throttle::Throttle;
use crate::member_client::MemberClient;
use crate::observe::{Observation, Observer};
use crate::supervisor::Supervisor;
use crate::wait::until_ok;
use anyhow::{Context, Result, ensure};
use lab_judges::report::text::shortened;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout for waiting on a cluster. It is generous because a loaded machine is slow. A cluster that needs longer
/// is broken.
pub const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);

/// What kind of cluster to start.
#[derive(Clone, Debug)]
pub struct Spec {
    pub program: Program,
    pub nodes: usize,
    pub layout: Layout,
    /// Data directories and logs of the members: `n1/`, `n1.log`, …
    pub dir: PathBuf,
    /// How members reach each other. With proxies, etcd gets the same heartbeat and election timeouts as Quorate.
    pub wiring: Wiring,
    /// Extra flags for every member.
    pub flags: Vec<String>,
    /// Overrides the binary that [`Program::binary`] finds.
    pub binary: Option<PathBuf>,
    /// An older binary that the members start with. Each member is upgraded when it restarts.
    pub upgrade_from: Option<PathBuf>,
    /// Extra environment variables for every member.
    pub environment: Vec<(String, String)>,
    /// Whether each member runs under a [`Supervisor`], which power cuts and disk faults need.
    pub supervised: bool,
    /// Seeds the packet loss and jitter of the links.
    pub seed: u64,
}

impl Spec {
    /// A cluster with direct connections and only the required flags.
    pub fn new(program: Program, nodes: usize, layout: Layout, dir: PathBuf) -> Self {
        Self {
            program,
            nodes,
            layout,
            dir,
            wiring: Wiring::Direct,
            flags: Vec::new(),
            binary: None,
            upgrade_from: None,
            environment: Vec::new(),
            supervised: false,
            seed: 0,
        }
    }
}

/// Running members and their links. Dropping it stops everything.
#[derive(Debug)]
pub struct Cluster {
    spec: Spec,
    members: Vec<Process>,
    /// The members that were permanently removed.
    retired: BTreeSet<usize>,
    proxies: Option<Proxies>,
    links: LinkStates,
    supervisors: BTreeMap<usize, Supervisor>,
    /// The CPU throttles of the members that are being slowed down.
    throttles: BTreeMap<usize, Throttle>,
}

/// Kills the members and any children of a wrapper script, which could otherwise write into a directory that is being
/// erased.
impl Drop for Cluster {
    fn drop(&mut self) {
        self.members.iter_mut().for_each(Process::signal_kill);
        self.members.iter_mut().for_each(process::kill);
    }
}

impl Cluster {
    /// Starts every member. Use [`Cluster::wait_serving`] to wait until they are ready.
    pub async fn start(spec: Spec) -> Result<Self> {
        let mut cluster = Self::prepare(spec).await?;
        for member in &mut cluster.members {
            let older = cluster.spec.upgrade_from.clone();
            let newer = older.map(|older| member.set_binary(older));
            member.start()?;
            if let Some(newer) = newer {
                member.set_binary(newer);
            }
        }
        Ok(cluster)
    }

    /// A cluster whose members have not been started yet.
    pub async fn prepare(mut spec: Spec) -> Result<Self> {
        let created = std::fs::create_dir_all(&spec.dir).and_then(|()| spec.dir.canonicalize());
        // Use the canonical path, because the supervisor compares it with the paths that the kernel reports.
        spec.dir = created.with_context(|| format!("create {}", spec.dir.display()))?;
        let initial_members: Vec<usize> = (1..=spec.nodes).collect();
        let proxies = || Proxies::new(spec.program, spec.layout, spec.seed);
        let mut cluster = Self {
            proxies: (spec.wiring == Wiring::Proxies).then(proxies),
            spec,
            members: Vec::new(),
            retired: BTreeSet::new(),
            links: LinkStates::clear(),
            supervisors: BTreeMap::new(),
            throttles: BTreeMap::new(),
        };
        for &node in &initial_members {
            cluster.admit(node, &initial_members, "new").await?;
        }
        Ok(cluster)
    }

    /// Creates a member's process without starting it. `others` is its initial cluster, including itself.
    async fn admit(&mut self, node: usize, others: &[usize], state: &str) -> Result<()> {
        let (spec, data_dir) = (&self.spec, self.data_dir(node));
        let binary = spec.binary.clone();
        let binary = binary.map_or_else(|| spec.program.binary(), Ok)?;
        let arguments = arguments(spec, node, others, state);
        let member = process::new(binary, arguments, data_dir.with_extension("log"));
        let mut member = member.with_environment(spec.environment.clone());
        if spec.program == Program::Other {
            DirBuilder::new().mode(0o700).create(&data_dir)?;
        }
        if spec.supervised {
            let supervisor = Supervisor::attach(&mut member, data_dir)?;
            self.supervisors.insert(node, supervisor);
        }
        if let Some(proxies) = &mut self.proxies {
            proxies.admit(node, &member).await?;
        }
        self.members.push(member);
        Ok(())
    }

    /// Prepares a new member and returns its number. The caller must add it to the cluster before starting it. Active
    /// link faults apply to it too.
    pub async fn prepare_member(&mut self) -> Result<usize> {
        let node = self.spec.nodes + 1;
        ensure!(
            node <= usize::from(NODES_MAX),
            "a cluster has had at most {NODES_MAX} members"
        );
        let all: Vec<usize> = self.nodes().chain([node]).collect();
        self.admit(node, &all, "existing").await?;
        self.spec.nodes = node;
        Ok(node)
    }

    /// Sets the initial cluster of a member that hasn't started yet. `peer_urls` lists the current members, including
    /// this one.
    ///
    /// This corrects the list from [`Cluster::prepare_member`], which assumes that all local nodes are members. A
    /// joining member exits if its list is wrong.
    pub fn set_initial_cluster(&mut self, node: usize, peer_urls: &[String]) -> Result<()> {
        let mut members = Vec::new();
        for url in peer_urls {
            let mut all = 1..=self.spec.nodes;
            let known = all.find(|other| self.peer_url(*other) == *url);
            members.push(known.with_context(|| format!("{url} is nobody's here"))?);
        }
        let arguments = arguments(&self.spec, node, &members, "existing");
        self.member(node)?.set_arguments(arguments);
        Ok(())
    }

    /// Makes a member that hasn't started yet ask the members at `peer_urls` to admit it as a replica.
    pub fn set_contacts(&mut self, node: usize, peer_urls: &[String]) -> Result<()> {
        let mut arguments = arguments(&self.spec, node, &[], "existing");
        while let Some(at) = (arguments.iter()).position(|it| it.starts_with("--initial-cluster")) {
            arguments.drain(at..=at + 1);
        }
        arguments.push(format!("--join={}", peer_urls.join(",")));
        self.member(node)?.set_arguments(arguments);
        Ok(())
    }

    /// Starts every prepared member with `https` URLs. The cluster's own clients and observers can't reach them.
    pub fn start_with_tls(&mut self) -> Result<()> {
        let all: Vec<usize> = self.nodes().collect();
        for &node in &all {
            let plain = arguments(&self.spec, node, &all, "new");
            let secure = plain.iter().map(|it| it.replace("http://", "https://"));
            self.member(node)?.set_arguments(secure.collect());
            self.member(node)?.start()?;
        }
        Ok(())
    }

    /// Restarts all members with one more flag than they were founded with.
    pub async fn restart_with(&mut self, flag: &str) -> Result<()> {
        if let Some((_, error)) = self.terminate_all(CLUSTER_TIMEOUT).await.pop() {
            return Err(error);
        }
        let all: Vec<usize> = self.nodes().collect();
        for &node in &all {
            let mut arguments = arguments(&self.spec, node, &all, "existing");
            arguments.push(flag.to_owned());
            self.member(node)?.set_arguments(arguments);
            self.member(node)?.start()?;
        }
        self.wait_serving(&all, CLUSTER_TIMEOUT).await
    }

    /// Forgets a member that was removed from the cluster, and kills it if it runs.
    pub fn retire(&mut self, node: usize) -> Result<()> {
        self.member(node)?.kill();
        self.throttles.remove(&node);
        self.retired.insert(node);
        Ok(())
    }

    pub fn program(&self) -> Program {
        self.spec.program
    }

    /// "quorate", "etcd", or the file name of another store's binary.
    pub fn name(&self) -> String {
        let file = self.spec.binary.as_deref().and_then(Path::file_name);
        let file = file.filter(|_| self.program() == Program::Other);
        file.map_or_else(
            || self.program().to_string(),
            |it| it.to_string_lossy().into_owned(),
        )
    }

    /// Quorate's version and commit, as its program prints them.
    pub fn release(&self) -> Option<String> {
        let usual = self
            .spec
            .binary
            .clone()
            .or_else(|| self.program().binary().ok());
        let binary = usual.filter(|_| self.program() == Program::Quorate)?;
        let output = std::process::Command::new(binary)
            .arg("--version")
            .output()
            .ok()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name));
        let commit = field("Git SHA: ").filter(|it| it.chars().all(|c| c.is_ascii_hexdigit()));
        let commit = commit.map(|it| format!(" ({it})")).unwrap_or_default();
        Some(format!("{}{commit}", field("Quorate Version: ")?))
    }

    /// The numbers of the current members.
    pub fn nodes(&self) -> impl Iterator<Item = usize> + use<> {
        let retired = self.retired.clone();
        (1..=self.spec.nodes).filter(move |node| !retired.contains(node))
    }

    pub fn node_count(&self) -> usize {
        self.spec.nodes
    }

    pub fn dir(&self) -> &Path {
        &self.spec.dir
    }

    pub fn client_url(&self, node: usize) -> String {
        self.spec.layout.client_url(node)
    }

    pub fn client_urls(&self) -> Vec<String> {
        self.nodes().map(|node| self.client_url(node)).collect()
    }

    pub fn client_address(&self, node: usize) -> String {
        self.spec.layout.client_address(node)
    }

    /// The peer URL that the member advertises.
    pub fn peer_url(&self, node: usize) -> String {
        let Spec {
            program,
            layout,
            wiring,
            ..
        } = self.spec;
        program.peer_url(layout, node, wiring)
    }

    /// The address where the member itself listens for peers.
    pub fn peer_address(&self, node: usize) -> String {
        self.spec.layout.peer_address(node)
    }

    pub fn member(&mut self, node: usize) -> Result<&mut Process> {
        let nodes = self.spec.nodes;
        let member = node.checked_sub(1).and_then(|at| self.members.get_mut(at));
        member.with_context(|| format!("there is no node {node}: nodes are 1 to {nodes}"))
    }

    /// Limits the member to `percent` of a CPU, even across restarts.
    pub fn throttle(&mut self, node: usize, percent: u32) -> Result<()> {
        let throttle = process::throttle(self.member(node)?, percent);
        self.throttles.insert(node, throttle);
        Ok(())
    }

    /// Removes the member's CPU limit.
    pub fn unthrottle(&mut self, node: usize) {
        self.throttles.remove(&node);
    }

    /// The end of the member's log, for error messages.
    pub fn log_tail(&self, node: usize) -> String {
        let member = node.checked_sub(1).and_then(|at| self.members.get(at));
        member.map_or_else(String::new, |member| last_lines(member.log()))
    }

    /// The proxies between the members, or `None` if the members connect directly.
    pub fn proxies(&self) -> Option<&Proxies> {
        self.proxies.as_ref()
    }

    pub fn links(&self) -> &LinkStates {
        &self.links
    }

    /// Replaces the state of every link, including open connections. Fails if the cluster has no proxies.
    pub fn set_links(&mut self, links: &LinkStates) -> Result<()> {
        let proxies = self.proxies.as_ref();
        proxies.context("this cluster has no proxies")?.set(links);
        self.links.clone_from(links);
        Ok(())
    }

    /// A client of one member whose calls take at most `deadline`.
    pub fn client(&self, node: usize, deadline: Duration) -> Result<MemberClient> {
        MemberClient::open(&self.client_url(node), deadline)
    }

    /// Returns an observer, for callers that poll `node`.
    pub fn observer(&self, node: usize) -> Result<Observer> {
        let peer_url = self.spec.layout.peer_url(node);
        let inspected_at = self.spec.program.inspected_at(&peer_url);
        Observer::new(&self.client_url(node), inspected_at)
    }

    /// Fetches the status of `node`.
    pub async fn observe(&self, node: usize, with_hash: bool) -> Result<Observation> {
        members::observe(self, node, with_hash).await
    }

    /// Waits until each of `nodes` answers a linearizable read.
    pub async fn wait_serving(&mut self, nodes: &[usize], limit: Duration) -> Result<()> {
        members::wait_serving(self, nodes, limit).await
    }

    /// Waits until one of `among` is the leader and the rest follow it.
    pub async fn wait_leader(&self, among: &[usize], limit: Duration) -> Result<usize> {
        until_ok(format!("a leader among {among:?}"), limit, async || {
            let mut seen = Vec::new();
            for &node in among {
                seen.push((node, self.observe(node, false).await?));
            }
            let leader = seen.iter().find(|(_, observation)| observation.is_leader());
            let (node, leader) = leader.context("nobody leads")?;
            let follow = seen
                .iter()
                .all(|(_, observation)| observation.leader == leader.member_id);
            ensure!(follow, "not all follow node {node}");
            Ok(*node)
        })
        .await
    }

    /// Waits until `nodes` have applied the same log, and returns the hash of their state. Writers must have stopped.
    /// Fails if the states differ at the same log position.
    pub async fn wait_same_state(&self, nodes: &[usize], limit: Duration) -> Result<String> {
        members::wait_same_state(self, nodes, limit).await
    }

    /// Sends SIGTERM to all members at once. Kills and returns those that are still running after `limit`.
    ///
    /// Only Quorate promises to stop quickly, so other stores get [`CLUSTER_TIMEOUT`]. etcd's leader waits one request
    /// timeout for its open calls, and another for a successor, which has stopped by then.
    pub async fn terminate_all(&mut self, limit: Duration) -> Vec<(usize, anyhow::Error)> {
        let is_quorate = self.spec.program == Program::Quorate;
        let limit = if is_quorate { limit } else { CLUSTER_TIMEOUT };
        let members = self.members.iter_mut();
        let stopping = members.map(async |member| {
            let ended = process::terminate(member, limit).await;
            // Check only Quorate's log, because another store may be designed to survive a task's panic.
            if is_quorate {
                process::check_no_panic(member.log())?;
            }
            ended
        });
        let ends = futures_util::future::join_all(stopping).await;
        let failed = (1..).zip(ends);
        failed
            .filter_map(|(node, end)| Some((node, end.err()?)))
            .collect()
    }

    /// The member's data directory, whether or not the member is running.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        data_dir(&self.spec, node)
    }

    pub fn supervisor(&self, node: usize) -> Result<&Supervisor> {
        let supervisor = self.supervisors.get(&node);
        supervisor.with_context(|| format!("n{node} is not supervised"))
    }

    /// Kills these members at once and discards a random part of their unsynced writes. They stay down.
    pub fn cut_power(&mut self, nodes: &[usize], random: &mut StdRng) -> Result<()> {
        for &node in nodes {
            self.member(node)?.signal_kill();
        }
        for &node in nodes {
            process::kill(self.member(node)?);
            let cut = self.supervisor(node)?.cut_power(random);
            cut.with_context(|| format!("cut the power of n{node}"))?;
        }
        Ok(())
    }
}

impl ClusterMembers for Cluster {
    fn client_url(&self, node: usize) -> String {
        self.client_url(node)
    }

    fn observer(&self, node: usize) -> Result<Observer> {
        self.observer(node)
    }

    fn has_ended(&mut self, node: usize) -> Result<Option<String>> {
        let member = self.member(node)?;
        if member.pid().is_some() {
            return Ok(None);
        }
        Ok(Some(format!("see {}", member.log().display())))
    }

    fn log_tail(&self, node: usize) -> String {
        self.log_tail(node)
    }
}

fn data_dir(spec: &Spec, node: usize) -> PathBuf {
    spec.dir.join(super::program::name(node))
}

fn arguments(spec: &Spec, node: usize, others: &[usize], state: &str) -> Vec<String> {
    let data_dir = data_dir(spec, node);
    let plan = MemberPlan {
        layout: spec.layout,
        node,
        others,
        data_dir: &data_dir,
        state,
        token: "laboratory",
        wiring: spec.wiring,
        makes_certificate: spec.flags.iter().any(|flag| flag == AUTO_TLS),
    };
    if spec.program == Program::Other {
        return store::arguments(&spec.flags, &plan);
    }
    let mut arguments = spec.program.arguments(&plan);
    if spec.wiring != Wiring::Direct {
        arguments.extend(spec.program.timers().iter().map(|flag| (*flag).to_owned()));
    }
    arguments.extend(spec.flags.iter().cloned());
    arguments
}

/// The end of a member's log, for error messages.
fn last_lines(log: &Path) -> String {
    let bytes = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let mut lines: Vec<String> = text.lines().map(shortened).collect();
    // Keep the first line and the last three, because usage errors appear at the start of a log and crashes at the end.
    if lines.len() > 5 {
        lines.splice(1..lines.len() - 3, ["…".to_owned()]);
    }
    match lines[..] {
        [] => "it printed nothing".to_owned(),
        _ => format!("{} says:\n{}", log.display(), lines.join("\n")),
    }
}
