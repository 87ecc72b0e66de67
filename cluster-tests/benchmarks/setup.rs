//! Starts a system's servers, and reads their resource use from the kernel.

use super::certificates;
use super::connection::Connection;
use super::load::{Caller, Keys, Outcome, approximate, closed_loop};
use super::system::System;
use super::system::{EtcdCapacity, Size};
use anyhow::{Context as _, Result, bail, ensure};
use lab_runs::cluster::layout::Layout;
use lab_runs::cluster::local::{CLUSTER_TIMEOUT, Cluster, Spec};
use lab_runs::cluster::process::{self, Process, own_cpu_time};
use lab_runs::cluster::program::Program;
use lab_runs::fsyncs::log_fsyncs;
use lab_runs::wait::until_ok;
use quorate_base::tls::ClientTlsSettings;
use quorate_proto::etcdserverpb::StatusRequest;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A system, and how thoroughly it is measured.
#[derive(Clone, Debug)]
pub struct Setup {
    pub system: System,
    /// Overrides the default binary.
    pub binary: Option<PathBuf>,
    /// The length of each load, after its warm-up.
    pub duration: Duration,
    /// Uses smaller loads, to check for large regressions.
    pub quick: bool,
    /// The closed-loop loads to run, as `call:clients`. Empty means all.
    pub loads: Vec<String>,
    /// The sizes of control plane to try. Empty means a search for the largest.
    pub sizes: Vec<Size>,
    pub is_full_length: bool,
    pub etcd_capacity: EtcdCapacity,
    pub dir: PathBuf,
}

impl Setup {
    pub const WARM_UP: Duration = Duration::from_secs(1);

    /// Starts new servers and waits until they serve. Every member gets `flags`.
    pub async fn start(&self, nodes: usize, flags: &[&str]) -> Result<Running> {
        self.start_in(nodes, flags, Vec::new()).await
    }

    /// Like `start`, with environment variables for every member.
    pub async fn start_in(
        &self,
        nodes: usize,
        flags: &[&str],
        environment: Vec<(String, String)>,
    ) -> Result<Running> {
        let spec = Spec {
            environment,
            ..self.spec(nodes, flags)?
        };
        match self.system {
            System::Quorate | System::Etcd => Running::start(spec).await,
            System::Empty => empty_handlers(nodes, spec.layout, &spec.dir).await,
        }
    }

    /// Like `start`, with mutual TLS on every port.
    pub async fn start_with_tls(&self, nodes: usize, flags: &[&str]) -> Result<Running> {
        Running::start_with_tls(self.spec(nodes, flags)?).await
    }

    /// Describes a new cluster, and erases the data of the last one.
    pub fn spec(&self, nodes: usize, flags: &[&str]) -> Result<Spec> {
        let dir = self.dir.join("data");
        if dir.exists() {
            std::fs::remove_dir_all(&dir).context("erase old data")?;
        }
        let program = match self.system {
            System::Quorate => Program::Quorate,
            System::Etcd => Program::Etcd,
            System::Empty => Program::Other,
        };
        Ok(Spec {
            binary: self.binary.clone(),
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            ..Spec::new(program, nodes, Layout::claim()?, dir)
        })
    }
}

/// Starts one process per member, so that connections are spread as in a real cluster.
async fn empty_handlers(nodes: usize, layout: Layout, dir: &Path) -> Result<Running> {
    std::fs::create_dir_all(dir).context("make a directory")?;
    let binary = std::env::current_exe().context("find this program")?;
    let mut handlers = Vec::new();
    for node in 1..=nodes {
        let address = layout.client_address(node);
        let arguments = vec!["empty-handler".to_owned(), address.clone()];
        let log = dir.join(format!("{}.log", lab_runs::cluster::program::name(node)));
        let mut process = process::new(binary.clone(), arguments, log);
        process.start()?;
        until_ok("an empty handler to listen", CLUSTER_TIMEOUT, async || {
            Connection::dial(&address).await
        })
        .await?;
        handlers.push((address, process));
    }
    Ok(Running {
        servers: Servers::Empty(handlers),
        leader: 1,
        tls: None,
    })
}

#[derive(Debug)]
enum Servers {
    Cluster(Box<Cluster>),
    /// Each handler's address and process.
    Empty(Vec<(String, Process)>),
}

/// Servers under load. What they stored is erased when they are dropped.
#[derive(Debug)]
pub struct Running {
    servers: Servers,
    /// The leader when the servers were started.
    pub leader: usize,
    /// What a client needs if the servers require TLS.
    pub tls: Option<ClientTlsSettings>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Servers::Cluster(cluster) = &mut self.servers {
            for node in cluster.nodes() {
                if let Ok(member) = cluster.member(node) {
                    member.kill();
                }
            }
            // If this fails, the next start deletes the leftovers.
            drop(std::fs::remove_dir_all(cluster.dir()));
        }
    }
}

