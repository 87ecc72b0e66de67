//! Three voters and two replicas that swap votes. Stateright tries every order of their steps.
//!
//! The members run a small Raft whose messages arrive in one step or are lost, and the real [`next`] makes their
//! memberships. Any follower can be silent for any time, a leader can crash at every step, and its suspicions can be
//! wrong. A demoted member learns nothing until it is chosen again, so it keeps campaigning with its old voters.

use super::membership::{MembershipChange, next};
use crate::type_config::{LostVote, MemberNode, Membership};
use quorate_base::types::NodeId;
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::collections::BTreeMap;

const MEMBERS: usize = 5;
const VOTES: u32 = 3;
const TERM_MAX: u8 = 3;
const SWAPS_MAX: u8 = 2;

/// One bit for each member.
type Set = u8;

fn bit(member: usize) -> Set {
    1 << member
}

fn each(set: Set) -> impl Iterator<Item = usize> + Clone {
    (0..MEMBERS).filter(move |it| set & bit(*it) != 0)
}

/// Every entry carries the membership that holds from there on. The entry that opens a term stands for clients' writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    term: u8,
    voters: Set,
    added_voters: Set,
}

impl Entry {
    fn votes(self) -> Set {
        self.voters | self.added_voters
    }

    fn is_majority(self, agrees: impl Fn(usize) -> bool) -> bool {
        2 * each(self.voters).filter(|it| agrees(*it)).count() > each(self.voters).count()
    }

