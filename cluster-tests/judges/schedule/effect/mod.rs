//! A fault's effect on the world, as a pure function of its roles and the time since it began.

use super::fault::{DiskFault, Fault, Interruption, Scope, Shape, Who};
use super::roles::Roles;
use crate::record::timeline::Life;
use anyhow::Result;
use quorate_fault_injection::links::link_state::{Cut, LinkState, LinkStates};
use quorate_fault_injection::links::topology::Topology;
use std::collections::BTreeMap;

/// How long each member is down in a rolling restart.
const RESTART_DOWN_MS: u64 = 300;

/// The state of links, members, disks and clocks under faults. Members that aren't listed are up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct World {
    pub links: LinkStates,
    pub lives: BTreeMap<usize, Life>,
    /// Faulty disks, by node.
    pub disks: BTreeMap<usize, DiskFault>,
    /// Skewed clocks, by node.
    pub clocks: BTreeMap<usize, Skew>,
}

/// A clock's error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skew {
    /// How far the clock is ahead when the fault begins. Negative means behind.
    pub offset_ms: i64,
    /// How much too fast the clock runs from then on. Negative means too slow.
    pub rate_per_mille: i64,
}

impl Skew {
    /// Takes the worse offset and the worse rate.
    #[must_use]
    fn and(self, other: Self) -> Self {
        let worse = |a: i64, b: i64| if b.abs() > a.abs() { b } else { a };
        Self {
            offset_ms: worse(self.offset_ms, other.offset_ms),
            rate_per_mille: worse(self.rate_per_mille, other.rate_per_mille),
        }
    }
}

/// Keeps members down while their files are damaged.
///
/// If a majority is damaged, the sides swap once `is_later` is set: the damaged members run, and the intact ones are
/// down. So the damaged members can't get their lost data from the intact ones.
fn down_for_damage(who: Who, roles: &Roles, is_later: bool, world: &mut World) {
    let (damaged, is_on_its_own) = (roles.who(who), who == Who::Majority && is_later);
    for node in roles.who(Who::All) {
        if damaged.contains(&node) != is_on_its_own {
            world.worsen_life(node, Life::Down);
        }
    }
}

impl World {
    /// Combines the effects of two faults.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.links = self.links.and(&other.links);
        for (node, life) in other.lives {
            self.worsen_life(node, life);
        }
        for (node, trouble) in other.disks {
            let worst = self.disks.entry(node).or_insert(trouble);
            *worst = (*worst).max(trouble);
        }
        for (node, skew) in other.clocks {
            let worst = self.clocks.entry(node).or_default();
            *worst = worst.and(skew);
        }
        self
    }

    /// Heals the members in `core` and the links between them, and keeps all other faults.
    #[must_use]
    pub fn outside(mut self, core: &[usize]) -> Self {
        let mut links = LinkStates::clear();
        for (from, to, link) in self.links.faulty_links() {
            if !(core.contains(&from) && core.contains(&to)) {
                links.worsen(from, to, link);
            }
        }
        self.links = links;
        self.lives.retain(|node, _| !core.contains(node));
        self.disks.retain(|node, _| !core.contains(node));
        self.clocks.retain(|node, _| !core.contains(node));
        self
    }

    /// Sets the node's `life`, unless its current one is worse.
    fn worsen_life(&mut self, node: usize, life: Life) {
        let worst = self.lives.entry(node).or_insert(life);
        *worst = (*worst).max(life);
    }

    pub fn life(&self, node: usize) -> Life {
        self.lives.get(&node).copied().unwrap_or(Life::Up)
    }
}

