//! Three members, and an operator who makes second histories. Stateright tries every order of their steps.
//!
//! The members run a small Raft whose messages arrive in one step or are lost. They consult [`rules`] at the same
//! points as real members do. What the operator does to a disk takes effect while its member is stopped, so that member
//! no longer leads.

use super::{Account, History, rules};
use crate::mvcc::{Lineage, Restoration};
use quorate_base::types::Position;
use stateright::{Checker, Model, Property};
use std::sync::Arc;

const MEMBERS: usize = 3;
/// The index in `disks` of a clone of member 0, which runs at a new address.
const CLONE: usize = 3;
const ACCIDENTS_MAX: u8 = 2;
const ELECTIONS_MAX: u8 = 3;

/// A check that the members leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// Histories are compared by term and index alone.
    NoSignatures,
    AnyEntryFits,
    AnyCallerIsAdmitted,
    ForcingAsksNobody,
    RestoringAsksNobody,
}

/// An entry's term, and the number of the election that its leader won. That number stands in for the leader's
/// signature.
type Entry = (u64, u8);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Disk {
    /// Set if the disk was restored from the backup. The number is its `History::attempt`, which is 0 if it joined no
    /// restore attempt.
    restored: Option<u8>,
    term: u64,
    log: Vec<Entry>,
    committed: usize,
    leads: bool,
    is_alone: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    disks: [Option<Disk>; MEMBERS + 1],
    /// A disk that an operator has put aside or made an image of, and whose it is.
    shelf: Option<(usize, Disk)>,
    /// For each member, the index in `disks` at which it believes member 0 to be.
    known: [usize; MEMBERS],
    elections: u8,
    accidents: u8,
    has_dropped: bool,
    has_mixed: bool,
    has_voted_twice: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Elect {
        candidate: usize,
        voter: usize,
    },
    Append {
        leader: usize,
        follower: usize,
    },
    TakeImage(usize),
    /// Also brings back a disk that a restore has replaced.
    RollBack,
    Clone,
    /// Restores the backup on two members. The third is reachable.
    Restore([usize; 2]),
    /// The other member is reachable, and the third isn't.
    Force {
        survivor: usize,
        other: usize,
    },
}

struct Members {
    bug: Option<Bug>,
}

fn member_at(place: usize) -> usize {
    place % MEMBERS
}

impl Disk {
    fn last(&self) -> Position {
        Position {
            term: self.log.last().map_or(0, |it| it.0),
            index: self.log.len() as u64,
        }
    }

    /// Whether it has committed anything that `other` doesn't have in its log.
    fn has_more_than(&self, other: &Self) -> bool {
        !other.log.starts_with(&self.log[..self.committed])
    }
}

impl Members {
    fn describe(&self, disk: &Disk, entries: usize) -> History {
        let (mut lineage, mut end) = (Lineage::default(), Position { term: 0, index: 0 });
        for &(term, election) in &disk.log[..entries] {
            end = Position {
                term,
                index: end.index + 1,
            };
            let signature = election * u8::from(self.bug != Some(Bug::NoSignatures));
            lineage.begin_run(end, end.index.cast_signed(), &[signature], true);
        }
        History {
            restoration: disk.restored.map(|_| Restoration::default()),
            attempt: disk.restored.map_or(0, u64::from),
            lineage: Arc::new(lineage),
            revision: end.index.cast_signed() + 1,
            ..History::ending_at(end)
        }
    }

    fn account(&self, disk: &Disk) -> Account {
        Account {
            committed: self.describe(disk, disk.committed),
            logged: self.describe(disk, disk.log.len()),
            term: disk.term,
        }
    }

    fn fits(&self, own: &Account, caller: &Disk) -> bool {
        let mut entries = (1..)
            .zip(&caller.log)
            .map(|(index, it)| Position { term: it.0, index });
        self.bug == Some(Bug::AnyEntryFits) || entries.all(|it| rules::fits(&own.committed, it))
    }

