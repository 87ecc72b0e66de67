//! The members' processes, and the links between them.
//!
//! Members reach each other through proxies, so each direction can be cut separately. Clients connect directly, so they
//! can still reach a member that is cut off and see its view of the cluster.

use super::fault::Fault;
use super::places::{Places, name};
use super::plan::Plan;
use anyhow::{Context, Result, bail, ensure};
use quorate_base::layout::Layout;
use quorate_fault_injection::damage::flip_record;
use quorate_fault_injection::links::diallers::Diallers;
use quorate_fault_injection::links::link_state::{Cut, LinkStates};
use quorate_fault_injection::links::network_conditions::NetworkConditions;
use quorate_fault_injection::links::proxy::{Proxy, Source, Target};
use quorate_fault_injection::links::topology::Topology;
use quorate_fault_injection::process::Process;
use quorate_fault_injection::process_handle::Signal;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The running members, numbered from 1. Dropping this kills them.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) places: Places,
    members: Vec<MemberProcess>,
    conditions: Arc<NetworkConditions>,
    /// The directed links that are cut, as `(from, to)`.
    cuts: BTreeSet<(usize, usize)>,
    /// The members that were explicitly cut off. Their links stay cut when another member is healed.
    isolated: BTreeSet<usize>,
    _proxies: Vec<Proxy>,
    /// Holds the data directories. `None` for etcd.
    home: Option<PathBuf>,
}

#[derive(Debug)]
struct MemberProcess {
    process: Process,
    /// The member ID, or 0 until it is known.
    id: u64,
    damages: u64,
}

/// The state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Life {
    Runs,
    Paused,
    Killed,
}

impl Members {
    pub(super) async fn start(plan: &Plan) -> Result<Self> {
        let places = plan.places;
        let conditions = NetworkConditions::new(0);
        let diallers = Arc::new(Diallers::default());
        let (mut members, mut proxies) = (Vec::new(), Vec::new());
        let mut open = async |listen: String, source, node| -> Result<_> {
            let address = places.peer(node);
            let proxy = Proxy::open(&listen, source, Target { node, address }, &conditions).await?;
            let address = proxy.address();
            proxies.push(proxy);
            Ok(address)
        };
        for member in places.members() {
            let mut dials = Vec::new();
            if plan.is_etcd() {
                // etcd has no `--peer-dial`, so all its peers share one proxy.
                open(
                    places.etcd_proxy(member),
                    Source::Any(diallers.clone()),
                    member,
                )
                .await?;
            } else {
                for to in places.others(member) {
                    let proxy =
                        open(format!("{}:0", places.ip()), Source::Node(member), to).await?;
                    dials.push(format!("http://{}={proxy}", places.peer(to)));
                }
            }
            let mut process = plan.process(member, &dials)?;
            diallers.admit(member, process.identity());
            process.start()?;
            members.push(MemberProcess {
                process,
                id: 0,
                damages: 0,
            });
        }
        Ok(Self {
            places,
            members,
            conditions,
            cuts: BTreeSet::new(),
            isolated: BTreeSet::new(),
            _proxies: proxies,
            home: (!plan.is_etcd()).then(|| plan.home.clone()),
        })
    }

    /// Asks every member to shut down, without waiting.
    pub(super) fn terminate(&mut self) {
        for member in &mut self.members {
            // Both calls fail only if the process isn't running.
            drop(member.process.reaped().signal(Signal::TERM));
            drop(member.process.resume());
        }
    }

    /// Kills all members permanently.
    pub(super) fn end(&mut self) {
        // Signal all of them first, so that they exit in parallel.
        for member in &mut self.members {
            member.process.signal_kill();
        }
        self.members.clear();
    }

    /// Fails if a member has exited. The error quotes the last line of its log.
    pub(super) fn all_run(&mut self) -> Result<()> {
        for (member, number) in self.members.iter_mut().zip(1..) {
            if member.process.pid().is_none() {
                bail!(
                    "{} exited: {}",
                    name(number),
                    last_line(member.process.log())
                );
            }
        }
        Ok(())
    }

    pub(super) fn learn_id(&mut self, member: usize, id: u64) {
        if let Some(member) = member
            .checked_sub(1)
            .and_then(|at| self.members.get_mut(at))
        {
            member.id = id;
        }
    }