/// The effect of `fault` at `elapsed_ms` into its `length_ms`.
#[expect(clippy::too_many_lines, reason = "one arm for each fault")]
pub fn effect(fault: &Fault, roles: &Roles, elapsed_ms: u64, length_ms: u64) -> Result<World> {
    let mut world = World::default();
    match fault {
        Fault::Partition { shape, how } => {
            world.links =
                LinkStates::cut(topology(shape, roles, elapsed_ms, length_ms)?.cuts(), *how);
        }
        Fault::Flapping {
            shape,
            cut_ms,
            open_ms,
        } => {
            if elapsed_ms % (cut_ms + open_ms).max(1) < *cut_ms {
                world.links = LinkStates::cut(
                    topology(shape, roles, elapsed_ms, length_ms)?.cuts(),
                    Cut::Drop,
                );
            }
        }
        Fault::Swizzle => world.links = swizzle(roles, elapsed_ms, length_ms),
        Fault::Degrade { scope, quality } | Fault::LargeValues { scope, quality, .. } => {
            world.links = degrade(*scope, quality, roles);
        }
        Fault::Kill { who } => {
            // One follower returns a second early. If all followers returned together, they could elect a new leader,
            // which would hide what the old leader does when it regains its quorum.
            let returns_early = *who == Who::Followers && elapsed_ms + 1000 >= length_ms;
            for node in roles.who(*who).into_iter().skip(returns_early.into()) {
                world.worsen_life(node, Life::Down);
            }
        }
        Fault::CrashLoop { who, every_ms } => {
            // The member is down for a third of the time.
            if elapsed_ms % (*every_ms).max(1) < every_ms / 3 {
                for node in roles.who(*who) {
                    world.worsen_life(node, Life::Down);
                }
            }
        }
        Fault::PowerCut { who } => {
            for node in roles.who(*who) {
                world.worsen_life(node, Life::PowerCut);
            }
        }
        Fault::Pause { who } => {
            for node in roles.who(*who) {
                world.worsen_life(node, Life::Paused);
            }
        }
        Fault::Stutter { pause_ms, run_ms } => {
            world.worsen_life(roles.follower(), Life::Down);
            if elapsed_ms % (pause_ms + run_ms).max(1) >= *run_ms {
                for node in roles.others() {
                    world.worsen_life(*node, Life::Paused);
                }
            }
        }
        Fault::RollingRestart => {
            let turn = (length_ms / roles.members().len() as u64).max(1);
            let at = usize::try_from(elapsed_ms / turn).unwrap_or(usize::MAX);
            // Restart the leader last, as an operator would.
            let mut order: Vec<usize> = roles.others().to_vec();
            order.push(roles.first());
            if let Some(node) = order.get(at)
                && elapsed_ms % turn < RESTART_DOWN_MS.min(turn / 2)
            {
                world.worsen_life(*node, Life::Down);
            }
        }
        Fault::CatchUp { .. } => catch_up(fault, roles, elapsed_ms, &mut world),
        Fault::Throttle { who, percent } => {
            for node in roles.who(*who) {
                world.worsen_life(node, Life::Slowed(*percent));
            }
        }
        Fault::Disk { who, trouble } => {
            let affected = roles.who(*who).into_iter();
            world.disks = affected.map(|node| (node, *trouble)).collect();
        }
        Fault::Diverge if elapsed_ms > length_ms / 16 => {}
        Fault::Diverge => down_for_damage(Who::Rest, roles, false, &mut world),
        Fault::BadSector | Fault::OldDisk => down_for_damage(Who::One, roles, false, &mut world),
        Fault::Damage { who, .. } => {
            down_for_damage(*who, roles, elapsed_ms > length_ms / 4, &mut world);
        }
        Fault::Clock {
            who,
            offset_ms,
            rate_per_mille,
        } => {
            let skew = Skew {
                offset_ms: *offset_ms,
                rate_per_mille: *rate_per_mille,
            };
            world.clocks = roles
                .who(*who)
                .into_iter()
                .map(|node| (node, skew))
                .collect();
        }
        Fault::Bounce { delay_ms } => world.links = distant_follower(*delay_ms, roles),
        // These faults are injected through API calls or files.
        Fault::Members { .. }
        | Fault::Destroy { .. }
        | Fault::Transfer { .. }
        | Fault::SlowConsumers { .. }
        | Fault::Defragment
        | Fault::OverQuota
        | Fault::Greedy
        | Fault::DamageRunning { .. }
        | Fault::Nothing => {}
    }
    world.links = roles.extend_to_replicas(&world.links);
    Ok(world)
}

