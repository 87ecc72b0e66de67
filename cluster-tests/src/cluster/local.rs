//! A cluster on this machine: its members, its links, and what tests ask of it.

use super::layout::{Layout, NODES_MAX};
use super::link_state::LinkStates;
use super::members::{self, ClusterMembers};
use super::process::{self, Process};
use super::program::{AUTO_TLS, MemberPlan, Program};
use super::proxies::{Proxies, Wiring};
use super::store;
use super::throttle::Throttle;
use crate::door::Door;
use crate::observe::{Observation, Observer};
use crate::report::text::shortened;
use crate::supervisor::Supervisor;
use crate::wait::until_ok;
use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A machine under full load is slow; a cluster that needs longer than this is broken.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// Quorate's largest election timeout by default: the unit of every liveness bound.
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

/// What kind of cluster to start.
#[derive(Clone, Debug)]
pub struct Spec {
    pub program: Program,
    pub nodes: usize,
    pub layout: Layout,
    /// Data directories and logs of the members: `n1/`, `n1.log`, …
    pub dir: PathBuf,
    /// How members reach each other. If faults can touch it, an etcd has Quorate's timers.
    pub wiring: Wiring,
    /// More flags for every member.
    pub flags: Vec<String>,
    /// Another binary than [`Program::binary`] finds.
    pub binary: Option<PathBuf>,
    /// An older program that the members are at first: each is upgraded when it is started again.
    pub upgrade_from: Option<PathBuf>,
    /// Variables for every member, beside those of this process.
    pub environment: Vec<(String, String)>,
    /// Each member has a [`Supervisor`], which power cuts and disk faults need.
    pub supervised: bool,
    /// Of what the wires draw at random.
    pub seed: u64,
}

impl Spec {
    /// Members that reach each other directly, with the flags that they must have.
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

/// Members and links, running. Everything ends when it is dropped.
#[derive(Debug)]
pub struct Cluster {
    spec: Spec,
    members: Vec<Process>,
    /// Numbers of members that left for ever.
    retired: BTreeSet<usize>,
    proxies: Option<Proxies>,
    links: LinkStates,
    supervisors: BTreeMap<usize, Supervisor>,
    /// Of members that a run holds back.
    throttles: BTreeMap<usize, Throttle>,
}

impl Cluster {
    /// Starts every member; [`Cluster::wait_serving`] tells when they serve.
    ///
    /// # Errors
    /// A member or a link cannot be started.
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
    ///
    /// # Errors
    /// A link cannot be opened, or a member cannot be supervised.
    pub async fn prepare(mut spec: Spec) -> Result<Self> {
        let created = std::fs::create_dir_all(&spec.dir).and_then(|()| spec.dir.canonicalize());
        // The supervisor compares it with the kernel's paths.
        spec.dir = created.with_context(|| format!("create {}", spec.dir.display()))?;
        let founders: Vec<usize> = (1..=spec.nodes).collect();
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
        for &node in &founders {
            cluster.admit(node, &founders, "new").await?;
        }
        Ok(cluster)
    }

    /// Adds the process of a member, which is one of `others`, without starting it.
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