    /// The checks that every call passes. Returns both disks.
    fn call(&self, world: &mut World, from: usize, to: usize) -> Option<(Disk, Disk)> {
        let (caller, receiver) = (world.disks[from].clone()?, world.disks[to].clone()?);
        // Members accept calls only from the data directories that they know. A restore makes a new directory, which
        // members of the old cluster and of other restore attempts don't know.
        if caller.restored != receiver.restored || caller.is_alone || receiver.is_alone {
            return None;
        }
        let (theirs, own) = (self.account(&caller), self.account(&receiver));
        let is_checked = self.bug != Some(Bug::AnyCallerIsAdmitted);
        let brief = theirs.committed.brief();
        if is_checked && brief.is_some_and(|it| !rules::admits(&own.committed, &it)) {
            return None;
        }
        for (zero, other) in [(from, to), (to, from)] {
            if member_at(zero) == 0 && world.known[other] != zero {
                // Member 0 is admitted at another address only if the process at its known address doesn't respond as
                // member 0.
                let judge = self.account(world.disks[other].as_ref()?).committed;
                let found = world.disks[zero]
                    .as_ref()
                    .map(|it| self.account(it).committed)?;
                if is_checked && !rules::admits(&judge, &found) {
                    return None;
                }
                world.known[other] = zero;
                // The process at member 0's previous address is now rejected as a duplicate when it calls, so it stops.
                let previous = if zero == 0 { CLONE } else { 0 };
                let is_member = |it: &Disk| rules::admits(&judge, &self.account(it).committed);
                if world.disks[previous].as_ref().is_some_and(is_member) {
                    world.disks[previous] = None;
                }
            }
        }
        Some((caller, receiver))
    }

    fn elect(&self, world: &mut World, from: usize, to: usize) -> Option<()> {
        let (mut candidate, mut voter) = self.call(world, from, to)?;
        let own = self.account(&voter);
        let is_fit =
            self.bug == Some(Bug::AnyEntryFits) || rules::fits(&own.committed, candidate.last());
        if candidate.term < voter.term || candidate.last() < voter.last() || !is_fit {
            return None;
        }
        world.elections += 1;
        candidate.term += 1;
        candidate.log.push((candidate.term, world.elections));
        (candidate.leads, voter.leads, voter.term) = (true, false, candidate.term);
        let committed = |it: &Disk| it.log[..it.committed].to_vec();
        let (theirs, own) = (committed(&candidate), committed(&voter));
        let is_other_history = !theirs.starts_with(&own) && !own.starts_with(&theirs);
        world.has_voted_twice |= is_other_history;
        (world.disks[from], world.disks[to]) = (Some(candidate), Some(voter));
        Some(())
    }

    fn append(&self, world: &mut World, from: usize, to: usize) -> Option<()> {
        let (mut leader, mut follower) = self.call(world, from, to)?;
        let (theirs, own) = (self.account(&leader), self.account(&follower));
        let is_twin = rules::are_twins(&own.logged, &theirs.logged);
        if leader.term < follower.term || !self.fits(&own, &leader) || is_twin {
            return None;
        }
        // Raft keeps the entries whose term and index match.
        let pairs = leader.log.iter().zip(&follower.log);
        let kept = pairs.take_while(|(theirs, own)| theirs.0 == own.0).count();
        world.has_dropped |= kept < follower.committed;
        follower.log.truncate(kept);
        follower.log.extend(&leader.log[kept..]);
        world.has_mixed |= follower.log != leader.log;
        leader.committed = leader.log.len();
        (follower.term, follower.committed, follower.leads) =
            (leader.term, leader.committed, false);
        (world.disks[from], world.disks[to]) = (Some(leader), Some(follower));
        Some(())
    }

    fn restore(&self, world: &mut World, places: [usize; 2]) -> Option<()> {
        let mut fresh = Disk {
            restored: Some(0),
            ..Disk::default()
        };
        let third = world.disks[MEMBERS - places[0] - places[1]].as_ref();
        if let Some(third) = third.filter(|it| it.restored.is_some()) {
            let would_drop =
                rules::would_drop(&self.account(&fresh).logged, &self.account(third).committed);
            if would_drop && self.bug != Some(Bug::RestoringAsksNobody) {
                return None;
            }
            world.has_dropped |= third.has_more_than(&fresh);
        }
        fresh.restored = Some(world.accidents);
        for place in places {
            let old = world.disks[place].replace(fresh.clone());
            world.shelf = world.shelf.take().or(old.map(|it| (place, it)));
        }
        Some(())
    }

    fn force(&self, world: &mut World, survivor: usize, other: usize) -> Option<()> {
        let (mut disk, other) = (world.disks[survivor].clone()?, world.disks[other].clone()?);
        if disk.restored == other.restored {
            let would_drop =
                rules::would_drop(&self.account(&disk).logged, &self.account(&other).committed);
            if would_drop && self.bug != Some(Bug::ForcingAsksNobody) {
                return None;
            }
            world.has_dropped |= other.has_more_than(&disk);
        }
        (disk.committed, disk.is_alone, disk.leads) = (disk.log.len(), true, false);
        world.disks[survivor] = Some(disk);
        Some(())
    }
}