fn distant_follower(delay_ms: u64, roles: &Roles) -> LinkStates {
    let quality = LinkState {
        delay_ms,
        ..LinkState::default()
    };
    degrade(Scope::Follower, &quality, roles)
}

/// The link directions that a partition of this shape blocks.
#[expect(clippy::too_many_lines, reason = "one arm for each shape")]
fn topology(shape: &Shape, roles: &Roles, elapsed_ms: u64, length_ms: u64) -> Result<Topology> {
    let members = roles.members();
    let nodes = members.iter().copied().max().unwrap_or(1);
    let leader = roles.first();
    let follower = roles.follower();
    let minority = members.len() - roles.majority();
    let others = roles.others();
    // Only links between current members count.
    let apart = |a: &[usize], b: &[usize]| {
        let mut cut = Topology::healed();
        for from in a {
            for to in b {
                cut = cut.and_one_way(*from, *to).and_one_way(*to, *from);
            }
        }
        cut
    };
    let one_way = |from: &[usize], to: &[usize]| {
        let mut cut = Topology::healed();
        for a in from {
            for b in to.iter().filter(|b| *b != a) {
                cut = cut.and_one_way(*a, *b);
            }
        }
        cut
    };
    let star = |hub: usize| {
        let mut cut = Topology::healed();
        for a in members.iter().filter(|a| **a != hub) {
            for b in members.iter().filter(|b| **b != hub && *b != a) {
                cut = cut.and_one_way(*a, *b);
            }
        }
        cut
    };
    Ok(match shape {
        Shape::Minority => {
            let (few, rest) = others.split_at(minority.min(others.len()));
            let rest: Vec<usize> = rest.iter().copied().chain([leader]).collect();
            apart(few, &rest)
        }
        Shape::Majority => {
            let (few, rest) = others.split_at(minority.saturating_sub(1).min(others.len()));
            let few: Vec<usize> = few.iter().copied().chain([leader]).collect();
            apart(&few, rest)
        }
        Shape::IsolateLeader => apart(&[leader], others),
        Shape::IsolateFollower => {
            let rest: Vec<usize> = members.iter().copied().filter(|n| *n != follower).collect();
            apart(&[follower], &rest)
        }
        Shape::Ring => ring(members, roles.majority()),
        Shape::Bridge => {
            // The bridge is a follower. The leader is in the first half.
            let rest: Vec<usize> = members.iter().copied().filter(|n| *n != follower).collect();
            let (one, two) = rest.split_at(rest.len() / 2);
            apart(one, two)
        }
        Shape::QuorumLoss => star(follower),
        Shape::Constrained => {
            if elapsed_ms < length_ms / 3 {
                // First isolate the hub, so that its log falls behind.
                let rest: Vec<usize> = members.iter().copied().filter(|n| *n != follower).collect();
                apart(&[follower], &rest)
            } else {
                let mut cut = star(follower);
                for (from, to) in apart(&[leader], others).cuts() {
                    cut = cut.and_one_way(from, to);
                }
                cut
            }
        }
        Shape::Chained => Topology::link_down(leader, follower),
        Shape::Dangling => apart(&[leader], others.get(1..).unwrap_or_default()),
        Shape::LeaderDeaf | Shape::LeaderPort => one_way(others, &[leader]),
        Shape::LeaderMute => one_way(&[leader], others),
        Shape::LeaderHalfDeaf => {
            // The leader and the members it receives from are one short of a majority.
            let heard = roles.majority().saturating_sub(2);
            one_way(others.get(heard..).unwrap_or_default(), &[leader])
        }
        Shape::Rest => {
            let rest = roles.rest();
            rest.iter().fold(Topology::healed(), |mut cut, alone| {
                for other in members.iter().filter(|other| *other != alone) {
                    cut = cut.and_one_way(*alone, *other).and_one_way(*other, *alone);
                }
                cut
            })
        }
        Shape::RestDeaf => one_way(members, roles.rest()),
        Shape::RestMute => one_way(roles.rest(), members),
        Shape::FollowerDeaf | Shape::FollowerPort => one_way(members, &[follower]),
        Shape::FollowerMute => one_way(&[follower], members),
        Shape::Exactly(text) => Topology::parse(text, nodes)?,
    })
}