    /// Room for one more member, which is to be added to the cluster before it is started; it
    /// answers its number. Its links have the faults of now too.
    ///
    /// # Errors
    /// There is no binary, an address is in use, or the numbers are used up.
    pub async fn enlist(&mut self) -> Result<usize> {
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

    /// Tells a member that is not started yet whom it will find: those behind `peer_urls`, which are
    /// the members of now, itself among them. What [`Cluster::enlist`] assumes are all that are here;
    /// a member that finds others than it was told gives up.
    ///
    /// # Errors
    /// There is no such node, or a URL is no member's.
    pub fn introduce(&mut self, node: usize, peer_urls: &[String]) -> Result<()> {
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

    /// Forgets a member that was removed from the cluster, and kills it if it runs.
    ///
    /// # Errors
    /// There is no such node.
    pub fn retire(&mut self, node: usize) -> Result<()> {
        self.member(node)?.kill();
        self.throttles.remove(&node);
        self.retired.insert(node);
        Ok(())
    }

    pub fn program(&self) -> Program {
        self.spec.program
    }

    /// "quorate", "etcd", or the name of another store's file.
    pub fn name(&self) -> String {
        let file = self.spec.binary.as_deref().and_then(Path::file_name);
        let file = file.filter(|_| self.program() == Program::Other);
        file.map_or_else(
            || self.program().to_string(),
            |it| it.to_string_lossy().into_owned(),
        )
    }

    /// 1, 2, …, without those that left.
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

    /// By which URL the others know it as a peer.
    pub fn peer_url(&self, node: usize) -> String {
        let Spec {
            program,
            layout,
            wiring,
            ..
        } = self.spec;
        program.peer_url(layout, node, wiring)
    }

    /// Where it listens for peers itself.
    pub fn peer_address(&self, node: usize) -> String {
        self.spec.layout.peer_address(node)
    }

    /// # Errors
    /// There is no such node.
    pub fn member(&mut self, node: usize) -> Result<&mut Process> {
        let nodes = self.spec.nodes;
        let member = node.checked_sub(1).and_then(|at| self.members.get_mut(at));
        member.with_context(|| format!("there is no node {node}: nodes are 1 to {nodes}"))
    }

    /// It has `percent` of a processor from here on, whenever it runs.
    ///
    /// # Errors
    /// There is no such node.
    pub fn throttle(&mut self, node: usize, percent: u32) -> Result<()> {
        let throttle = process::throttle(self.member(node)?, percent);
        self.throttles.insert(node, throttle);
        Ok(())
    }

    /// It has all of a processor again.
    pub fn unthrottle(&mut self, node: usize) {
        self.throttles.remove(&node);
    }

    /// The end of its log, for error messages.
    pub fn last_words(&self, node: usize) -> String {
        let member = node.checked_sub(1).and_then(|at| self.members.get(at));
        member.map_or_else(String::new, |member| last_lines(member.log()))
    }

    /// None if the members reach each other directly.
    pub fn proxies(&self) -> Option<&Proxies> {
        self.proxies.as_ref()
    }

    pub fn links(&self) -> &LinkStates {
        &self.links
    }

    /// From here on every link does exactly this, to open connections too.
    ///
    /// # Errors
    /// The members reach each other directly.
    pub fn set_links(&mut self, links: &LinkStates) -> Result<()> {
        let proxies = self.proxies.as_ref();
        proxies.context("this cluster has no proxies")?.set(links);
        self.links.clone_from(links);
        Ok(())
    }

    /// A client of one member whose calls take at most `deadline`.
    ///
    /// # Errors
    /// Never for a node that exists.
    pub fn door(&self, node: usize, deadline: Duration) -> Result<Door> {
        Door::open(&self.client_url(node), deadline)
    }

    /// For those who look at `node` often.
    ///
    /// # Errors
    /// Never for a node that exists.
    pub fn observer(&self, node: usize) -> Result<Observer> {
        let peer_url = self.spec.layout.peer_url(node);
        let inspected_at = self.spec.program.inspected_at(&peer_url);
        Observer::new(&self.client_url(node), inspected_at)
    }

    /// What `node` says of itself.
    ///
    /// # Errors
    /// It does not answer.
    pub async fn observe(&self, node: usize, with_hash: bool) -> Result<Observation> {
        members::observe(self, node, with_hash).await
    }

    /// Waits until each of `nodes` answers a linearizable read.
    ///
    /// # Errors
    /// Not within `limit`, or a member has ended.
    pub async fn wait_serving(&mut self, nodes: &[usize], limit: Duration) -> Result<()> {
        members::wait_serving(self, nodes, limit).await
    }

    /// Waits until one of `among` leads and the others of them follow it.
    ///
    /// # Errors
    /// Not within `limit`.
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

    /// Waits until `nodes` have applied the same log and hold the same state; returns its hash.
    /// Writers must be at rest.
    ///
    /// # Errors
    /// They differ at the same position, or do not meet within `limit`.
    pub async fn wait_same_state(&self, nodes: &[usize], limit: Duration) -> Result<String> {
        members::wait_same_state(self, nodes, limit).await
    }

    /// SIGTERM to all at once; those that have not ended within `limit` are killed, and named.
    pub async fn terminate_all(&mut self, limit: Duration) -> Vec<(usize, anyhow::Error)> {
        let members = self.members.iter_mut();
        let stopping = members.map(|member| process::terminate(member, limit));
        let ends = futures_util::future::join_all(stopping).await;
        let failed = (1..).zip(ends);
        failed
            .filter_map(|(node, end)| Some((node, end.err()?)))
            .collect()
    }

    /// The files of a member, whether it runs or not.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        data_dir(&self.spec, node)
    }

    /// # Errors
    /// The cluster is not supervised.
    pub fn supervisor(&self, node: usize) -> Result<&Supervisor> {
        let supervisor = self.supervisors.get(&node);
        supervisor.with_context(|| format!("n{node} is not supervised"))
    }

    /// Kills these members at once, and takes back a random part of what they had not synced. They stay down.
    ///
    /// # Errors
    /// The cluster is not supervised, or a file cannot be changed.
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

    fn last_words(&self, node: usize) -> String {
        self.last_words(node)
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
    // A usage error comes first, and a crash last.
    if lines.len() > 5 {
        lines.splice(1..lines.len() - 3, ["…".to_owned()]);
    }
    match lines[..] {
        [] => "it printed nothing".to_owned(),
        _ => format!("{} says:\n{}", log.display(), lines.join("\n")),
    }
}
