//! Applies the active faults to the cluster's links, processes, disks and clocks. Only differences from the previous
//! state are applied.

use super::api_faults::ApiFaults;
use super::sampler::Boots;
use super::target_cluster::TargetCluster;
use crate::cluster::controlled::{ControlledCluster, Transition};
use crate::cluster::link_state::LinkStates;
use anyhow::{Context as _, Result};
use lab_judges::record::recorder::Recorder;
use lab_judges::record::timeline::{Life, LinkChange};
use lab_judges::schedule::effect::{Skew, World};
use lab_judges::schedule::fault::{DiskFault, Fault};
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long after a disk fault a member's exit is still attributed to it. A member needs time to shut down.
const DISK_FAULT_GRACE: Duration = Duration::from_secs(5);

/// Remembers the last applied state, and which members exited because of it.
pub struct FaultApplier {
    target: Arc<TargetCluster>,
    recorder: Recorder,
    boots: Boots,
    links: LinkStates,
    lives: BTreeMap<usize, Life>,
    disks: BTreeMap<usize, DiskFault>,
    clocks: BTreeMap<usize, Skew>,
    /// When each member last had a disk fault that can make it exit.
    disk_faulted: BTreeMap<usize, Instant>,
    /// Members that exited because of a disk fault. They stay down until the fault ends.
    stopped_by_disk: BTreeSet<usize>,
    /// Members that are being replaced. They stay down permanently.
    given_up: BTreeSet<usize>,
    /// Members that exited unexpectedly since the last [`FaultApplier::take_ended`], with the reason or where to find
    /// it.
    ended: Vec<(usize, String)>,
}

impl FaultApplier {
    /// Starts with no faults applied.
    pub fn new(target: &Arc<TargetCluster>, recorder: &Recorder, boots: Boots) -> Self {
        Self {
            target: Arc::clone(target),
            recorder: recorder.clone(),
            boots,
            links: LinkStates::clear(),
            lives: BTreeMap::new(),
            disks: BTreeMap::new(),
            clocks: BTreeMap::new(),
            disk_faulted: BTreeMap::new(),
            stopped_by_disk: BTreeSet::new(),
            given_up: BTreeSet::new(),
            ended: Vec::new(),
        }
    }

    /// Returns the members that exited unexpectedly since the last call.
    pub fn take_ended(&mut self) -> Vec<(usize, String)> {
        std::mem::take(&mut self.ended)
    }

    /// Keeps the member down, because it will be replaced.
    pub fn give_up(&mut self, node: usize) {
        self.given_up.insert(node);
    }

    /// Brings the cluster into the state `world`. `random` decides what power cuts lose.
    ///
    /// After an error, the next call retries the remaining changes.
    pub async fn apply(
        &mut self,
        world: &World,
        api_faults: &ApiFaults,
        random: &mut StdRng,
    ) -> Result<()> {
        let target = Arc::clone(&self.target);
        let Some(mut cluster) = target.ours().await else {
            return Ok(());
        };
        let cluster = cluster.as_mut();
        if world.links != self.links {
            cluster.set_links(&world.links).await?;
            self.links = world.links.clone();
            self.note_links();
        }
        if world.disks != self.disks {
            // Before the old faults are replaced, record that they lasted until now. The last record can be much older,
            // and a member's exit would then not be attributed to them.
            self.track_disk_faults();
            cluster.set_disks(&world.disks)?;
            self.disks = world.disks.clone();
        }
        if world.clocks != self.clocks {
            cluster.set_clocks(&world.clocks)?;
            self.clocks = world.clocks.clone();
        }
        self.track_disk_faults();
        let transitions = self.transitions(world, api_faults, cluster)?;
        let (lives, recorder, boots) = (&mut self.lives, &self.recorder, &self.boots);
        let mut done = |transition: Transition| {
            if transition.starts() {
                boots.started(transition.node);
            }
            lives.insert(transition.node, transition.is);
            recorder.life(transition.node, transition.is);
        };
        cluster
            .apply_transitions(&transitions, random, &mut done)
            .await
    }

    /// Damages a member's files. Returns a description of the damage.
    pub async fn damage(&self, node: usize, fault: &Fault, random: &mut StdRng) -> Result<String> {
        let mut cluster = self.target.ours().await.context("not our cluster")?;
        match *fault {
            Fault::Damage { what, how, .. } | Fault::DamageRunning { what, how } => {
                cluster.damage(node, what, how, random).await
            }
            Fault::BadSector => cluster.spoil_sector(node).await,
            Fault::OldDisk => cluster.roll_back(node).await,
            _ => cluster.diverge(node).await,
        }
    }

    /// Computes the transitions to apply. A member that exited on its own is marked as down, so the next call restarts
    /// it unless it has to stay down.
    fn transitions(
        &mut self,
        world: &World,
        api_faults: &ApiFaults,
        cluster: &mut dyn ControlledCluster,
    ) -> Result<Vec<Transition>> {
        let mut transitions = Vec::new();
        for node in cluster
            .nodes()
            .into_iter()
            .filter(|it| !api_faults.is_spare(*it))
        {
            let (was, mut is) = (self.life(node), world.life(node));
            if self.stopped_by_disk.contains(&node) || self.given_up.contains(&node) {
                is = is.max(Life::Down);
            }
            // This comes first, because a kill would hide the exit.
            if matches!(was, Life::Up | Life::Slowed(_))
                && api_faults.expects(node)
                && let Some(why) = cluster.has_ended(node)?
            {
                self.lives.insert(node, Life::Down);
                self.recorder.life(node, Life::Down);
                self.classify_exit(node, why);
            } else if was != is {
                transitions.push(Transition { node, was, is });
            }
        }
        Ok(transitions)
    }

    fn track_disk_faults(&mut self) {
        let disks = &self.disks;
        self.stopped_by_disk.retain(|node| disks.contains_key(node));
        let disk_faulted = disks.iter().filter(|(_, it)| it.may_stop_member());
        let now = Instant::now();
        self.disk_faulted
            .extend(disk_faulted.map(|(node, _)| (*node, now)));
        // A paused member can't exit until it resumes, so extend the time in which an exit is attributed to its disk
        // fault.
        for (node, last) in &mut self.disk_faulted {
            if self.lives.get(node) == Some(&Life::Paused) && last.elapsed() <= DISK_FAULT_GRACE {
                *last = now;
            }
        }
    }

    /// Classifies a member's exit: either a disk fault caused it, or the run must report it.
    fn classify_exit(&mut self, node: usize, why: String) {
        let disk_faulted = self.disk_faulted.get(&node);
        if disk_faulted.is_none_or(|last| last.elapsed() > DISK_FAULT_GRACE) {
            self.ended.push((node, why));
        } else if self.disks.contains_key(&node) {
            self.stopped_by_disk.insert(node);
        }
    }

    fn life(&self, node: usize) -> Life {
        self.lives.get(&node).copied().unwrap_or(Life::Up)
    }

    fn note_links(&self) {
        let ways = self.links.faulty_links();
        let ways = ways.map(|(from, to, link)| (from, to, link.clone()));
        let ways = ways.collect();
        let at = self.recorder.now();
        let mut notes = self.recorder.notes();
        notes.links.push(LinkChange { at, ways });
    }
}
