//! The members' processes, and the links between them.
//!
//! Members reach each other through proxies, so each direction can be cut separately. Clients connect directly, so they
//! can still reach a member that is cut off and see its view of the cluster.

use super::fault::Fault;
use super::machine::{Factory, Life, Machine};
use super::places::{Places, name};
use anyhow::{Context, Result, bail, ensure};
use quorate_fault_injection::links::link_state::{Cut, LinkStates};
use quorate_fault_injection::links::topology::Topology;
use quorate_fault_injection::process::Process;
use quorate_fault_injection::process_handle::Signal;
use quorate_node::Member;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The members that `quorate dev` runs, numbered from 1. Dropping this kills them.
pub(super) struct Members {
    pub(super) places: Places,
    pub(super) factory: Factory,
    machines: BTreeMap<usize, Machine>,
    /// The directed links that are cut, as `(from, to)`.
    cuts: BTreeSet<(usize, usize)>,
    /// The members that were explicitly cut off. Their links stay cut when another member is healed.
    isolated: BTreeSet<usize>,
}

impl Members {
    pub(super) async fn start(factory: Factory) -> Result<Self> {
        let initial = factory.initial();
        let mut members = Self {
            places: factory.plan.places,
            factory,
            machines: BTreeMap::new(),
            cuts: BTreeSet::new(),
            isolated: BTreeSet::new(),
        };
        for number in &initial {
            let machine = members.factory.build(*number, &initial).await?;
            members.add(*number, machine)?;
        }
        Ok(members)
    }

    /// Starts a machine. It can't reach the members that are cut off.
    pub(super) fn add(&mut self, number: usize, mut machine: Machine) -> Result<()> {
        if !machine.is_destroyed {
            machine.process.start()?;
        }
        self.machines.insert(number, machine);
        for other in &self.isolated {
            self.cuts.extend([(number, *other), (*other, number)]);
        }
        self.enforce_cuts(None);
        Ok(())
    }

    /// Asks every member to shut down, without waiting.
    pub(super) fn terminate(&mut self) {
        for (number, machine) in &mut self.machines {
            // Both calls fail only if the process isn't running.
            drop(machine.process.reaped().signal(Signal::TERM));
            drop(machine.process.resume());
            if machine.is_removed {
                // If this fails, the next run starts the member, and reports why it exits.
                drop(self.factory.retire(*number));
            }
        }
    }

    /// Kills all members permanently.
    pub(super) fn end(&mut self) {
        // Signal all of them first, so that they exit in parallel.
        for machine in self.machines.values_mut() {
            machine.process.signal_kill();
        }
        self.machines.clear();
    }

    /// Fails if a member has exited. The error quotes the last line of its log.
    pub(super) fn all_run(&mut self) -> Result<()> {
        for number in self.present() {
            let process = self.process(number)?;
            if process.pid().is_none() {
                bail!("{} exited: {}", name(number), last_line(process.log()));
            }
        }
        Ok(())
    }

    pub(super) fn learn_id(&mut self, member: usize, id: u64) {
        if let Some(machine) = self.machines.get_mut(&member) {
            machine.id = id;
        }
    }

    /// Learns from the cluster's member list which machines have joined, vote, or were removed. A later list can take
    /// a removal back, because this one may come from a member that is behind.
    ///
    /// Adds the names that joining members haven't published yet, so that the page doesn't show their IDs.
    pub(super) fn follow(&mut self, roster: &mut [Member]) {
        for (number, machine) in &mut self.machines {
            // The URL of a machine that doesn't run may have passed to a member that the user has started.
            let url = format!("http://{}", self.places.peer(*number));
            let owner = roster.iter().find(|it| it.peer_urls.contains(&url));
            if let Some(owner) = owner.filter(|_| machine.id == 0 || machine.life() == Life::Runs) {
                machine.id = owner.id;
            }
            let listed = roster.iter_mut().find(|it| it.id == machine.id);
            machine.votes = listed.as_ref().is_some_and(|it| !it.is_learner);
            machine.is_removed = listed.is_none() && (machine.id != 0 || machine.is_destroyed);
            if let Some(member) = listed.filter(|it| it.name.is_empty()) {
                member.name = name(*number);
            }
        }
    }

    /// The highest number in use.
    pub(super) fn last(&self) -> usize {
        self.machines.keys().next_back().copied().unwrap_or(0)
    }

