//! Stress on real processes and disks that no schedule of faults brings about; one story a file. What it
//! holds is read off the processes themselves: their fsyncs, their memory, their logs.
//!
//! | story | what happens | what must hold |
//! |---|---|---|
//! | [`fsync`] | puts to a member alone, one after the other | each waits for an fsync |
//! | [`hostile`] | garbage, endless and nested requests, strangers on the peers' port | etcd's errors, and the same process goes on |
//! | [`idle_watchers`] | watchers ask for everything and do not read | bounded memory; when they read they are told all |
//! | [`leases`] | ten thousand end at once, and a leader sleeps through it | exactly those end that were not renewed, and puts go on |
//! | [`undo`] | ten thousand keys are deleted and put back under a thousand watchers, and members are killed | every watcher is told of all of it once, and has the old values |
//!
//! Kills, power cuts, snapshots, changes of members and the clients of a Kubernetes control plane are
//! nemeses and workloads of [`crate::run`].

pub mod fsync;
pub mod hostile;
pub mod idle_watchers;
pub mod leases;
pub mod undo;

use crate::cluster::layout::Layout;
use crate::cluster::local::{Cluster, PATIENCE, Spec};
use crate::cluster::program::Program;
use anyhow::{Context as _, Result, bail};
use std::path::PathBuf;
use std::time::Instant;

/// What the stories are told.
#[derive(Clone, Debug)]
pub struct Plan {
    pub program: Program,
    pub seed: u64,
    /// How many leases live while others end.
    pub leases: i64,
    /// Where data and logs go; those of a story that failed stay.
    pub dir: PathBuf,
}

impl Plan {
    /// A new cluster that serves.
    async fn cluster(&self, nodes: usize) -> Result<Cluster> {
        let spec = Spec::new(self.program, nodes, Layout::claim()?, self.dir.clone());
        let mut cluster = Cluster::start(spec).await?;
        let all: Vec<usize> = cluster.nodes().collect();
        cluster.wait_serving(&all, PATIENCE).await?;
        Ok(cluster)
    }

    fn erase(&self) -> Result<()> {
        if self.dir.exists() {
            std::fs::remove_dir_all(&self.dir).context("erase the data")?;
        }
        Ok(())
    }
}

/// The stories, in the order in which they are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Story {
    Fsync,
    Hostile,
    IdleWatchers,
    Leases,
    Undo,
}

impl Story {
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

    /// Stories that check Quorate's own guarantees run only on Quorate.
    fn runs_on(self, program: Program) -> bool {
        match self {
            Self::Fsync | Self::Hostile => true,
            Self::IdleWatchers | Self::Leases | Self::Undo => program == Program::Quorate,
        }
    }

    async fn tell(self, plan: &Plan) -> Result<String> {
        match self {
            Self::Fsync => fsync::tell(plan).await,
            Self::Hostile => hostile::tell(plan).await,
            Self::IdleWatchers => idle_watchers::tell(plan).await,
            Self::Leases => leases::tell(plan).await,
            Self::Undo => undo::tell(plan).await,
        }
    }
}

/// Tells these stories, or those of them that the program can have.
///
/// # Errors
/// One of them failed.
pub async fn run(plan: &Plan, stories: &[Story]) -> Result<()> {
    println!("{}, seed {}", plan.program, plan.seed);
    let mut failed = 0;
    for story in stories.iter().filter(|story| story.runs_on(plan.program)) {
        let own = Plan {
            dir: plan.dir.join(story.name()),
            ..plan.clone()
        };
        own.erase()?;
        let start = Instant::now();
        let outcome = Box::pin(story.tell(&own)).await;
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
