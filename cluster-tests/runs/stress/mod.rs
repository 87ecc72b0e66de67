//! Stress tests on real processes and disks, for situations that fault schedules don't produce. Each file has one
//! scenario. Results are read from the processes themselves: their fsyncs, memory and logs.
//!
//! | scenario | what happens | what must hold |
//! |---|---|---|
//! | [`fsync`] | sequential puts to a single member | each waits for an fsync |
//! | [`hostile`] | garbage, endless and nested requests, unknown peers | etcd's errors, and no restart |
//! | [`idle_watchers`] | watchers on all keys don't read | bounded memory, and they get every event later |
//! | [`leases`] | mass expiry while the old leader is paused | only unrenewed leases expire; puts continue |
//! | [`undo`] | watched keys are deleted and restored during kills | each event arrives once; the old values return |
//!
//! Kills, power cuts, snapshots, membership changes and the clients of a Kubernetes control plane are nemeses and
//! workloads of [`crate::run`].

pub mod fsync;
pub mod hostile;
pub mod idle_watchers;
pub mod leases;
pub mod undo;

use crate::cluster::layout::Layout;
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster, Spec};
use crate::cluster::program::Program;
use anyhow::{Context as _, Result, bail};
use std::path::PathBuf;
use std::time::Instant;

/// The settings of a stress run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub program: Program,
    pub seed: u64,
    /// How many leases stay alive while others expire.
    pub leases: i64,
    /// The directory for data and logs. Those of a failed scenario are kept.
    pub dir: PathBuf,
}

impl Plan {
    /// Starts a new cluster, and waits until it serves.
    async fn cluster(&self, nodes: usize) -> Result<Cluster> {
        let spec = Spec::new(self.program, nodes, Layout::claim()?, self.dir.clone());
        let mut cluster = Cluster::start(spec).await?;
        let all: Vec<usize> = cluster.nodes().collect();
        cluster.wait_serving(&all, CLUSTER_TIMEOUT).await?;
        Ok(cluster)
    }

    fn erase(&self) -> Result<()> {
        if self.dir.exists() {
            std::fs::remove_dir_all(&self.dir).context("erase the data")?;
        }
        Ok(())
    }
}

/// The scenarios, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StressScenario {
    Fsync,
    Hostile,
    IdleWatchers,
    Leases,
    Undo,
}

impl StressScenario {
    pub const ALL: [Self; 5] = [
        Self::Fsync,
        Self::Hostile,
        Self::IdleWatchers,
        Self::Leases,
        Self::Undo,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Fsync => "fsync",
            Self::Hostile => "hostile",
            Self::IdleWatchers => "idle-watchers",
            Self::Leases => "leases",
            Self::Undo => "undo",
        }
    }

    /// Scenarios that check Quorate's own guarantees run only on Quorate.
    fn runs_on(self, program: Program) -> bool {
        match self {
            Self::Fsync | Self::Hostile => true,
            Self::IdleWatchers | Self::Leases | Self::Undo => program == Program::Quorate,
        }
    }

    async fn run(self, plan: &Plan) -> Result<String> {
        match self {
            Self::Fsync => fsync::run(plan).await,
            Self::Hostile => hostile::run(plan).await,
            Self::IdleWatchers => idle_watchers::run(plan).await,
            Self::Leases => leases::run(plan).await,
            Self::Undo => undo::run(plan).await,
        }
    }
}

/// Runs the given scenarios, skipping those that don't apply to the program.
pub async fn run(plan: &Plan, stories: &[StressScenario]) -> Result<()> {
    println!("{}, seed {}", plan.program, plan.seed);
    let mut failed = 0;
    for story in stories.iter().filter(|story| story.runs_on(plan.program)) {
        let own = Plan {
            dir: plan.dir.join(story.name()),
            ..plan.clone()
        };
        own.erase()?;
        let start = Instant::now();
        let outcome = Box::pin(story.run(&own)).await;
        let (name, seconds) = (story.name(), start.elapsed().as_secs());
        match outcome {
            Ok(summary) => {
                println!("passed  {name} ({seconds} s): {summary}");
                own.erase()?;
            }
            Err(error) => {
                failed += 1;
                println!("FAILED  {name} ({seconds} s): {error:#}");
                println!("        data and logs: {}", own.dir.display());
            }
        }
    }
    if failed > 0 {
        bail!("{failed} stories failed; --seed {} repeats them", plan.seed);
    }
    Ok(())
}
