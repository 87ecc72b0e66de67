//! One simulated machine: a member's process, its data, and the proxies through which it calls its peers.

use super::places::name;
use super::plan::Plan;
use anyhow::{Context as _, Result, bail, ensure};
use quorate_base::env::{Env, process::raise_open_files_max};
use quorate_base::layout::Layout;
use quorate_fault_injection::damage::flip_record;
use quorate_fault_injection::links::diallers::Diallers;
use quorate_fault_injection::links::network_conditions::NetworkConditions;
use quorate_fault_injection::links::proxy::{Proxy, Source, Target};
use quorate_fault_injection::process::Process;
use rand::rngs::StdRng;
use std::path::PathBuf;
use std::sync::Arc;

/// The proxies of a larger cluster can exceed the usual limit of 1,024 open files. A smaller one leaves the limit
/// alone, because the user's command inherits it.
const SMALL_CLUSTER: usize = 5;

/// The state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Life {
    Runs,
    Paused,
    Killed,
    /// Its data is gone, and it never starts again.
    Destroyed,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) process: Process,
    /// The member ID, or 0 until it is known.
    pub(super) id: u64,
    pub(super) votes: bool,
    /// Whether it has left the member list.
    pub(super) is_removed: bool,
    pub(super) is_destroyed: bool,
    /// How often its log has been damaged.
    pub(super) damages: u64,
    _proxies: Vec<Proxy>,
}

impl Machine {
    pub(super) fn life(&mut self) -> Life {
        let process = &mut self.process;
        match (process.pid(), process.is_paused() || process.is_stopped()) {
            _ if self.is_destroyed => Life::Destroyed,
            (None, _) => Life::Killed,
            (Some(_), true) => Life::Paused,
            (Some(_), false) => Life::Runs,
        }
    }
}

/// Builds machines, and owns their disks.
#[derive(Clone)]
pub(super) struct Factory {
    pub(super) plan: Plan,
    pub(super) conditions: Arc<NetworkConditions>,
    diallers: Arc<Diallers>,
    env: Env,
}

impl Factory {
    pub(super) fn new(plan: &Plan, env: &Env) -> Self {
        Self {
            plan: plan.clone(),
            conditions: NetworkConditions::new(0),
            diallers: Arc::default(),
            env: env.clone(),
        }
    }

    /// The machines to start with: those of the plan, and those that were added to a `--keep` cluster in earlier runs.
    pub(super) fn initial(&self) -> Vec<usize> {
        let places = self.plan.places;
        let is_initial = |it: &usize| *it <= places.count() || self.has(*it, "log");
        places.slots().filter(is_initial).collect()
    }

    /// The first number after `last` whose ports are free.
    pub(super) async fn next_number(&self, last: usize) -> Result<usize> {
        ensure!(
            self.plan.can_grow,
            "cannot add a machine: the members run another program"
        );
        let places = self.plan.places;
        for number in places.slots().skip(last) {
            if places.is_free(&self.env, number).await {
                return Ok(number);
            }
        }
        bail!(
            "cannot add a machine: all addresses up to that of {} have been used",
            name(*places.slots().end())
        )
    }

    /// Doesn't start the process. Unless the machine is a founder, it joins the cluster through `peers`.
    pub(super) async fn build(&self, number: usize, peers: &[usize]) -> Result<Machine> {
        if number > SMALL_CLUSTER {
            raise_open_files_max().context("cannot raise the limit on open files")?;
        }
        let (places, is_destroyed) = (self.plan.places, self.has(number, "destroyed"));
        let (mut proxies, mut dials) = (Vec::new(), Vec::new());
        let open = async |listen: String, source, node| {
            let address = places.peer(node);
            Proxy::open(&listen, source, Target { node, address }, &self.conditions).await
        };
        if self.plan.is_etcd() {
            // etcd has no `--peer-dial`, so all its peers share one proxy.
            let source = Source::Any(self.diallers.clone());
            proxies.push(open(places.etcd_proxy(number), source, number).await?);
        } else {
            // A running member's `--peer-dial` can't change, so it also covers the machines that may be added later.
            for to in places.slots().filter(|to| *to != number) {
                let proxy = open(format!("{}:0", places.ip()), Source::Node(number), to).await?;
                dials.push(format!("http://{}={}", places.peer(to), proxy.address()));
                proxies.push(proxy);
            }
        }
        let process = self.plan.process(number, &dials, peers)?;
        self.diallers.admit(number, process.identity());
        Ok(Machine {
            process,
            id: 0,
            votes: number <= self.plan.founders,
            is_removed: false,
            is_destroyed,
            damages: 0,
            _proxies: proxies,
        })
    }

    /// Kills the member, damages its log, and starts it again.
    pub(super) fn damage(&self, number: usize, machine: &mut Machine) -> Result<()> {
        ensure!(!self.plan.is_etcd(), "etcd would not start again");
        machine.process.kill();
        let dir = self.plan.home.join(name(number)).join(Layout::Member);
        let damaged = flip_record(&dir, &mut rand::make_rng::<StdRng>());
        machine.process.start()?;
        damaged.context("cannot damage the log")?;
        machine.damages += 1;
        Ok(())
    }

    pub(super) fn destroy(&self, number: usize, machine: &mut Machine) -> Result<()> {
        self.retire(number)?;
        machine.process.kill();
        machine.is_destroyed = true;
        let (disk, dir) = (&self.env.disk, self.plan.home.join(name(number)));
        if disk.exists(&dir)? {
            let deleted = disk.remove_dir_all(&dir);
            deleted.with_context(|| format!("cannot delete {}", dir.display()))?;
        }
        Ok(())
    }

    /// Keeps later runs of a `--keep` cluster from starting this machine.
    pub(super) fn retire(&self, number: usize) -> Result<()> {
        let path = self.file(number, "destroyed");
        if !self.has(number, "destroyed") {
            let created = self.env.disk.create(&path);
            created.with_context(|| format!("cannot create {}", path.display()))?;
        }
        Ok(())
    }

    fn has(&self, number: usize, extension: &str) -> bool {
        let path = self.file(number, extension);
        self.env.disk.exists(&path).unwrap_or(false)
    }

    fn file(&self, number: usize, extension: &str) -> PathBuf {
        self.plan.home.join(format!("{}.{extension}", name(number)))
    }
}
