//! Implements `ControlledCluster` for real processes.

use super::controlled::{BoxFuture, ControlledCluster, LocalBoxFuture, Transition};
use super::link_state::LinkStates;
use super::local::Cluster;
use super::proxies::Proxies;
use anyhow::{Context as _, Result};
use lab_judges::record::timeline::Life;
use lab_judges::schedule::effect::World;
use lab_judges::schedule::fault::{Corruption, DiskFault, Fault, Store};
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::time::Duration;

impl ControlledCluster for Cluster {
    fn program(&self) -> String {
        self.name()
    }

    fn release(&self) -> Option<String> {
        self.release()
    }

    fn nodes(&self) -> Vec<usize> {
        self.nodes().collect()
    }

    fn peer_url(&self, node: usize) -> String {
        self.peer_url(node)
    }

    fn limits(&self) -> Vec<String> {
        let limits = self.proxies().map(Proxies::limits);
        limits.into_iter().map(str::to_owned).collect()
    }

    fn cannot(&self, fault: &Fault, world: &World) -> Option<String> {
        let why = match fault {
            Fault::Disk {
                trouble: DiskFault::ReadError,
                ..
            } => "only the simulation can fail reads",
            Fault::Disk {
                trouble: DiskFault::NearlyFull { .. },
                ..
            } => "only the simulation can limit a disk's free space",
            Fault::Degrade { quality, .. } if quality.lookup_ms > 0 => {
                "only the simulation can delay name lookups"
            }
            Fault::Damage { .. } if !self.data_dir(1).join("member/log").exists() => {
                "only Quorate's files can be damaged"
            }
            Fault::OverQuota | Fault::Greedy => "only the simulation sets small limits",
            Fault::OldDisk => "only the simulation has images of disks",
            Fault::Diverge => "only the simulation can edit a state",
            Fault::DamageRunning { .. } | Fault::BadSector => {
                "only the simulation has this kind of damage"
            }
            Fault::Clock { .. } => "only the simulation can change a member's clock",
            _ if fault.needs_supervisor() && self.supervisor(1).is_err() => {
                "this kernel doesn't let the laboratory intercept system calls"
            }
            _ if world
                .links
                .faulty_links()
                .any(|(.., link)| link.needs_whole_messages()) =>
            {
                "TCP hides duplicated and reordered packets"
            }
            _ => return None,
        };
        Some(why.to_owned())
    }

    fn set_links<'a>(&'a mut self, links: &'a LinkStates) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { self.set_links(links) })
    }

    fn set_disks(&mut self, disks: &BTreeMap<usize, DiskFault>) -> Result<()> {
        for node in Self::nodes(self) {
            let fault = disks.get(&node).copied();
            self.supervisor(node)?.set_disk_fault(fault);
        }
        Ok(())
    }

    fn apply_transitions<'a>(
        &'a mut self,
        transitions: &'a [Transition],
        random: &'a mut StdRng,
        done: &'a mut (dyn FnMut(Transition) + Send),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            for transition in transitions.iter().filter(|transition| !transition.runs()) {
                self.member(transition.node)?.signal_kill();
            }
            for transition in transitions {
                change_life(self, *transition, random)?;
                done(*transition);
            }
            Ok(())
        })
    }

    fn damage<'a>(
        &'a mut self,
        node: usize,
        what: Store,
        how: Corruption,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move {
            let done = how.strike(&self.data_dir(node).join("member"), what, random)?;
            Ok(done.unwrap_or_else(|| "there was nothing to damage".to_owned()))
        })
    }

    fn prepare_member(&mut self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(self.prepare_member())
    }

    fn set_initial_cluster(&mut self, node: usize, peer_urls: &[String]) -> Result<()> {
        self.set_initial_cluster(node, peer_urls)
    }

    fn set_contacts(&mut self, node: usize, peer_urls: &[String]) -> Result<()> {
        self.set_contacts(node, peer_urls)
    }

    fn start(&mut self, node: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.member(node)?.start() })
    }

    fn kill(&mut self, node: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.member(node)?.kill();
            Ok(())
        })
    }

    fn retire(&mut self, node: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.retire(node) })
    }

    fn end(&mut self, limit: Duration) -> LocalBoxFuture<'_, Vec<(usize, anyhow::Error)>> {
        Box::pin(self.terminate_all(limit))
    }
}

/// Applies one transition. If the member is to be killed, it has already been signaled.
fn change_life(cluster: &mut Cluster, transition: Transition, random: &mut StdRng) -> Result<()> {
    let node = transition.node;
    cluster.unthrottle(node);
    let member = cluster.member(node)?;
    if transition.was == Life::Paused && transition.runs() {
        member.resume()?;
    }
    if transition.starts() {
        let started = member.start();
        started.with_context(|| format!("start n{node} again"))?;
    }
    match transition.is {
        Life::Up => {}
        Life::Slowed(percent) => cluster.throttle(node, percent)?,
        Life::Paused => member.pause()?,
        Life::Down | Life::Gone => super::process::kill(member),
        Life::PowerCut => cluster.cut_power(&[node], random)?,
    }
    Ok(())
}
