//! The plan of a run.

use crate::cluster::endpoints::Endpoints;
use crate::cluster::program::named_quorate;
use crate::cluster::store::{Store, shell_line};
use anyhow::{Result, bail};
use lab_judges::feature::Feature;
use lab_judges::schedule::Schedule;
use lab_judges::workload::Workload;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The kind of cluster to test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Quorate,
    Etcd,
    Endpoints(Endpoints),
    /// Any store, started by its command line.
    Command(Store),
    /// Quorate inside this process, in simulated time.
    Simulation,
}

impl FromStr for Kind {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        match text.split_once(':') {
            None if text == "quorate" => Ok(Self::Quorate),
            None if text == "etcd" => Ok(Self::Etcd),
            Some(("endpoints", list)) => Ok(Self::Endpoints(Endpoints::parse(list)?)),
            _ => bail!("{text:?} is none of quorate, etcd, endpoints:host:port,…"),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quorate => formatter.write_str("quorate"),
            Self::Etcd => formatter.write_str("etcd"),
            Self::Command(store) => formatter.write_str(&store.name()),
            Self::Simulation => formatter.write_str("simulation"),
            Self::Endpoints(endpoints) => {
                let urls = endpoints.client_urls().join(",").replace("http://", "");
                write!(formatter, "endpoints:{urls}")
            }
        }
    }
}

/// One run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub cluster: Kind,
    pub nodes: usize,
    pub workloads: Vec<Workload>,
    /// Features that the store lacks, which the run doesn't use.
    pub lacks: Vec<Feature>,
    /// The fault names that the schedule was generated from, for the report and the repeat command.
    pub nemeses: Vec<String>,
    pub schedule: Schedule,
    /// The file that the schedule was read from, if any. The repeat command uses it.
    pub schedule_file: Option<PathBuf>,
    pub seconds: u64,
    /// Operations per second, across all clients.
    pub rate: u32,
    /// Multiplies the liveness bounds. Greater than 1 on a shared machine.
    pub timeout_factor: u64,
    pub seed: u64,
    /// An older binary that each member runs until its first restart.
    pub upgrade_from: Option<PathBuf>,
    /// The name of a deliberate bug to enable.
    pub canary: Option<String>,
    /// Where data directories and logs go.
    pub data: PathBuf,
    /// The start time in RFC 3339 format.
    pub started: String,
    /// Overrides the repeat command that is derived from the plan.
    pub again: Option<String>,
}

/// The default workloads: all of them.
///
/// `users` enables auth, and the other workloads then run as root. So runs with real processes test every property with
/// auth enabled. The simulation covers the other case, because most of its seeds don't draw `users`.
///
/// Auth stays off during an upgrade, because the older binary may not support it. An external cluster gets only the
/// workloads that leave its users and its history alone.
pub fn usual_workloads(cluster: &Kind, is_upgraded: bool) -> &'static [Workload] {
    if matches!(cluster, Kind::Endpoints(_)) {
        Workload::CONFINED
    } else if is_upgraded {
        Workload::OPEN
    } else {
        &Workload::ALL
    }
}

/// The command with which the user starts a run.
pub(super) fn invocation() -> String {
    let name = std::env::args_os().next().unwrap_or_default();
    match name.to_string_lossy().ends_with("quorate-lab") {
        true => "quorate-lab run".to_owned(),
        false => "scripts/partition".to_owned(),
    }
}

impl Plan {
    /// The transport between members.
    pub fn carrier(&self) -> &'static str {
        match &self.cluster {
            Kind::Endpoints(endpoints) if endpoints.access().cut.is_some() => "commands",
            Kind::Endpoints(_) => "none",
            Kind::Simulation => "simulation",
            Kind::Quorate | Kind::Etcd | Kind::Command(_) => "proxies",
        }
    }

    /// The command that repeats the run. The timing of a repeated run can differ.
    pub fn command(&self) -> String {
        if let Some(again) = &self.again {
            return again.clone();
        }
        let mut words = vec![invocation()];
        let mut add = |flag: &str, value: String| words.push(format!("{flag} {value}"));
        if self.cluster != Kind::Quorate {
            add("--cluster", self.cluster.to_string());
        }
        if let Kind::Endpoints(endpoints) = &self.cluster {
            for (flag, value) in endpoints.access().flags() {
                add(flag, value);
            }
        }
        if let (Kind::Quorate, None, Some(path)) = (&self.cluster, &self.canary, named_quorate()) {
            add("--program", shell_line(&[path.display().to_string()]));
        }
        if self.nodes != 3 {
            add("--nodes", self.nodes.to_string());
        }
        if let (Some(replicas), None) = (self.schedule.replicas, &self.schedule_file) {
            add("--replicas", replicas.count.to_string());
        }
        if self.workloads != usual_workloads(&self.cluster, self.upgrade_from.is_some()) {
            let names: Vec<&str> = self.workloads.iter().map(|w| w.name()).collect();
            add("--workload", names.join(","));
        }
        match &self.schedule_file {
            Some(file) => add("--schedule", file.display().to_string()),
            None => {
                add("--nemesis", self.nemeses.join(","));
                add("--time", format!("{}s", self.seconds));
            }
        }
        add("--rate", self.rate.to_string());
        if self.timeout_factor != 1 {
            add("--patience", self.timeout_factor.to_string());
        }
        add("--seed", self.seed.to_string());
        if let Some(older) = &self.upgrade_from {
            add("--upgrade-from", older.display().to_string());
        }
        if let Some(canary) = &self.canary {
            add("--canary", canary.clone());
        }
        words.join(" ")
    }
}
