//! A cluster as a run sees it, whatever it is made of.
//!
//! A run knows its cluster by this trait alone: where its members are asked ([`ClusterMembers`]) and what can
//! be done to them. A [`Cluster`](super::local::Cluster) of real processes is one; a simulation inside one process
//! is another.

use super::link_state::LinkStates;
use super::local::ELECTION_TIMEOUT;
use crate::cluster::members::ClusterMembers;
use crate::history::timeline::Life;
use crate::schedule::effect::{Skew, World};
use crate::schedule::fault::{Fault, Harm, Store, Trouble};
use anyhow::{Result, bail, ensure};
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// Of what is awaited where it was begun.
pub type LocalBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A member's life changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    pub node: usize,
    pub was: Life,
    pub is: Life,
}

impl Transition {
    /// Whether the member ran before it.
    pub fn ran(&self) -> bool {
        runs(self.was)
    }

    /// Whether it is to run after it.
    pub fn runs(&self) -> bool {
        runs(self.is)
    }

    /// Whether the member is started by it.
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

/// The cluster that a run is about. Members are numbered from 1, in the order of their coming; numbers
/// are not given twice. Methods that name a node err if there is none.
///
/// Who holds it may wait while holding it, in a task of any thread: it is `Send` and `Sync`.
pub trait ControlledCluster: ClusterMembers + fmt::Debug {
    /// What the members are, for people: "quorate", "etcd".
    fn program(&self) -> String;

    /// The members of now, by number, without those that left.
    fn nodes(&self) -> Vec<usize>;

    /// By which URL the others know it as a peer.
    fn peer_url(&self, node: usize) -> String;

    /// The longest that a member waits for a leader: the unit of every liveness bound.
    fn election_timeout(&self) -> Duration {
        ELECTION_TIMEOUT
    }

    /// What cannot be done to it, or only nearly, in sentences for the report.
    fn limits(&self) -> Vec<String>;

    /// Why this fault, which would make this of the world when it strikes, cannot be had here; none: it
    /// can. It is asked before anything is done: a snapshot that is to be damaged and is not there yet
    /// is a reason too.
    fn cannot(&self, fault: &Fault, world: &World) -> Option<String>;

    /// From here on every way from member to member does exactly this.
    ///
    /// # Errors
    /// It cannot be done.
    fn set_links<'a>(&'a mut self, links: &'a LinkStates) -> BoxFuture<'a, Result<()>>;

    /// From here on exactly these members have trouble with their disks, those that join as well.
    ///
    /// # Errors
    /// These members use the machine's disks.
    fn set_disks(&mut self, disks: &BTreeMap<usize, Trouble>) -> Result<()> {
        ensure!(disks.is_empty(), "the members' disks are the machine's");
        Ok(())
    }

    /// From here on exactly these members have wrong clocks, each counted from the moment when its
    /// entry came or changed. A clock that is no longer named is right again at once.
    ///
    /// # Errors
    /// These members use the machine's clock.
    fn set_clocks(&mut self, clocks: &BTreeMap<usize, Skew>) -> Result<()> {
        ensure!(clocks.is_empty(), "the members' clocks are the machine's");
        Ok(())
    }

    /// Changes members' lives. Those that are killed together do not see each other die: all are signalled before
    /// it waits for any. `done` is told of each change as soon as it is made; what a power cut takes is drawn from
    /// `random`. A member that refuses to run has been started all the same, and `has_ended` tells of it.
    ///
    /// # Errors
    /// A change cannot be made; those of which `done` was told have been.
    fn change_lives<'a>(
        &'a mut self,
        transitions: &'a [Transition],
        random: &'a mut StdRng,
        done: &'a mut (dyn FnMut(Transition) + Send),
    ) -> BoxFuture<'a, Result<()>>;

    /// Harms what the disk of a member that is down holds. In words what was harmed.
    ///
    /// # Errors
    /// There is no such thing, or it cannot be done.
    fn damage<'a>(
        &'a mut self,
        node: usize,
        _what: Store,
        _how: Harm,
        _random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move { bail!("n{node}: the members' disks are the machine's") })
    }

    /// Room for one more member, which is to be added to the cluster before it is started; it
    /// answers its number. What the world does now it does to that one too.
    ///
    /// # Errors
    /// There is no room.
    fn enlist(&mut self) -> BoxFuture<'_, Result<usize>>;

    /// Tells a member that is not started yet whom it will find: those behind `peer_urls`, itself among
    /// them.
    ///
    /// # Errors
    /// A URL is no member's.
    fn introduce(&mut self, node: usize, peer_urls: &[String]) -> Result<()>;

    /// Starts a member that was enlisted.
    ///
    /// # Errors
    /// It cannot be started.
    fn start(&mut self, node: usize) -> BoxFuture<'_, Result<()>>;

    /// Kills a member, if it runs.
    ///
    /// # Errors
    /// There is no such node.
    fn kill(&mut self, node: usize) -> BoxFuture<'_, Result<()>>;

    /// Forgets a member that was removed from the cluster, and kills it if it runs.
    ///
    /// # Errors
    /// There is no such node.
    fn retire(&mut self, node: usize) -> BoxFuture<'_, Result<()>>;

    /// Ends all members as an operator would; who has not ended within `limit` is killed, and named.
    fn end(&mut self, limit: Duration) -> LocalBoxFuture<'_, Vec<(usize, anyhow::Error)>>;
}