    /// The machines that are in the cluster or are joining it, even if they were destroyed.
    pub(super) fn listed(&self) -> Vec<usize> {
        self.numbers(|it| !it.is_removed)
    }

    /// The machines that faults can hit.
    pub(super) fn present(&self) -> Vec<usize> {
        self.numbers(|it| !it.is_removed && !it.is_destroyed)
    }

    /// The machines that are present and vote.
    pub(super) fn voters(&self) -> Vec<usize> {
        self.numbers(|it| it.votes && !it.is_destroyed)
    }

    fn numbers(&self, test: impl Fn(&Machine) -> bool) -> Vec<usize> {
        let found = self.machines.iter().filter(|(_, it)| test(it));
        found.map(|(number, _)| *number).collect()
    }

    fn others(&self, member: usize) -> impl Iterator<Item = usize> + use<> {
        self.present().into_iter().filter(move |it| *it != member)
    }

    /// Looks a member up by name or ID.
    pub(super) fn find(&self, word: &str) -> Option<usize> {
        let mut numbers = self.machines.keys().copied();
        numbers.find(|number| name(*number) == word || self.id_text(*number) == word)
    }

    pub(super) fn id(&self, member: usize) -> u64 {
        self.machines.get(&member).map_or(0, |it| it.id)
    }

    /// A member's ID in the format that the page uses.
    pub(super) fn id_text(&self, member: usize) -> String {
        format!("{:016x}", self.id(member))
    }

    pub(super) fn pid(&mut self, member: usize) -> Option<u32> {
        self.process(member).ok()?.pid()
    }

    pub(super) fn life(&mut self, member: usize) -> Life {
        let machine = self.machines.get_mut(&member);
        machine.map_or(Life::Killed, Machine::life)
    }

    /// How often the member's log has been damaged.
    pub(super) fn damages(&self, member: usize) -> u64 {
        self.machines.get(&member).map_or(0, |it| it.damages)
    }

    /// The directed links that are cut, as `(from, to)`.
    pub(super) fn cuts(&self) -> impl Iterator<Item = (usize, usize)> {
        let present = self.present();
        let exists = move |(a, b): &(usize, usize)| present.contains(a) && present.contains(b);
        self.cuts.iter().copied().filter(exists)
    }

