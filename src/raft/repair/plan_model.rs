//! Three members whose logs are damaged and repaired. Stateright tries every order of their steps.
//!
//! The members run a small Raft whose messages arrive in one step or are lost, and they repair with the real [`plan`].
//! The model stays within the documented limits of a repair: damage leaves one intact copy of each acknowledged entry,
//! and peers answer after a torn write.

use super::holdings::Holdings;
use super::plan::{self, Copies, Step};
use crate::log::Span;
use quorate_base::types::Position;
use stateright::{Checker, HasDiscoveries, Model, Property};

const MEMBERS: usize = 3;
const TERM_MAX: u64 = 3;
const WRITES_MAX: u8 = 2;
/// Crashes and damage together.
const ACCIDENTS_MAX: u8 = 2;
/// Every member's state has applied this entry.
const START: Position = Position { term: 0, index: 0 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A leader that has restarted still counts as the leader of its term.
    RestartedLeaderIsCurrent,
    /// A member that has dropped a torn write votes without asking how far the other logs reach.
    TornWriteAsksNobody,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Damage {
    /// The payload at this place in the log.
    Entry(usize),
    /// The last entry is gone, and so is the knowledge of where the log ended.
    End,
    /// The last entry is dropped, because it looks like a torn write.
    Torn,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Member {
    term: u64,
    /// The term of each entry after [`START`].
    log: Vec<u64>,
    /// A leader sends its last entry before that is on its own disk.
    has_unsynced: bool,
    leads: bool,
    /// It has won the election of its term, even if it has restarted since.
    has_won: bool,
    damage: Option<Damage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    members: [Member; MEMBERS],
    acknowledged: Vec<u64>,
    writes: u8,
    accidents: u8,
    has_lost: bool,
    has_repaired: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Elect {
        candidate: usize,
        voter: usize,
    },
    Write(usize),
    Sync(usize),
    Append {
        leader: usize,
        follower: usize,
    },
    Crash(usize, Option<Damage>),
    /// Repairs `member`. Its peer `silent` doesn't answer. If the two are equal, all peers answer.
    Repair {
        member: usize,
        silent: usize,
    },
}

struct Repairs {
    bug: Option<Bug>,
}

impl Member {
    fn positions(&self) -> impl Iterator<Item = Position> {
        (1..)
            .zip(&self.log)
            .map(|(index, term)| Position { term: *term, index })
    }

    fn last(&self) -> Position {
        self.positions().last().unwrap_or(START)
    }

    fn runs(&self) -> bool {
        matches!(self.damage, None | Some(Damage::Torn))
    }

    fn durable(&self) -> &[u64] {
        &self.log[..self.log.len() - usize::from(self.has_unsynced)]
    }

    /// Whether it has an intact copy of the last of these entries.
    fn holds(&self, entries: &[u64]) -> bool {
        self.durable().starts_with(entries) && self.damage != Some(Damage::Entry(entries.len() - 1))
    }
}

impl Repairs {
    fn holdings(&self, member: &Member, asking_term: u64) -> Holdings {
        let entries = member.positions().enumerate();
        let entries = entries.map(|(at, it)| (it, member.damage != Some(Damage::Entry(at))));
        let seems_to_lead =
            member.has_won && member.runs() && self.bug == Some(Bug::RestartedLeaderIsCurrent);
        Holdings {
            fragments: vec![Span::join([(START, false)].into_iter().chain(entries))],
            state: Some(START),
            is_current_leader: (member.leads || seems_to_lead) && member.term >= asking_term,
            ..Holdings::default()
        }
    }

    fn elect(&self, world: &mut World, from: usize, to: usize) -> Option<()> {
        let (candidate, voter) = (&world.members[from], &world.members[to]);
        let is_in_doubt = [candidate, voter]
            .iter()
            .any(|it| it.damage == Some(Damage::Torn));
        let longest = world.members.iter().map(Member::last).max();
        let floor = longest.filter(|_| is_in_doubt && self.bug != Some(Bug::TornWriteAsksNobody));
        let term = candidate.term.max(voter.term) + 1;
        let may_win = candidate.last() >= voter.last()
            && !plan::is_below_floor(Some(candidate.last()), floor);
        if !may_win || !candidate.runs() || !voter.runs() || candidate.leads || term > TERM_MAX {
            return None;
        }
        world.has_lost |= !candidate.log.starts_with(&world.acknowledged);
        for place in [from, to] {
            let member = &mut world.members[place];
            (member.term, member.leads, member.has_won) = (term, place == from, place == from);
            // Saving a vote also syncs all earlier entries.
            member.has_unsynced = false;
        }
        Some(())
    }

    fn append(world: &mut World, from: usize, to: usize) -> Option<()> {
        let (leader, follower) = (world.members[from].clone(), &mut world.members[to]);
        if !follower.runs() || follower.term > leader.term {
            return None;
        }
        // Raft removes entries only if they conflict with the leader's.
        if !follower.log.starts_with(&leader.log) {
            follower.log = leader.log;
        }
        let is_settled = follower.last().term == leader.term;
        *follower = Member {
            term: leader.term,
            log: std::mem::take(&mut follower.log),
            damage: follower.damage.filter(|_| !is_settled),
            ..Member::default()
        };
        Some(())
    }

    /// A leader acknowledges the entries of its own term that a majority has on disk.
    fn acknowledge(world: &mut World) {
        for leader in world.members.iter().filter(|it| it.leads) {
            let entries = &leader.log;
            let copies = world
                .members
                .iter()
                .filter(|it| it.term == leader.term && it.durable().starts_with(entries));
            if leader.last().term == leader.term
                && copies.count() > MEMBERS / 2
                && entries.len() > world.acknowledged.len()
            {
                world.acknowledged.clone_from(entries);
            }
        }
    }

    fn crash(world: &mut World, place: usize, damage: Option<Damage>) -> Option<()> {
        let member = &mut world.members[place];
        if member.damage.is_some() || (damage.is_none() && !member.leads) {
            return None;
        }
        member.log = member.durable().to_vec();
        (member.has_unsynced, member.leads, member.damage) = (false, false, damage);
        match damage {
            Some(Damage::Entry(at)) => member.log.get(at).map(drop)?,
            Some(Damage::End | Damage::Torn) => member.log.pop().map(drop)?,
            None => {}
        }
        world.accidents += 1;
        let has_copy = |length| {
            world
                .members
                .iter()
                .any(|it| it.holds(&world.acknowledged[..length]))
        };
        (1..=world.acknowledged.len()).all(has_copy).then_some(())
    }

    fn repair(&self, world: &mut World, place: usize, silent: usize) -> Option<()> {
        let member = &world.members[place];
        let answering = (0..MEMBERS).filter(|it| *it == place || *it != silent);
        let copies: Copies = answering
            .map(|it| (it as u64, self.holdings(&world.members[it], member.term)))
            .collect();
        let end = match member.damage? {
            Damage::End => plan::bound_lost_end(member.term, &copies)?,
            Damage::Entry(_) => member.last(),
            Damage::Torn => return None,
        };
        let Step::Rebuild(route) = plan::decide(
            place as u64,
            Some(end),
            &copies,
            &(0..MEMBERS as u64).collect(),
        ) else {
            return None;
        };
        let entries = route
            .iter()
            .flat_map(|(_, span)| (span.first..=span.last).map(|_| span.term));
        let log = Vec::from_iter(entries);
        world.members[place] = Member {
            term: member.term.max(log.last().copied().unwrap_or(0)),
            log,
            ..Member::default()
        };
        world.has_repaired = true;
        Some(())
    }
}

impl Model for Repairs {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let follower = Member {
            term: 1,
            ..Member::default()
        };
        let leader = Member {
            leads: true,
            has_won: true,
            ..follower.clone()
        };
        vec![World {
            members: [leader, follower.clone(), follower],
            acknowledged: Vec::new(),
            writes: 0,
            accidents: 0,
            has_lost: false,
            has_repaired: false,
        }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        for (one, member) in world.members.iter().enumerate() {
            for other in 0..MEMBERS {
                if other != one {
                    actions.push(Action::Elect {
                        candidate: one,
                        voter: other,
                    });
                    actions.extend(member.leads.then_some(Action::Append {
                        leader: one,
                        follower: other,
                    }));
                }
                actions.extend((!member.runs()).then_some(Action::Repair {
                    member: one,
                    silent: other,
                }));
            }
            if member.has_unsynced {
                actions.push(Action::Sync(one));
            } else if member.leads && world.writes < WRITES_MAX {
                actions.push(Action::Write(one));
            }
            if world.accidents < ACCIDENTS_MAX {
                let entries = (0..member.log.len()).map(Damage::Entry);
                let kinds = entries
                    .chain([Damage::End, Damage::Torn])
                    .map(Some)
                    .chain([None]);
                actions.extend(kinds.map(|it| Action::Crash(one, it)));
            }
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Elect { candidate, voter } => self.elect(&mut world, candidate, voter)?,
            Action::Write(place) => {
                let leader = &mut world.members[place];
                leader.log.push(leader.term);
                (leader.has_unsynced, world.writes) = (true, world.writes + 1);
            }
            Action::Sync(place) => world.members[place].has_unsynced = false,
            Action::Append { leader, follower } => Self::append(&mut world, leader, follower)?,
            Action::Crash(place, damage) => Self::crash(&mut world, place, damage)?,
            Action::Repair { member, silent } => self.repair(&mut world, member, silent)?,
        }
        if matches!(action, Action::Sync(_) | Action::Append { .. }) {
            Self::acknowledge(&mut world);
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(KEEPS, |_, world: &World| {
                let has_all = |it: &Member| it.log.starts_with(&world.acknowledged);
                !world.has_lost && world.members.iter().any(has_all)
            }),
            Property::sometimes("heals two members", |_, world: &World| {
                let is_whole = |it: &Member| it.damage.is_none() && it.log == world.acknowledged;
                world.has_repaired
                    && world.accidents == 2
                    && world.acknowledged.len() == 2
                    && world.members.iter().all(is_whole)
            }),
        ]
    }
}

const KEEPS: &str = "keeps acknowledged entries";

#[test]
fn repairs_lose_no_acknowledged_entry() {
    Repairs { bug: None }
        .checker()
        .spawn_bfs()
        .join()
        .assert_properties();
}

#[test]
fn model_finds_the_two_faults_that_were_fixed() {
    for bug in [Bug::RestartedLeaderIsCurrent, Bug::TornWriteAsksNobody] {
        let checker = Repairs { bug: Some(bug) }.checker();
        let until = HasDiscoveries::AnyOf([KEEPS].into());
        let found = checker.finish_when(until).spawn_bfs().join();
        assert!(found.discovery(KEEPS).is_some(), "{bug:?}");
    }
}
