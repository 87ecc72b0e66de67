//! The numbers of a run.

use super::figures::{
    Acknowledged, Availability, Counts, Latency, SECOND, clients_stopped, latency, leaders,
};
use super::recovery::{FaultRow, rows};
use crate::record::recording::Recording;
use serde::{Deserialize, Serialize};

/// A run in numbers, small enough to keep for every run. Times are in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The kind of cluster, such as `quorate`, `etcd`, `endpoints:...` or `simulation`.
    pub cluster: String,
    /// The server's name and version, such as "quorate 0.3.0".
    pub server: String,
    pub nodes: usize,
    pub seed: u64,
    pub workloads: Vec<String>,
    pub nemeses: Vec<String>,
    pub started: String,
    pub canary: String,
    pub interrupted: bool,
    /// What went wrong with the run itself.
    pub trouble: Vec<String>,
    /// How long the clients ran.
    pub asked_for: u64,
    pub counts: Counts,
    /// Successful operations per second.
    pub per_second: u64,
    pub latency: Latency,
    pub availability: Availability,
    /// The longest stretch without an acknowledged write.
    pub silence: u64,
    /// The number of leaders after the first.
    pub elections: u64,
    pub faults: Vec<FaultRow>,
}

pub fn summary(recording: &Recording) -> Summary {
    let about = &recording.about;
    let acknowledged = Acknowledged::of(recording);
    let asked_for = clients_stopped(recording);
    let counts = Counts::of(&recording.operations);
    let answered = recording.operations.iter().filter(|o| o.is_ok());
    let mut latencies: Vec<u64> = answered.map(latency).collect();
    Summary {
        cluster: about.cluster.clone(),
        server: about.server.clone(),
        nodes: about.nodes,
        seed: about.seed,
        workloads: about.workloads.clone(),
        nemeses: about.nemeses.clone(),
        started: about.started.clone(),
        canary: about.canary.clone(),
        interrupted: about.interrupted,
        trouble: about.trouble.clone(),
        asked_for,
        counts,
        per_second: counts.ok * SECOND / asked_for.max(1),
        latency: Latency::of(&mut latencies),
        availability: acknowledged.availability(0, asked_for),
        silence: acknowledged.silence(0, asked_for),
        elections: (leaders(recording).len() as u64).saturating_sub(1),
        faults: rows(recording, &acknowledged),
    }
}

impl Summary {
    /// The faults that were injected.
    pub fn struck(&self) -> impl Iterator<Item = &FaultRow> {
        self.faults.iter().filter(|fault| fault.skipped.is_none())
    }

    /// The fault with the slowest recovery, and its recovery time. A fault after which no write was acknowledged counts
    /// as the slowest, with a time of `None`.
    pub fn slowest_recovery(&self) -> Option<(&FaultRow, Option<u64>)> {
        let slowest = self
            .struck()
            .filter(|fault| fault.recovers)
            .max_by_key(|fault| fault.recovered.unwrap_or(u64::MAX));
        slowest.map(|fault| (fault, fault.recovered))
    }
}