    /// Whether the link between two members is cut.
    pub(super) fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cuts.contains(&(a, b))
    }

    /// Whether all of a member's links are cut.
    pub(super) fn is_cut_off(&self, member: usize) -> bool {
        let mut others = self.others(member);
        self.cuts().next().is_some() && others.all(|other| self.is_cut(member, other))
    }

    /// Whether the member was explicitly cut off, rather than losing its links because its peers were.
    pub(super) fn is_isolated(&self, member: usize) -> bool {
        self.isolated.contains(&member)
    }

    /// Whether [`Fault::Heal`] would change anything.
    pub(super) fn can_heal(&self, member: usize) -> bool {
        let is_own = |(from, to)| from == member && !self.is_isolated(to);
        self.is_isolated(member) || self.cuts().any(is_own)
    }

    /// The running members that have joined, the best connected first.
    pub(super) fn living(&mut self) -> Vec<usize> {
        let mut living = self.present();
        living.retain(|it| {
            let has_joined = *it <= self.factory.plan.founders || self.id(*it) != 0;
            has_joined && self.life(*it) == Life::Runs
        });
        living.sort_by_key(|member| self.cuts().filter(|(from, _)| from == member).count());
        living
    }

    /// The running members that aren't cut off, the best connected first.
    pub(super) fn usable(&mut self) -> Vec<usize> {
        let mut usable = self.living();
        usable.retain(|member| !self.is_cut_off(*member));
        usable
    }

    /// Whether the cluster is already in the state that `fault` leads to. For `ToggleLink`, this is whether the link is
    /// down.
    pub(super) fn is_in_effect(&mut self, fault: Fault) -> bool {
        match fault {
            Fault::Kill(member) => self.life(member) == Life::Killed,
            Fault::Pause(member) => self.life(member) == Life::Paused,
            Fault::Restart(member) | Fault::Resume(member) => self.life(member) == Life::Runs,
            Fault::Destroy(member) => self.life(member) == Life::Destroyed,
            Fault::Damage(_) => false,
            Fault::Cut(member) => self.is_cut_off(member),
            Fault::Heal(member) => self.cuts().all(|(from, _)| from != member),
            Fault::ToggleLink(a, b) => self.is_cut(a, b),
            Fault::HealAll => {
                let mut present = self.present().into_iter();
                present.all(|it| self.life(it) == Life::Runs) && self.cuts().next().is_none()
            }
        }
    }

    /// Makes the proxies drop traffic on the partitioned links, except for traffic to the member `still_hearing`.
    pub(super) fn enforce_cuts(&self, still_hearing: Option<usize>) {
        let cuts = self.cuts().filter(|(_, to)| Some(*to) != still_hearing);
        self.factory
            .conditions
            .set(&LinkStates::cut(cuts, Cut::Drop));
    }

    /// Replaces the current partitions with `topology`, effective immediately.
    pub(super) fn partition(&mut self, topology: &Topology) {
        self.cuts = topology.cuts().collect();
        self.isolated.clear();
        self.enforce_cuts(None);
    }

    /// Injects a fault. Changes to links take effect with [`Self::enforce_cuts`].
    ///
    /// Fails if the fault doesn't apply to the member's current state.
    pub(super) fn inject(&mut self, fault: Fault) -> Result<()> {
        for member in fault.members() {
            self.check_present(member)?;
        }
        let is_alone = self.present().len() == 1;
        match fault {
            Fault::Kill(member) => {
                ensure!(
                    self.life(member) != Life::Killed,
                    "cannot kill {}: it is not running",
                    name(member)
                );
                self.process(member)?.kill();
            }
            Fault::Restart(member) => {
                let process = self.process(member)?;
                process.kill();
                process.start()?;
            }
            Fault::Damage(member) => {
                ensure!(!is_alone, "the only member has no copy to repair from");
                self.factory
                    .damage(member, machine(&mut self.machines, member)?)?;
            }
            Fault::Destroy(member) => {
                self.isolated.remove(&member);
                self.factory
                    .destroy(member, machine(&mut self.machines, member)?)?;
            }
            Fault::Pause(member) => {
                ensure!(
                    self.life(member) == Life::Runs,
                    "cannot pause {}: it is not running",
                    name(member)
                );
                self.process(member)?.pause()?;
            }
            Fault::Resume(member) => {
                ensure!(
                    self.life(member) == Life::Paused,
                    "cannot resume {}: it is not paused",
                    name(member)
                );
                self.process(member)?.resume()?;
            }
            Fault::Cut(member) => {
                ensure!(!is_alone, "the only member has no links to cut");
                self.isolated.insert(member);
                for other in self.others(member) {
                    self.cuts.extend([(member, other), (other, member)]);
                }
            }
            Fault::Heal(member) => {
                self.isolated.remove(&member);
                self.cuts.retain(|&(from, to)| {
                    let ends = [from, to];
                    !ends.contains(&member) || ends.iter().any(|it| self.isolated.contains(it))
                });
            }
            Fault::ToggleLink(a, b) => {
                let both = [(a, b), (b, a)];
                let was_cut = both.iter().any(|way| self.cuts.contains(way));
                self.cuts.retain(|way| !both.contains(way));
                self.isolated.retain(|it| *it != a && *it != b);
                if !was_cut {
                    self.cuts.extend(both);
                }
            }
            Fault::HealAll => self.heal_all()?,
        }
        Ok(())
    }

    fn heal_all(&mut self) -> Result<()> {
        // Heal the links first, because starting a member can fail.
        self.partition(&Topology::healed());
        for member in self.present() {
            match self.life(member) {
                Life::Runs | Life::Destroyed => {}
                Life::Paused => self.process(member)?.resume()?,
                Life::Killed => self.process(member)?.start()?,
            }
        }
        Ok(())
    }

    fn check_present(&mut self, member: usize) -> Result<()> {
        let (machine, name) = (machine(&mut self.machines, member)?, name(member));
        ensure!(!machine.is_destroyed, "{name} was destroyed");
        ensure!(!machine.is_removed, "{name} was removed from the cluster");
        Ok(())
    }

    fn process(&mut self, member: usize) -> Result<&mut Process> {
        Ok(&mut machine(&mut self.machines, member)?.process)
    }
}

fn machine(machines: &mut BTreeMap<usize, Machine>, member: usize) -> Result<&mut Machine> {
    let found = machines.get_mut(&member);
    found.with_context(|| format!("unknown member {member}"))
}

#[allow(
    clippy::disallowed_methods,
    reason = "a log, read once, of a process that has ended"
)]
fn last_line(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    text.lines()
        .next_back()
        .unwrap_or("its log is empty")
        .to_owned()
}