/// Connects each member to just enough neighbors on either side to form a majority with them.
fn ring(members: &[usize], majority: usize) -> Topology {
    let mut sorted = members.to_vec();
    sorted.sort_unstable();
    let count = sorted.len();
    let heard = majority / 2;
    let mut cut = Topology::healed();
    for (i, a) in sorted.iter().enumerate() {
        for (j, b) in sorted.iter().enumerate() {
            let distance = (i + count - j) % count;
            if distance.min(count - distance) > heard {
                cut = cut.and_one_way(*a, *b);
            }
        }
    }
    cut
}

/// Cuts members off one at a time in the first half of the fault, and reconnects them in the second.
fn swizzle(roles: &Roles, elapsed_ms: u64, length_ms: u64) -> LinkStates {
    let members = roles.members();
    // At least two members, but never all.
    let chosen: Vec<usize> = members
        .iter()
        .copied()
        .rev()
        .take(
            (members.len() / 2)
                .max(2)
                .min(members.len().saturating_sub(1))
                .max(1),
        )
        .collect();
    let turn = (length_ms / (2 * chosen.len() as u64)).max(1);
    let phase = usize::try_from(elapsed_ms / turn).unwrap_or(usize::MAX);
    let off: &[usize] = if phase < chosen.len() {
        chosen.get(..=phase).unwrap_or_default()
    } else {
        // Members return in the order in which they were cut off.
        chosen.get(phase - chosen.len() + 1..).unwrap_or_default()
    };
    let mut links = LinkStates::clear();
    for node in off {
        for other in members.iter().filter(|other| *other != node) {
            links.worsen(*node, *other, &LinkState::cut(Cut::Drop));
            links.worsen(*other, *node, &LinkState::cut(Cut::Drop));
        }
    }
    links
}

/// Repeats rounds in which a follower is cut off, reconnects and is interrupted while it catches up. The last round
/// ends early when the fault does.
fn catch_up(fault: &Fault, roles: &Roles, elapsed_ms: u64, world: &mut World) {
    let Fault::CatchUp {
        away_ms,
        rate,
        after_ms,
        down_ms,
        strikes,
    } = *fault
    else {
        return;
    };
    let (mut at, mut back_ms) = (elapsed_ms, after_ms.max(1));
    let round = |back_ms: u64| away_ms.saturating_add(back_ms).saturating_add(down_ms);
    while at >= round(back_ms) {
        at -= round(back_ms);
        back_ms = back_ms.saturating_add(after_ms);
    }
    let (follower, leader) = (roles.follower(), roles.first());
    let cut = LinkState::cut(Cut::Drop);
    let thin = LinkState {
        rate: Some(rate),
        ..LinkState::default()
    };
    let struck = at >= away_ms.saturating_add(back_ms);
    let links = match (at < away_ms, struck, strikes) {
        (true, ..) | (_, true, Interruption::Link) => cut,
        (false, ..) => thin,
    };
    for other in roles.members().iter().filter(|other| **other != follower) {
        world.links.worsen(follower, *other, &links);
        world.links.worsen(*other, follower, &links);
    }
    match strikes {
        Interruption::Receiver if struck => world.worsen_life(follower, Life::Down),
        Interruption::PowerOfReceiver if struck => world.worsen_life(follower, Life::PowerCut),
        Interruption::Sender if struck => world.worsen_life(leader, Life::Down),
        _ => {}
    }
}

fn degrade(scope: Scope, quality: &LinkState, roles: &Roles) -> LinkStates {
    let hit = |node: usize| match scope {
        Scope::All => true,
        Scope::Leader => node == roles.first(),
        Scope::Follower => node == roles.follower(),
    };
    let mut links = LinkStates::clear();
    for from in roles.members() {
        for to in roles.members().iter().filter(|to| *to != from) {
            if hit(*from) || hit(*to) {
                links.worsen(*from, *to, quality);
            }
        }
    }
    links
}

#[cfg(test)]
mod tests;