    fn after(self, change: MembershipChange) -> Option<Self> {
        let node = |member| {
            let votes = self.votes() & bit(member) != 0;
            let node = MemberNode {
                votes,
                is_replica: !votes,
                ..MemberNode::default()
            };
            (member as NodeId, node)
        };
        let voters = each(self.voters).map(|it| it as NodeId).collect();
        let nodes = BTreeMap::from_iter((0..MEMBERS).map(node));
        let changed = next(&Membership::new(vec![voters], nodes).ok()?, change)?;
        let voters: Set = changed.voter_ids().map(|id| 1_u8 << id).sum();
        let voting = changed.nodes().filter(|it| it.1.votes);
        let votes: Set = voting.map(|it| 1_u8 << *it.0).sum();
        Some(Self {
            term: self.term,
            voters,
            added_voters: votes & !voters,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    term: u8,
    log: Vec<Entry>,
    leads: bool,
}

impl Member {
    fn last(&self) -> Entry {
        self.log[self.log.len() - 1]
    }

    fn position(&self) -> (u8, usize) {
        (self.last().term, self.log.len())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    members: [Member; MEMBERS],
    acknowledged: Vec<Entry>,
    swaps: u8,
    has_lost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// There are two or three voters, so a candidate needs exactly one other vote.
    Elect {
        candidate: usize,
        voter: usize,
    },
    Append {
        leader: usize,
        follower: usize,
    },
    Swap {
        leader: usize,
        old: usize,
        new: usize,
    },
    Promote {
        leader: usize,
        new: usize,
    },
    Crash(usize),
}

impl World {
    fn elect(&mut self, candidate: usize, voter: usize) -> Option<()> {
        let (own, other) = (&self.members[candidate], &self.members[voter]);
        let term = own.term.max(other.term) + 1;
        if term > TERM_MAX || own.position() < other.position() {
            return None;
        }
        (self.members[voter].term, self.members[voter].leads) = (term, false);
        let leader = &mut self.members[candidate];
        (leader.term, leader.leads) = (term, true);
        leader.log.push(Entry {
            term,
            ..leader.last()
        });
        Some(())
    }

    fn append(&mut self, leader: usize, follower: usize) -> Option<()> {
        let (own, other) = (self.members[leader].clone(), &self.members[follower]);
        if other.term > own.term || other.log == own.log {
            return None;
        }
        self.members[follower] = Member {
            leads: false,
            ..own.clone()
        };
        let has_log =
            |it: usize| self.members[it].term == own.term && self.members[it].log == own.log;
        if own.last().is_majority(has_log) && !self.acknowledged.starts_with(&own.log) {
            self.has_lost |= !own.log.starts_with(&self.acknowledged);
            self.acknowledged = own.log;
        }
        Some(())
    }

    fn changes_of(&self, leader: usize, actions: &mut Vec<Action>) {
        let (log, now) = (&self.members[leader].log, self.members[leader].last());
        // openraft's rule: the last change, and an entry of this term, must be committed.
        if !self.acknowledged.starts_with(log) {
            return;
        }
        let ready = each(now.added_voters).filter(|it| self.members[*it].log == *log);
        actions.extend(ready.map(|new| Action::Promote { leader, new }));
        // An unfinished swap comes first.
        let suspects = if now.added_voters == 0 {
            now.voters
        } else {
            now.added_voters
        };
        let olds = each(suspects & !bit(leader));
        let pairs = olds.flat_map(|old| each(!now.votes()).map(move |new| (old, new)));
        // The choices for the first swap are alike, so one stands for all.
        let count = match self.swaps {
            0 => 1,
            SWAPS_MAX => 0,
            _ => usize::MAX,
        };
        actions.extend(
            pairs
                .take(count)
                .map(|(old, new)| Action::Swap { leader, old, new }),
        );
    }

    /// Whether some member would win an election if all were up.
    fn can_elect(&self) -> bool {
        self.members.iter().enumerate().any(|(place, candidate)| {
            let grants = |it: usize| self.members[it].position() <= candidate.position();
            candidate.last().voters & bit(place) != 0 && candidate.last().is_majority(grants)
        })
    }
}

struct Swaps {
    is_one_entry: bool,
}

impl Model for Swaps {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let log = vec![Entry {
            term: 1,
            voters: 0b111,
            added_voters: 0,
        }];
        let member = |place| Member {
            term: 1,
            log: log.clone(),
            leads: place == 0,
        };
        vec![World {
            members: std::array::from_fn(member),
            acknowledged: log.clone(),
            swaps: 0,
            has_lost: false,
        }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        for (place, member) in world.members.iter().enumerate() {
            let now = member.last();
            if member.leads {
                let followers = each(now.votes() & !bit(place));
                actions.extend(followers.map(|follower| Action::Append {
                    leader: place,
                    follower,
                }));
                world.changes_of(place, actions);
                actions.extend((member.term < TERM_MAX).then_some(Action::Crash(place)));
            } else if now.voters & bit(place) != 0 {
                let voters = each(now.voters & !bit(place));
                actions.extend(voters.map(|voter| Action::Elect {
                    candidate: place,
                    voter,
                }));
            }
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Elect { candidate, voter } => world.elect(candidate, voter)?,
            Action::Append { leader, follower } => world.append(leader, follower)?,
            Action::Swap { leader, old, new } => {
                let lost = LostVote {
                    to: new as NodeId,
                    at_ms: 0,
                    is_automatic: true,
                };
                let leader = &mut world.members[leader];
                let mut entry = leader
                    .last()
                    .after(MembershipChange::Swap(old as NodeId, lost))?;
                if self.is_one_entry {
                    entry = entry.after(MembershipChange::Promote(lost.to))?;
                }
                leader.log.push(entry);
                world.swaps += 1;
            }
            Action::Promote { leader, new } => {
                let leader = &mut world.members[leader];
                let entry = leader
                    .last()
                    .after(MembershipChange::Promote(new as NodeId))?;
                leader.log.push(entry);
            }
            Action::Crash(place) => world.members[place].leads = false,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(KEEPS, |_, world: &World| !world.has_lost),
            Property::always("has one leader per term", |_, world: &World| {
                let leaders = world.members.iter().filter(|it| it.leads);
                leaders
                    .clone()
                    .all(|one| leaders.clone().filter(|it| it.term == one.term).count() == 1)
            }),
            Property::always(
                "keeps three votes, and at least two voters",
                |_, world: &World| {
                    let is_whole = |it: Entry| {
                        it.votes().count_ones() == VOTES && it.voters.count_ones() >= VOTES - 1
                    };
                    world.members.iter().all(|it| is_whole(it.last()))
                },
            ),
            Property::always("can elect a leader", |_, world: &World| world.can_elect()),
            Property::sometimes(
                "finishes two swaps under three leaders",
                |_, world: &World| {
                    let is_done =
                        |it: &Entry| it.term == TERM_MAX && it.voters & 0b11000 == 0b11000;
                    world.acknowledged.last().is_some_and(is_done)
                },
            ),
            Property::sometimes(
                "gives a vote back after the first entry",
                |_, world: &World| {
                    let never_moved = world.acknowledged.iter().all(|it| it.voters & 0b11000 == 0);
                    let is_back = world
                        .acknowledged
                        .last()
                        .is_some_and(|it| it.voters == 0b111);
                    never_moved
                        && is_back
                        && world.acknowledged.iter().any(|it| it.added_voters != 0)
                },
            ),
        ]
    }
}

const KEEPS: &str = "keeps acknowledged entries";

#[test]
fn swaps_lose_no_acknowledged_entry() {
    let checker = Swaps {
        is_one_entry: false,
    }
    .checker();
    checker.spawn_bfs().join().assert_properties();
}

#[test]
fn model_finds_that_a_swap_in_one_entry_is_unsafe() {
    let checker = Swaps { is_one_entry: true }.checker();
    let until = HasDiscoveries::AnyOf([KEEPS].into());
    let found = checker.finish_when(until).spawn_bfs().join();
    assert!(found.discovery(KEEPS).is_some());
}