impl Running {
    pub async fn start(spec: Spec) -> Result<Self> {
        let mut cluster = Cluster::start(spec).await?;
        let all: Vec<usize> = cluster.nodes().collect();
        cluster.wait_serving(&all, CLUSTER_TIMEOUT).await?;
        let leader = cluster.wait_leader(&all, CLUSTER_TIMEOUT).await?;
        Ok(Self {
            servers: Servers::Cluster(Box::new(cluster)),
            leader,
            tls: None,
        })
    }

    /// Like `start`, with mutual TLS on every port.
    pub async fn start_with_tls(mut spec: Spec) -> Result<Self> {
        let tls = Some(certificates::issue(&mut spec)?);
        let mut cluster = Cluster::prepare(spec).await?;
        cluster.start_with_tls()?;
        let mut running = Self {
            servers: Servers::Cluster(Box::new(cluster)),
            leader: 0,
            tls,
        };
        running.leader = until_ok("a leader", CLUSTER_TIMEOUT, async || {
            let mut leader = None;
            for node in running.nodes() {
                let mut member = running.connect(node).await?.maintenance();
                let status = member.status(StatusRequest {}).await?.into_inner();
                ensure!(status.leader != 0, "n{node} has no leader");
                if status.leader == status.header.unwrap_or_default().member_id {
                    leader = Some(node);
                }
            }
            leader.context("no member leads")
        })
        .await?;
        Ok(running)
    }

    pub fn cluster(&mut self) -> Result<&mut Cluster> {
        match &mut self.servers {
            Servers::Cluster(cluster) => Ok(cluster),
            Servers::Empty(_) => bail!("an empty handler is no cluster"),
        }
    }

    pub fn nodes(&self) -> Vec<usize> {
        match &self.servers {
            Servers::Cluster(cluster) => cluster.nodes().collect(),
            Servers::Empty(handlers) => (1..=handlers.len()).collect(),
        }
    }

    /// All members with the leader first, so that a load with few connections is comparable across systems.
    pub fn leader_first(&self) -> Vec<usize> {
        let others = self.nodes().into_iter().filter(|node| *node != self.leader);
        [self.leader].into_iter().chain(others).collect()
    }

    pub fn followers(&self) -> Vec<usize> {
        self.leader_first().split_off(1)
    }

    fn process(&mut self, node: usize) -> Result<&mut Process> {
        match &mut self.servers {
            Servers::Cluster(cluster) => cluster.member(node),
            Servers::Empty(handlers) => {
                let handler = node.checked_sub(1).and_then(|at| handlers.get_mut(at));
                Ok(&mut handler.with_context(|| format!("no handler {node}"))?.1)
            }
        }
    }

    pub fn pids(&mut self) -> Result<Vec<u32>> {
        let nodes = self.nodes().into_iter();
        nodes
            .map(|node| self.process(node)?.pid().context("a member has exited"))
            .collect()
    }

    /// Where the members listen for each other.
    pub fn peer_addresses(&mut self) -> Result<Vec<String>> {
        let cluster = self.cluster()?;
        let address = |node| cluster.peer_address(node);
        Ok(cluster.nodes().map(address).collect())
    }

    pub async fn connect(&self, node: usize) -> Result<Connection> {
        let address = self.address(node)?;
        match self.tls.clone() {
            Some(tls) => Connection::dial_with(tls, &address).await,
            None => Connection::dial(&address).await,
        }
    }

    /// Where a member listens for clients.
    pub fn address(&self, node: usize) -> Result<String> {
        Ok(match &self.servers {
            Servers::Cluster(cluster) => cluster.client_address(node),
            Servers::Empty(handlers) => {
                let handler = node.checked_sub(1).and_then(|at| handlers.get(at));
                handler
                    .with_context(|| format!("no handler {node}"))?
                    .0
                    .clone()
            }
        })
    }

    pub fn endpoints(&self) -> Result<Vec<String>> {
        self.leader_first()
            .into_iter()
            .map(|node| self.address(node))
            .collect()
    }