impl Model for Members {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let disk = Some(Disk {
            term: 1,
            log: vec![(1, 0)],
            committed: 1,
            ..Disk::default()
        });
        vec![World {
            disks: [disk.clone(), disk.clone(), disk, None],
            shelf: None,
            known: [0; MEMBERS],
            elections: 0,
            accidents: 0,
            has_dropped: false,
            has_mixed: false,
            has_voted_twice: false,
        }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        let may_fail = world.accidents < ACCIDENTS_MAX;
        for (one, other) in (0..=CLONE).flat_map(|one| (0..=CLONE).map(move |other| (one, other))) {
            if member_at(one) == member_at(other) {
                continue;
            }
            if world.elections < ELECTIONS_MAX {
                actions.push(Action::Elect {
                    candidate: one,
                    voter: other,
                });
            }
            if world.disks[one].as_ref().is_some_and(|it| it.leads) {
                actions.push(Action::Append {
                    leader: one,
                    follower: other,
                });
            }
            if may_fail && one.max(other) < MEMBERS {
                actions.push(Action::Force {
                    survivor: one,
                    other,
                });
                actions.extend((one < other).then_some(Action::Restore([one, other])));
            }
        }
        if may_fail {
            match world.shelf {
                None => actions.push(Action::TakeImage(1)),
                Some(_) => actions.push(Action::RollBack),
            }
            actions.extend(world.disks[CLONE].is_none().then_some(Action::Clone));
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        let stopped = |disk: &Option<Disk>| {
            Some(Disk {
                leads: false,
                ..disk.clone()?
            })
        };
        let is_accident = !matches!(
            action,
            Action::Elect { .. } | Action::Append { .. } | Action::TakeImage(_)
        );
        world.accidents += u8::from(is_accident);
        match action {
            Action::Elect { candidate, voter } => self.elect(&mut world, candidate, voter)?,
            Action::Append { leader, follower } => self.append(&mut world, leader, follower)?,
            Action::TakeImage(place) => world.shelf = Some((place, stopped(&world.disks[place])?)),
            Action::RollBack => {
                let (place, disk) = world.shelf.take()?;
                world.disks[place] = stopped(&Some(disk));
            }
            Action::Clone => world.disks[CLONE] = stopped(&world.disks[0]),
            Action::Restore(places) => self.restore(&mut world, places)?,
            Action::Force { survivor, other } => self.force(&mut world, survivor, other)?,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("keeps committed entries", |_, world: &World| {
                !world.has_dropped
            }),
            Property::always("never mixes entries", |_, world: &World| !world.has_mixed),
            Property::always("no vote for another history", |_, world: &World| {
                !world.has_voted_twice
            }),
            Property::always(
                "no conflict without an accident",
                |model: &Self, world: &World| {
                    let accounts =
                        || Vec::from_iter(world.disks.iter().flatten().map(|it| model.account(it)));
                    let agree = |all: Vec<Account>| {
                        all.iter()
                            .all(|one| all.iter().all(|it| rules::conflict(one, it).is_none()))
                    };
                    world.accidents > 0 || agree(accounts())
                },
            ),
            Property::sometimes("two histories", |_, world: &World| {
                let disks = || {
                    world
                        .disks
                        .iter()
                        .flatten()
                        .filter(|it| it.restored.is_none())
                };
                disks().any(|one| disks().any(|it| one.has_more_than(it) && it.has_more_than(one)))
            }),
        ]
    }
}

#[test]
fn two_histories_never_mix() {
    Members { bug: None }
        .checker()
        .spawn_bfs()
        .join()
        .assert_properties();
}

#[test]
fn model_catches_each_missing_check() {
    for (bug, property) in [
        (Bug::NoSignatures, "never mixes entries"),
        (Bug::AnyEntryFits, "keeps committed entries"),
        (Bug::AnyCallerIsAdmitted, "no vote for another history"),
        (Bug::ForcingAsksNobody, "keeps committed entries"),
        (Bug::RestoringAsksNobody, "keeps committed entries"),
    ] {
        let checker = Members { bug: Some(bug) }.checker();
        let until = stateright::HasDiscoveries::AnyOf([property].into());
        let found = checker
            .finish_when(until)
            .spawn_bfs()
            .join()
            .discovery(property);
        assert!(found.is_some(), "{bug:?}");
    }
}
