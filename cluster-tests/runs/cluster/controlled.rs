//! The interface between a run and its cluster.
//!
//! A run uses only this trait: how to reach the members ([`ClusterMembers`]) and which faults can be applied to them.
//! It is implemented by a [`Cluster`](super::local::Cluster) of real processes and by the in-process simulation.

use super::link_state::LinkStates;
use crate::cluster::members::ClusterMembers;
use anyhow::{Result, bail, ensure};
use lab_judges::record::timeline::Life;
use lab_judges::schedule::ELECTION_TIMEOUT;
use lab_judges::schedule::effect::{Skew, World};
use lab_judges::schedule::fault::{Corruption, DiskFault, Fault, Store};
use lab_judges::schedule::traps::Trap;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// A future that need not be `Send`.
pub type LocalBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A change in the state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    pub node: usize,
    pub was: Life,
    pub is: Life,
}

impl Transition {
    /// Whether the member was running before the transition.
    pub fn ran(&self) -> bool {
        runs(self.was)
    }

    /// Whether the member should be running afterward.
    pub fn runs(&self) -> bool {
        runs(self.is)
    }

    /// Whether the transition starts the member.
    pub fn starts(&self) -> bool {
        !self.ran() && self.runs()
    }
}

fn runs(life: Life) -> bool {
    match life {
        Life::Up | Life::Slowed(_) | Life::Paused => true,
        Life::Down | Life::PowerCut | Life::Gone => false,
    }
}

/// The cluster under test. Members are numbered from 1 in the order they join, and numbers are never reused. Methods
/// that take a node fail if it doesn't exist.
///
/// It is `Send` and `Sync`, so a task on any thread can hold it across an await.
pub trait ControlledCluster: ClusterMembers + fmt::Debug {
    /// The program's display name: "quorate", "etcd".
    fn program(&self) -> String;

    /// The release, if the version in a member's status is only that of the API: "0.1.0 (3b66a21)".
    fn release(&self) -> Option<String> {
        None
    }

    /// The numbers of the current members.
    fn nodes(&self) -> Vec<usize>;

    /// The peer URL that the member advertises.
    fn peer_url(&self, node: usize) -> String;

    /// The maximum election timeout, which is the unit of every liveness bound.
    fn election_timeout(&self) -> Duration {
        ELECTION_TIMEOUT
    }

    /// The faults that this cluster can't apply or only approximates, as sentences for the report.
    fn limits(&self) -> Vec<String>;

    /// Returns why this cluster can't apply `fault`, or `None` if it can. `world` is the fault's initial effect. This
    /// is called just before the fault is applied, so the reason can be temporary: for example, the snapshot to damage
    /// doesn't exist yet.
    fn cannot(&self, fault: &Fault, world: &World) -> Option<String>;

    /// Replaces the state of every link between members.
    fn set_links<'a>(&'a mut self, links: &'a LinkStates) -> BoxFuture<'a, Result<()>>;

    /// Replaces the set of disk faults. They also apply to members that join later.
    fn set_disks(&mut self, disks: &BTreeMap<usize, DiskFault>) -> Result<()> {
        ensure!(disks.is_empty(), "the members' disks are the machine's");
        Ok(())
    }

    /// Replaces the set of clock skews. Each skew counts from the moment its entry was added or changed. A clock that
    /// is no longer listed is corrected immediately.
    fn set_clocks(&mut self, clocks: &BTreeMap<usize, Skew>) -> Result<()> {
        ensure!(clocks.is_empty(), "the members' clocks are the machine's");
        Ok(())
    }

    /// Applies the transitions. Members that are killed together don't see each other die, because all are signaled
    /// before any is waited for. `done` is called right after each change. `random` decides what a power cut loses. A
    /// member that exits on startup still counts as started, and `has_ended` reports it.
    ///
    /// After an error, the changes already reported to `done` remain in effect.
    fn apply_transitions<'a>(
        &'a mut self,
        transitions: &'a [Transition],
        random: &'a mut StdRng,
        done: &'a mut (dyn FnMut(Transition) + Send),
    ) -> BoxFuture<'a, Result<()>>;

    /// Damages a member's files. The member must be stopped, unless it is simulated. Returns a description of the damage.
    fn damage<'a>(
        &'a mut self,
        node: usize,
        _what: Store,
        _how: Corruption,
        _random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move { bail!("n{node}: the members' disks are the machine's") })
    }

    /// Changes a stopped member's state so that only a comparison with the others can tell. Returns a description.
    fn diverge(&mut self, node: usize) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move { bail!("n{node}: only the simulation can edit a state") })
    }

    /// Makes a sector of a stopped member's state unreadable. Returns a description.
    fn spoil_sector(&mut self, node: usize) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move { bail!("n{node}: only the simulation can fail reads") })
    }

    /// Takes an image of each member's disk, for [`Self::roll_back`].
    fn keep_images(&mut self) {}

    /// Replaces a stopped member's disk with its image. Returns a description.
    fn roll_back(&mut self, node: usize) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move { bail!("n{node}: only the simulation has images of disks") })
    }

    /// Replaces the traps, and notifies `signal` when one springs. Real processes ignore them.
    fn set_traps(&mut self, _: &[Trap], _signal: std::sync::Arc<tokio::sync::Notify>) {}

    /// Returns the members that have sprung traps since the last call.
    fn take_trapped(&mut self) -> Vec<(usize, Trap)> {
        Vec::new()
    }

    /// Prepares a new member and returns its number. The caller must add it to the cluster before starting it. Active
    /// faults apply to it too.
    fn prepare_member(&mut self) -> BoxFuture<'_, Result<usize>>;

    /// Sets the initial cluster of a member that hasn't started yet. `peer_urls` includes the member's own URL.
    fn set_initial_cluster(&mut self, node: usize, peer_urls: &[String]) -> Result<()>;

    /// Makes a member that hasn't started yet ask the members at `peer_urls` to admit it as a replica.
    fn set_contacts(&mut self, node: usize, _peer_urls: &[String]) -> Result<()> {
        bail!("n{node}: only Quorate has replicas")
    }

    /// Starts a member that `prepare_member` prepared.
    fn start(&mut self, node: usize) -> BoxFuture<'_, Result<()>>;

    /// Kills a member, if it runs.
    fn kill(&mut self, node: usize) -> BoxFuture<'_, Result<()>>;

    /// Forgets a member that was removed from the cluster, and kills it if it runs.
    fn retire(&mut self, node: usize) -> BoxFuture<'_, Result<()>>;

    /// Cuts a machine's power just before it is retired, so that its connections go silent. Returns false if this
    /// cluster can't do that.
    fn unplug(&mut self, _node: usize) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async { Ok(false) })
    }

    /// Stops all members gracefully. Kills and returns those that are still running after `limit`.
    fn end(&mut self, limit: Duration) -> LocalBoxFuture<'_, Vec<(usize, anyhow::Error)>>;
}