    /// Opens as many connections as etcd's benchmarks use for `clients`, round-robin over `nodes`.
    pub async fn connections(&self, nodes: &[usize], clients: usize) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for node in nodes.iter().cycle().take(connection_count(clients)) {
            connections.push(self.connect(*node).await?);
        }
        Ok(connections)
    }

    /// Writes the keys numbered `from` and up, from several clients. Returns how long it took.
    pub async fn fill(&self, keys: Keys, from: u64) -> Result<Duration> {
        const CLIENTS: u64 = 8;
        let start = std::time::Instant::now();
        let count = keys.count - from;
        let mut fillers = tokio::task::JoinSet::new();
        for part in 0..CLIENTS {
            let mut kv = self.connect(self.leader).await?.kv();
            let bound = |part: u64| from + count * part / CLIENTS;
            let numbers = bound(part)..bound(part + 1);
            fillers.spawn(async move { keys.fill(&mut kv, numbers).await });
        }
        while let Some(filler) = fillers.join_next().await {
            filler.context("a filler")??;
        }
        Ok(start.elapsed())
    }

    /// Waits until the members are almost idle, so that background work from loading doesn't affect the next
    /// measurement.
    pub async fn wait_until_idle(&mut self) -> Result<()> {
        const SECOND: Duration = Duration::from_secs(1);
        const RESTING: Duration = Duration::from_millis(100);
        until_ok("the servers to rest", CLUSTER_TIMEOUT * 10, async || {
            let before = self.spent_in_background()?;
            tokio::time::sleep(SECOND).await;
            let busy = self.spent_in_background()?.saturating_sub(before);
            ensure!(busy < RESTING, "{busy:?} of CPU time in a second");
            Ok(())
        })
        .await
    }

    /// The members' CPU time without Quorate's main thread. That thread does no background work, and on a slow virtual
    /// machine its heartbeats and timers alone would keep three members from counting as idle.
    fn spent_in_background(&mut self) -> Result<Duration> {
        let mut spent = self.spent()?.servers;
        for node in self.nodes() {
            let main = self.spent_by_thread(node)?.remove("quorate");
            spent = spent.saturating_sub(main.unwrap_or_default());
        }
        Ok(spent)
    }

    /// The CPU time that the members and the client have used so far.
    pub fn spent(&mut self) -> Result<Spent> {
        let mut servers = Duration::ZERO;
        for node in self.nodes() {
            servers += process::cpu_time(self.process(node)?)?;
        }
        Ok(Spent {
            servers,
            client: own_cpu_time()?,
        })
    }

    /// A member's CPU time so far, by thread name.
    pub fn spent_by_thread(&mut self, node: usize) -> Result<BTreeMap<String, Duration>> {
        process::cpu_time_by_thread(self.process(node)?)
    }

    /// Runs warmed-up callers in a closed loop, and measures the CPU time per call.
    pub async fn measured<C: Caller>(
        &mut self,
        callers: Vec<C>,
        duration: Duration,
    ) -> Result<(Vec<C>, Measured)> {
        let before = self.spent()?;
        let (callers, outcome) = closed_loop(callers, duration).await?;
        let after = self.spent()?;
        let outcome = outcome.ensure_no_errors()?;
        let count = outcome.count();
        let measured = Measured {
            servers_us: after.servers_us(before, count),
            client_us: after.client_us(before, count),
            outcome,
        };
        Ok((callers, measured))
    }

    /// One member's resident memory in megabytes.
    pub fn resident_mb(&mut self, node: usize) -> Result<f64> {
        Ok(approximate(process::resident_bytes(self.process(node)?)?) / 1e6)
    }

    /// The size of the data directory of the member that was leader at startup. Uses `du`, because it counts hard links
    /// once, and prints a total even if files vanish.
    pub fn disk_bytes(&mut self) -> Result<u64> {
        let leader = self.leader;
        let dir = self.cluster()?.data_dir(leader);
        let output = std::process::Command::new("du")
            .arg("-sB1")
            .arg(dir)
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        text.split('\t')
            .next()
            .unwrap_or("")
            .parse()
            .context("read the output of du")
    }

    /// The total number of log fsyncs on all members. It is 0 for `System::Empty`, which has no log.
    pub async fn fsyncs(&self) -> Result<u64> {
        let Servers::Cluster(cluster) = &self.servers else {
            return Ok(0);
        };
        let mut fsyncs = 0;
        for node in cluster.nodes() {
            fsyncs += log_fsyncs(cluster, node).await?;
        }
        Ok(fsyncs)
    }
}

fn connection_count(clients: usize) -> usize {
    match clients {
        0..8 => 1,
        8..128 => 8,
        128..512 => 16,
        _ => 64,
    }
}

/// The results of a load, and the CPU time per call.
#[derive(Debug)]
pub struct Measured {
    pub outcome: Outcome,
    /// Summed over all members.
    pub servers_us: f64,
    pub client_us: f64,
}

/// CPU time at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Spent {
    servers: Duration,
    client: Duration,
}

impl Spent {
    /// The members' CPU time since `earlier`, in microseconds, divided by `count`.
    pub fn servers_us(self, earlier: Self, count: f64) -> f64 {
        (self.servers - earlier.servers).as_secs_f64() * 1e6 / count
    }

    /// The client's CPU time since `earlier`, in microseconds, divided by `count`.
    pub fn client_us(self, earlier: Self, count: f64) -> f64 {
        (self.client - earlier.client).as_secs_f64() * 1e6 / count
    }
}
