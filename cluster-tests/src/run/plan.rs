//! What to run.

use crate::cluster::endpoints::Endpoints;
use crate::cluster::store::Store;
use crate::feature::Feature;
use crate::schedule::Schedule;
use crate::workload::Workload;
use anyhow::{Result, bail};
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// Which cluster.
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
    /// Features that the store is not asked for.
    pub lacks: Vec<Feature>,
    /// What the schedule was made of, for the report and the command.
    pub nemeses: Vec<String>,
    pub schedule: Schedule,
    /// A schedule that was given as a file is repeated by it.
    pub schedule_file: Option<PathBuf>,
    pub seconds: u64,
    /// Operations a second, all clients together.
    pub rate: u32,
    /// Election timeouts in the unit of what is bounded in time: more than one where others use the machine.
    pub patience: u64,
    pub seed: u64,
    /// An older program that the members are until they are started again.
    pub upgrade_from: Option<PathBuf>,
    /// A planted bug.
    pub canary: Option<String>,
    /// Where data directories and logs go.
    pub data: PathBuf,
    /// RFC 3339.
    pub started: String,
    /// The command that repeats it, if it is another than the rest of the plan makes.
    pub again: Option<String>,
}

/// The workloads of a run that asks for none: all. With `users` among them the cluster asks who calls, and whoever else is
/// at work is root: so everything is shown of a closed cluster, and of an open one by most seeds of the simulation.
///
/// Somebody else's cluster stays open. So does one that is being upgraded, because an older program may not know users.
pub fn usual_workloads(cluster: &Kind, is_upgraded: bool) -> &'static [Workload] {
    if is_upgraded || matches!(cluster, Kind::Endpoints(_)) {
        Workload::OPEN
    } else {
        &Workload::ALL
    }
}

impl Plan {
    /// What carries bytes between members.
    pub fn carrier(&self) -> &'static str {
        match self.cluster {
            Kind::Endpoints(_) => "none",
            Kind::Simulation => "simulation",
            Kind::Quorate | Kind::Etcd | Kind::Command(_) => "proxies",
        }
    }

    /// Repeats the run, as far as chance allows.
    pub fn command(&self) -> String {
        if let Some(again) = &self.again {
            return again.clone();
        }
        let mut words = vec!["scripts/partition".to_owned()];
        let mut add = |flag: &str, value: String| words.push(format!("{flag} {value}"));
        if self.cluster != Kind::Quorate {
            add("--cluster", self.cluster.to_string());
        }
        if self.nodes != 3 {
            add("--nodes", self.nodes.to_string());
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
        if self.patience != 1 {
            add("--patience", self.patience.to_string());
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
