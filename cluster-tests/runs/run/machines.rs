//! Machines that die for good, and empty ones that join by themselves. Nothing here sends a membership command.

use super::api_faults::Shared;
use crate::cluster::controlled::ControlledCluster;
use crate::cluster::local::CLUSTER_TIMEOUT;
use crate::cluster::members::wait_serving;
use anyhow::{Context as _, Result};
use lab_judges::judge::voters::Voters;
use lab_judges::record::recorder::{Notes, Recorder};
use lab_judges::record::timeline::Life;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the replicas get to take a dead voter's vote, before an empty machine is started for it. This is longer
/// than the judge `votes-move` allows. But a replica that has just lost a vote may have to wait for an hour.
const SWAP_TIMEOUT: Duration = Duration::from_secs(25);
/// The sampler's period.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts an empty machine that asks the other members to admit it. Returns its number.
pub async fn start_empty(cluster: &mut dyn ControlledCluster) -> Result<usize> {
    let contacts = Vec::from_iter(cluster.nodes().into_iter().map(|it| cluster.peer_url(it)));
    let node = cluster.prepare_member().await?;
    cluster.set_contacts(node, &contacts)?;
    cluster.start(node).await?;
    Ok(node)
}

/// Starts `count` empty machines at once, and waits until they serve.
pub async fn add_replicas(cluster: &mut dyn ControlledCluster, count: usize) -> Result<()> {
    let mut nodes = Vec::new();
    for _ in 0..count {
        nodes.push(start_empty(cluster).await?);
    }
    wait_serving(cluster, &nodes, CLUSTER_TIMEOUT).await
}

/// Carries out [`Fault::Destroy`](lab_judges::schedule::fault::Fault::Destroy).
pub(super) struct Destruction {
    pub(super) shared: Shared,
    pub(super) recorder: Recorder,
    /// The members that die first, if they still vote.
    pub(super) victims: Vec<usize>,
    pub(super) cuts_power: bool,
}

impl Destruction {
    pub(super) async fn run(self, machines: usize) -> Result<()> {
        let mut missing = 0;
        let mut voters = self.wait_for_voters().await?;
        for left in (0..machines).rev() {
            let mut candidates = self.victims.iter().chain(&voters);
            let victim = *candidates
                .find(|it| voters.contains(it))
                .context("no member votes")?;
            self.shared
                .destroy(victim, self.cuts_power, &self.recorder)
                .await?;
            missing += 1;
            let has_spare = has_replica(&self.recorder.notes());
            let moved = match has_spare {
                true => self.intact_voters(SWAP_TIMEOUT).await,
                false => None,
            };
            // New machines start after the last death, or earlier if the vote has nowhere else to go.
            let added = if left == 0 {
                missing
            } else {
                usize::from(moved.is_none())
            };
            for _ in 0..added {
                self.shared.add_machine().await?;
            }
            missing -= added;
            voters = self.wait_for_voters().await?;
        }
        Ok(())
    }

    async fn wait_for_voters(&self) -> Result<Vec<usize>> {
        let voters = self.intact_voters(CLUSTER_TIMEOUT).await;
        voters.with_context(|| {
            format!("a vote was still not on an intact machine after {CLUSTER_TIMEOUT:?}")
        })
    }

    /// Waits until every vote is on an intact machine, and returns the voters.
    async fn intact_voters(&self, limit: Duration) -> Option<Vec<usize>> {
        let deadline = Instant::now() + limit;
        loop {
            let voters = intact_voters(&self.recorder.notes());
            if voters.is_some() || Instant::now() >= deadline {
                return voters;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_gone(notes: &Notes, node: usize) -> bool {
    let mut lives = notes.lives.iter();
    lives.any(|it| it.node == node && it.life == Life::Gone)
}

/// Whether a machine that hasn't been destroyed is a replica.
fn has_replica(notes: &Notes) -> bool {
    let voters = Voters::sampled(&notes.samples);
    let mut recent = notes.samples.iter().rev().take(100);
    recent.any(|it| !voters.includes(it.node, u64::MAX) && !is_gone(notes, it.node))
}

/// The voters, unless a swap hasn't reached all their logs, or one of them is destroyed or knows of damage. Losing
/// another machine then would be a second failure, which three voters don't survive.
fn intact_voters(notes: &Notes) -> Option<Vec<usize>> {
    let voters = Voters::sampled(&notes.samples);
    let newest = voters.changes().last().filter(|it| it.is_complete())?;
    let latest = |node: &usize| {
        let sample = notes.samples.iter().rfind(|it| it.node == *node);
        sample.filter(|it| !it.knows_damage && !is_gone(notes, *node))
    };
    let samples: Vec<_> = newest.voters.iter().map(latest).collect::<Option<_>>()?;
    let agree = samples.iter().all(|it| it.voters == samples[0].voters);
    agree.then(|| newest.voters.clone())
}