    /// Looks a member up by name or ID.
    pub(super) fn find(&self, word: &str) -> Option<usize> {
        self.places
            .members()
            .find(|number| name(*number) == word || self.id_text(*number) == word)
    }

    pub(super) fn id(&self, member: usize) -> u64 {
        let found = member.checked_sub(1).and_then(|at| self.members.get(at));
        found.map_or(0, |member| member.id)
    }

    /// A member's ID in the format that the page uses.
    pub(super) fn id_text(&self, member: usize) -> String {
        format!("{:016x}", self.id(member))
    }

    pub(super) fn pid(&mut self, member: usize) -> Option<u32> {
        self.process(member).ok()?.pid()
    }

    pub(super) fn life(&mut self, member: usize) -> Life {
        let Ok(process) = self.process(member) else {
            return Life::Killed;
        };
        match (process.pid(), process.is_paused() || process.is_stopped()) {
            (None, _) => Life::Killed,
            (Some(_), true) => Life::Paused,
            (Some(_), false) => Life::Runs,
        }
    }

    /// How often the member's log has been damaged.
    pub(super) fn damages(&self, member: usize) -> u64 {
        let found = member.checked_sub(1).and_then(|at| self.members.get(at));
        found.map_or(0, |member| member.damages)
    }

    /// The directed links that are cut, as `(from, to)`.
    pub(super) fn cuts(&self) -> impl Iterator<Item = (usize, usize)> {
        self.cuts.iter().copied()
    }

    /// Whether the link between two members is cut.
    pub(super) fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cuts.contains(&(a, b))
    }

    /// Whether all of a member's links are cut.
    pub(super) fn is_cut_off(&self, member: usize) -> bool {
        let mut others = self.places.others(member);
        !self.cuts.is_empty() && others.all(|other| self.is_cut(member, other))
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

    /// The running members, the best connected first.
    pub(super) fn living(&mut self) -> Vec<usize> {
        let mut living: Vec<_> = self
            .places
            .members()
            .filter(|member| self.life(*member) == Life::Runs)
            .collect();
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
            Fault::Damage(_) => false,
            Fault::Cut(member) => self.is_cut_off(member),
            Fault::Heal(member) => self.cuts().all(|(from, _)| from != member),
            Fault::ToggleLink(a, b) => self.is_cut(a, b),
            Fault::HealAll => self.cuts.is_empty() && self.living().len() == self.places.count(),
        }
    }

    /// Makes the proxies drop traffic on the partitioned links, except for traffic to the member `still_hearing`.
    pub(super) fn enforce_cuts(&self, still_hearing: Option<usize>) {
        let cuts = self.cuts().filter(|(_, to)| Some(*to) != still_hearing);
        self.conditions.set(&LinkStates::cut(cuts, Cut::Drop));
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
            Fault::Damage(member) => self.damage(member)?,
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
                ensure!(
                    self.places.count() > 1,
                    "the only member has no links to cut"
                );
                self.isolated.insert(member);
                for other in self.places.others(member) {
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
            Fault::HealAll => {
                // Heal the links first, because starting a member can fail.
                self.partition(&Topology::healed());
                for member in self.places.members() {
                    match self.life(member) {
                        Life::Runs => {}
                        Life::Paused => self.process(member)?.resume()?,
                        Life::Killed => self.process(member)?.start()?,
                    }
                }
            }
        }
        Ok(())
    }

    fn damage(&mut self, member: usize) -> Result<()> {
        let home = self.home.as_ref().context("etcd would not start again")?;
        ensure!(
            self.places.count() > 1,
            "the only member has no copy to repair from"
        );
        let dir = home.join(name(member)).join(Layout::Member);
        let process = self.process(member)?;
        process.kill();
        let damaged = flip_record(&dir, &mut rand::make_rng::<StdRng>());
        process.start()?;
        damaged.context("cannot damage the log")?;
        self.members[member - 1].damages += 1;
        Ok(())
    }

    fn process(&mut self, member: usize) -> Result<&mut Process> {
        let found = member
            .checked_sub(1)
            .and_then(|at| self.members.get_mut(at));
        Ok(&mut found
            .with_context(|| format!("unknown member {member}"))?
            .process)
    }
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
