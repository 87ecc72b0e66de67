//! Three machines that start, lose their disks and miss each other's answers. Stateright tries every order of their steps.
//!
//! Each step is a new process, which runs [`decide`] until it waits or changes its disk. So a crash is tried between any
//! two steps. A machine that has an ID calls the others, and votes when [`decide`] allows it.

use super::{
    Admission, Answer, Candidacy, Directory, Entry, Facts, Found, Joining, Move, Needed, Peer,
    Plan, Question, Record, Reply, Seen, Set, Stage, Standing, StartMode, Status, Step,
    TakeoverStatus, Tip, decide,
};
use crate::data_dir::Contents;
use crate::{InitialCluster, NewCluster};
use parking_lot::Mutex;
use quorate_archive::ArchiveLine;
use quorate_base::config::{
    AllowJoin, Archive, ArchiveSettings, ClusterState, Config, StatefulSet,
};
use quorate_base::types::ClusterId;
use quorate_proto::peer::{RosterMember, RosterResponse};
use quorate_raft::{MemberNode, RestoreAttempt};
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::Duration;

const MACHINES: usize = 3;
/// Longer than any wait that ends by itself.
const LONG: Duration = Duration::from_secs(60);
const ONE_CLUSTER: &str = "no two clusters are founded";
const ONE_VOTE: &str = "no ID votes twice";
const KEEPS_DATA: &str = "no data is discarded";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Story {
    /// The machines are new, and have an archive.
    FirstStart,
    /// A running cluster has `--archive-auto-restore`.
    Restore,
    /// Like `Restore`, but the first machine founded the cluster alone, and the others joined it.
    Grown,
    /// One machine has etcd's newest log.
    Takeover,
    /// Like `Restore`, but the second machine has `--initial-cluster-state existing`, and the third has `--join`.
    Joins,
    /// New pods have `--archive-auto-restore`, and their StatefulSet grows from two to three at any moment.
    Pods,
    /// Like `Pods`, but with `startFromSnapshot` instead.
    Snapshot,
    /// An operator has restored a backup on each machine, and does so again if one loses its disk.
    ByHand,
}

impl Story {
    fn has_pods(self) -> bool {
        matches!(self, Self::Pods | Self::Snapshot)
    }

    fn has_joins(self) -> bool {
        self == Self::Joins || self.has_pods()
    }
}

/// A wrong fact that the machines are given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lie {
    ArchiveIsEmpty,
    ArchiveNamesOneVoter,
    NoIncarnationIsKnown,
    LogsAreEqual,
    /// Once it has lost its disk, a pod reads a replica count of one.
    SetHasOnePod,
}

/// Data is a number. A higher one includes the lower ones, and 0 is no data.
type Data = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Disk {
    Empty,
    /// A staged plan: its token, its data, and how many of the machines are its members.
    Planned(u8, Data, usize),
    /// etcd's log, and the converted data if that is staged.
    Etcd(Data, Option<Data>),
    /// A backup that an operator has restored.
    Restored,
    Member(Identity),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Identity {
    cluster: ClusterId,
    size: usize,
    origin: Data,
    /// 0 for a founder's ID. Each admission and each attempt of a restore by hand has its own token.
    id: u8,
    /// `None` once it votes.
    needs: Option<Needed>,
}

/// A machine's place in the cluster's member list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Seat {
    id: u8,
    /// The incarnation that the ID is bound to, or 0.
    claim: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Attempt {
    round: u64,
    token: u8,
    incarnations: [u64; MACHINES],
}

/// What one machine can learn from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct View {
    /// `None` is a machine that doesn't answer.
    disks: [Option<Disk>; MACHINES],
    /// The leader's machine and cluster.
    leader: Option<(usize, ClusterId)>,
    /// The ID that the leader lists for this machine, and whether this directory can have it.
    listed_as: Option<(u8, bool)>,
    /// The number of members of the last cluster, and of machines that exist.
    size: usize,
    wanted: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Machine {
    disk: Disk,
    incarnation: u8,
    /// The incarnations that it has recorded, or 0.
    known: [u8; MACHINES],
    confirmed: [bool; MACHINES],
    /// The attempt that it supports, or has joined if it votes.
    attempt: Option<Attempt>,
    /// Answers that it has received, but not yet acted on.
    delayed: Option<View>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    machines: [Machine; MACHINES],
    /// What the archive or etcd has.
    newest: Data,
    seats: [Option<Seat>; MACHINES],
    wanted: usize,
    /// How many plans, IDs and attempts have been made.
    tokens: u8,
    accidents: u8,
    /// The IDs with which each machine has voted in the cluster that exists now, as bits.
    has_voted: [u8; MACHINES],
    has_voted_twice: bool,
    has_discarded: bool,
    has_founded: bool,
    has_joined: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    /// The first machine decides without an answer from the second, if that is another one. [`MACHINES`] stands for all.
    Decide(usize, usize),
    /// The same for a candidate of a restore by hand.
    Agree(usize, usize),
    Greet(usize, usize),
    /// The leader gives this machine a new ID, at its own request or an operator's.
    Admit(usize),
    Claim(usize),
    /// A candidate without data restarts, and decides again.
    Crash(usize),
    Grow,
    Write,
    Delay(usize),
    Wipe(usize),
}

/// A machine, its view, the newest data, the next token, and whether a pod has just rejected it.
type Situation = (usize, View, Data, u8, bool);

struct Site {
    story: Story,
    lie: Option<Lie>,
    configs: [Config; MACHINES],
    /// Deciding is slow in a debug build, and many states repeat a decision.
    decided: Mutex<HashMap<Situation, Disk>>,
}

fn peer(number: usize) -> Peer {
    Peer::new(&format!("n{number}"), &[format!("http://n{number}")])
}

fn tip(data: Data) -> Tip {
    Tip {
        timeline: String::new(),
        end: data.into(),
    }
}

fn plan(token: u8, data: Data, size: usize) -> Plan {
    Plan {
        tip: tip(data),
        entry: data.into(),
        bump: 1,
        is_provisional: true,
        members: (0..size).map(peer).collect(),
        token: token.to_string(),
    }
}

/// The member list of a leader that knows `me` by this ID.
fn roster(cluster: ClusterId, me: usize, id: u8) -> RosterResponse {
    let member = |number: usize| RosterMember {
        id: if number == me {
            id.into()
        } else {
            100 + number as u64
        },
        name: peer(number).name,
        peer_urls: peer(number).urls,
        ..RosterMember::default()
    };
    RosterResponse {
        cluster_id: cluster,
        members: (0..MACHINES).map(member).collect(),
        ..RosterResponse::default()
    }
}

fn opened(mode: &StartMode, origin: Data) -> Disk {
    let (cluster, node) = mode.identity();
    Disk::Member(Identity {
        cluster,
        size: mode.members().len(),
        origin,
        id: match mode {
            StartMode::Join(_) => node.try_into().unwrap(),
            _ => 0,
        },
        needs: mode.needed(),
    })
}

impl From<Attempt> for RestoreAttempt {
    fn from(attempt: Attempt) -> Self {
        Self {
            round: attempt.round,
            id: attempt.token.into(),
            origin: 1,
            members: (0..).zip(attempt.incarnations).collect(),
        }
    }
}

impl Attempt {
    fn new(round: u64, token: u64, members: &BTreeMap<u64, u64>) -> Self {
        Self {
            round,
            token: token.try_into().unwrap(),
            incarnations: std::array::from_fn(|it| members.get(&(it as u64)).copied().unwrap_or(0)),
        }
    }
}

impl Machine {
    fn new(disk: Disk, incarnation: u8) -> Self {
        Self {
            disk,
            incarnation,
            known: [0; MACHINES],
            confirmed: [false; MACHINES],
            attempt: None,
            delayed: None,
        }
    }

    fn identity(&self) -> Option<Identity> {
        match self.disk {
            Disk::Member(identity) => Some(identity),
            _ => None,
        }
    }

    fn votes(&self) -> bool {
        self.identity().is_some_and(|it| it.needs.is_none())
    }
}

impl World {
    fn voters(&self) -> impl Iterator<Item = Identity> {
        let identities = self.machines.iter().filter_map(Machine::identity);
        identities.filter(|it| it.needs.is_none())
    }

    fn size(&self) -> usize {
        self.seats.iter().flatten().count()
    }

    /// The first voter, if a majority of the listed members votes.
    fn leader(&self) -> Option<(usize, Identity)> {
        let voters = (0..MACHINES).filter_map(|it| {
            let (machine, seat) = (self.machines[it], self.seats[it]?);
            Some((
                it,
                machine
                    .identity()
                    .filter(|own| machine.votes() && own.id == seat.id)?,
            ))
        });
        let voters = Vec::from_iter(voters);
        (voters.len() > self.size() / 2).then(|| voters[0])
    }

    /// The machine's ID in the member list, and whether its directory can have that ID.
    fn listed_as(&self, me: usize) -> Option<(u8, bool)> {
        let seat = self.seats[me]?;
        Some((
            seat.id,
            [0, self.machines[me].incarnation].contains(&seat.claim),
        ))
    }

    /// The machine casts its first vote.
    fn vote(&mut self, me: usize, identity: Identity) {
        if self.voters().all(|it| it.cluster != identity.cluster) {
            self.has_discarded |= identity.origin < self.newest;
            (self.has_founded, self.has_voted) = (true, [0; MACHINES]);
            self.seats = std::array::from_fn(|it| (it < identity.size).then(Seat::default));
        }
        self.has_voted_twice |= self.has_voted[me] & (1 << identity.id) != 0;
        self.has_voted[me] |= 1 << identity.id;
        let machine = &mut self.machines[me];
        if let Some(seat) = self.seats[me].as_mut().filter(|it| it.id == identity.id) {
            seat.claim = machine.incarnation;
        }
        machine.disk = Disk::Member(Identity {
            needs: None,
            ..identity
        });
        machine.confirmed = [false; MACHINES];
    }
}

impl Site {
    fn new(story: Story, lie: Option<Lie>) -> Self {
        let config = |me: usize| Config {
            name: peer(me).name,
            initial_cluster: (0..if story == Story::Grown {
                me + 1
            } else {
                MACHINES
            })
                .map(|it| (peer(it).name, peer(it).urls))
                .collect(),
            initial_cluster_state: match (story, me) {
                (Story::Grown, 1..) | (Story::Joins, 1) => ClusterState::Existing,
                _ => ClusterState::New,
            },
            archive: Archive::To(ArchiveSettings {
                url: "s3://bucket/archive".parse().unwrap(),
                uses_machine_role: false,
                interval: Duration::from_secs(1),
                keep: None,
            }),
            archive_auto_restore: matches!(
                story,
                Story::Restore | Story::Grown | Story::Joins | Story::Pods
            ),
            allow_join: if story == Story::Joins {
                AllowJoin::Proven
            } else {
                AllowJoin::No
            },
            stateful_set: story.has_pods().then(|| StatefulSet {
                name: "n".to_owned(),
                ordinal: me.try_into().unwrap(),
                api_server: String::new(),
                service_account: "/".into(),
            }),
            take_over_etcd: story == Story::Takeover,
            ..Config::default()
        };
        Self {
            story,
            lie,
            configs: std::array::from_fn(config),
            decided: Mutex::default(),
        }
    }

    fn listed(&self, me: usize) -> NewCluster {
        NewCluster::of(&InitialCluster::of(&self.configs[me])).unwrap()
    }

    /// Whether an ID that is bound to the incarnation `known` is closed to `incarnation`.
    fn is_taken(&self, known: u8, incarnation: u8) -> bool {
        ![0, incarnation].contains(&known) && self.lie != Some(Lie::NoIncarnationIsKnown)
    }

    fn view(&self, world: &World, me: usize) -> View {
        let leader = world.leader().filter(|_| self.story.has_joins());
        View {
            disks: std::array::from_fn(|it| (it < world.wanted).then_some(world.machines[it].disk)),
            leader: leader.map(|it| (it.0, it.1.cluster)),
            listed_as: leader.and_then(|_| world.listed_as(me)),
            size: if self.story.has_pods() {
                world.size()
            } else {
                MACHINES
            },
            wanted: match self.lie {
                Some(Lie::SetHasOnePod) if world.machines[me].incarnation > 1 => 1,
                _ => world.wanted,
            },
        }
    }

    fn answer(&self, number: usize, disk: Option<Disk>) -> Answer {
        let empty = |plan| {
            Answer::Empty(Box::new(Status {
                member: peer(number),
                archive: String::new(),
                plan,
                listed: Vec::new(),
            }))
        };
        match disk {
            Some(Disk::Empty) if self.configs[number].archive_auto_restore => empty(None),
            None | Some(Disk::Empty | Disk::Restored) => Answer::Silent(String::new()),
            Some(Disk::Planned(token, data, size)) => empty(Some(plan(token, data, size))),
            Some(Disk::Etcd(end, staged)) => Answer::Etcd(TakeoverStatus {
                cluster: self.listed(number).cluster,
                etcd: 1,
                end: (
                    1,
                    if self.lie == Some(Lie::LogsAreEqual) {
                        0
                    } else {
                        end.into()
                    },
                ),
                origin: staged.map(Into::into),
                ticket_hash: [0; 32],
            }),
            Some(Disk::Member(it)) if it.needs.is_none() => Answer::Running(it.cluster, 1),
            Some(Disk::Member(it)) => Answer::Starting(it.cluster),
        }
    }

    /// How another machine responds to a request for admission.
    fn admission(view: &View, other: usize) -> Admission {
        match (view.disks[other], view.leader, view.listed_as) {
            (Some(_), Some((leader, _)), Some((_, true))) if leader == other => Admission::Admitted,
            (Some(_), Some((leader, _)), _) if leader == other => Admission::NotYet(String::new()),
            (Some(Disk::Member(it)), ..) if it.needs.is_none() => Admission::Follows,
            _ => Admission::Nothing,
        }
    }

    fn learn(
        &self,
        question: Question,
        (me, view): (usize, &View),
        archived: Data,
        facts: &mut Facts<'_>,
    ) {
        let answers = |peers: Vec<Peer>| {
            let asked = (0..MACHINES).filter(|it| peer(*it).is_among(&peers));
            Vec::from_iter(asked.map(|it| (peer(it), self.answer(it, view.disks[it]))))
        };
        let leader = view.leader.filter(|it| view.disks[it.0].is_some());
        let listed = leader
            .zip(view.listed_as)
            .map(|(leader, (id, is_free))| (roster(leader.1, me, id), id, is_free));
        let others = (0..view.wanted).filter(|it| *it != me);
        let admissions = Vec::from_iter(others.clone().map(|it| Self::admission(view, it)));
        match question {
            Question::Peers { peers, .. } => facts.note_answers(answers(peers)),
            Question::Misplaced => facts.pass.misplaced = Some(Ok(())),
            Question::Roster(_) => {
                facts.round.roster = Some(listed.map(|it| it.0).ok_or_else(BTreeMap::new));
            }
            Question::Set(joins_as) => {
                let mut initial = InitialCluster::of(&self.configs[me]);
                initial.members.truncate(view.wanted);
                facts.pass.set = Some(Ok(Set {
                    initial,
                    others: others.map(peer).collect(),
                    admissions: joins_as.map_or_else(Vec::new, |_| admissions),
                }));
            }
            Question::Entry(_) => {
                facts.pass.entry = Some(match listed {
                    Some((roster, id, true)) => Entry::Admitted(Joining::of(roster, id.into())),
                    _ if admissions.iter().all(|it| *it == Admission::Nothing) => {
                        Entry::Nothing(String::new())
                    }
                    _ => Entry::NotYet(String::new()),
                });
            }
            Question::Notices => facts.round.has_notices = true,
            Question::Timelines => facts.note_timelines(archived > 0),
            Question::Tip => facts.note_tip(tip(archived)),
            Question::Archive(peers) => {
                let found = match archived {
                    0 => Found::Nothing,
                    _ => Found::Data(ArchiveLine::default()),
                };
                (facts.pass.checking_since, facts.answers) = (Some(facts.now), answers(peers));
                facts.round.archive = Some(Seen {
                    found: Some(found),
                    is_left_set: Some(true),
                    ..Seen::default()
                });
            }
            Question::Etcd(_) => {
                if let Answer::Etcd(status) = self.answer(me, view.disks[me]) {
                    facts.etcd = Some(status);
                }
            }
            Question::Discovery | Question::Confirmations | Question::LateClaim => {
                panic!("{question:?}")
            }
        }
    }

    /// What a new process finds on this disk, and the data that it would start with.
    fn inspect(&self, me: usize, disk: Disk) -> (Facts<'_>, Data) {
        let (config, nothing) = (&self.configs[me], Contents::Nothing { incarnation: 0 });
        let (contents, origin) = match disk {
            Disk::Etcd(..) => (Contents::Etcd, 0),
            Disk::Planned(..) => (Contents::UnfinishedRestore, 0),
            Disk::Restored => (Contents::Restored(Some(self.listed(me))), 1),
            Disk::Member(it) if it.origin > 0 => (Contents::Restored(None), it.origin),
            Disk::Empty | Disk::Member(_) => (nothing, 0),
        };
        let directory = Directory {
            can_restore: config.archive_auto_restore && origin == 0,
            is_newcomer: (self.story, me) == (Story::Joins, 2),
            ..Directory::holding(contents)
        };
        let snapshot = (self.story == Story::Snapshot).then(|| Path::new("snapshot"));
        (Facts::new(config, snapshot, directory), origin)
    }

    /// The disk that a new process leaves.
    fn run(&self, (me, view, newest, token, is_refused): Situation) -> Disk {
        let disk = view.disks[me].unwrap();
        let is_unarchived = self.story == Story::Snapshot && newest == 1;
        let archived = if is_unarchived || self.lie == Some(Lie::ArchiveIsEmpty) {
            0
        } else {
            newest
        };
        let ((mut facts, mut origin), mut waits) = (self.inspect(me, disk), 0);
        if is_refused {
            (facts.refusal, facts.now) = (Some(String::new()), LONG);
        }
        loop {
            let stage = match decide(&facts) {
                Step::Ask(question) => {
                    self.learn(question, (me, &view), archived, &mut facts);
                    continue;
                }
                // The archive and the answers can name more members to ask.
                Step::Wait(_) if waits < 1 => {
                    waits += 1;
                    facts.next_round();
                    continue;
                }
                Step::Wait(_) | Step::Fail(_) => return disk,
                Step::Open(mode) => return opened(&mode, origin),
                Step::Stage(stage) => stage,
                unexpected => panic!("{unexpected:?}"),
            };
            let mut install = |new: NewCluster, data: Data, facts: &mut Facts<'_>| {
                (facts.directory.contents, origin) = (Contents::Restored(Some(new)), data);
            };
            match (stage, disk) {
                (Stage::BackOff(_), _) => return disk,
                (Stage::StartOver, Disk::Member(it)) if it.origin > 0 => return disk,
                (Stage::StartOver | Stage::DiscardSnapshot | Stage::DropPlan(_), _) => {
                    return Disk::Empty;
                }
                (Stage::Offer(status), _) => {
                    let plan = self.answer(me, Some(disk)).plan().cloned();
                    facts.restore.status = Some(Status { plan, ..*status });
                }
                (Stage::Rebuild(tip), _) => {
                    let voters = if self.lie == Some(Lie::ArchiveNamesOneVoter) {
                        1
                    } else {
                        view.size
                    };
                    facts.restore.rebuilt = Some((tip, archived.into()));
                    facts.restore.record = Record {
                        voters: (0..voters).map(peer).collect(),
                        ..Record::default()
                    };
                }
                (Stage::Probe, _) => facts.restore.probed = Some(tip(archived)),
                (Stage::Pick(members), _) => return Disk::Planned(token, archived, members.len()),
                (Stage::Adopt(it), _) => {
                    return Disk::Planned(it.token.parse().unwrap(), archived, it.members.len());
                }
                (Stage::InstallRestore, Disk::Planned(token, data, size)) => {
                    facts.directory.has_restored = true;
                    install(
                        plan(token, data, size).new_cluster(&peer(me)).unwrap(),
                        data,
                        &mut facts,
                    );
                }
                (Stage::Convert, Disk::Etcd(end, _)) => return Disk::Etcd(end, Some(end)),
                (Stage::Copy(_, origin), Disk::Etcd(end, _)) => {
                    return Disk::Etcd(end, origin.try_into().ok());
                }
                (Stage::InstallEtcd, Disk::Etcd(_, Some(data))) => {
                    facts.directory.is_from_etcd = true;
                    install(self.listed(me), data, &mut facts);
                }
                (Stage::Snapshot(new, _), _) => install(new, 1, &mut facts),
                unexpected => panic!("{unexpected:?}"),
            }
            facts.next_round();
        }
    }

    fn start(&self, world: &mut World, me: usize, view: View, is_refused: bool) {
        let token = world.tokens + 1;
        let situation = (me, view, world.newest, token, is_refused);
        let disk = *(self.decided.lock().entry(situation)).or_insert_with(|| self.run(situation));
        world.tokens += u8::from(matches!(disk, Disk::Planned(it, ..) if it == token));
        (world.machines[me].disk, world.machines[me].confirmed) = (disk, [false; MACHINES]);
    }

    /// A candidate's next step, after these replies.
    fn judge(&self, machine: &Machine, me: usize, replies: BTreeMap<u64, Reply>) -> Option<Step> {
        let (identity, (mut facts, _)) = (machine.identity()?, self.inspect(me, Disk::Empty));
        facts.candidacy = Some(Candidacy {
            cluster: identity.cluster,
            me: me as u64,
            members: (0..identity.size as u64)
                .map(|it| (it, MemberNode::default()))
                .collect(),
            needed: identity.needs?,
            replies,
            own: self.standing(machine),
        });
        (facts.now, facts.round.has_answers) = (LONG, true);
        Some(decide(&facts))
    }

    fn standing(&self, machine: &Machine) -> Standing {
        Standing {
            incarnation: match self.lie {
                Some(Lie::NoIncarnationIsKnown) => 1,
                _ => machine.incarnation.into(),
            },
            attempt: machine.attempt.map(Into::into),
            has_joined: machine.votes(),
            has_writes: false,
        }
    }

    /// Returns whether the other machine confirms this founder, or `None` if it can't tell.
    fn greet(&self, world: &mut World, me: usize, other: usize) -> Option<bool> {
        let (caller, callee) = (world.machines[me], world.machines[other]);
        let (own, theirs) = (caller.identity()?, callee.identity()?);
        let is_listed = !callee.votes()
            || world.seats[me]
                .is_some_and(|it| it.id == 0 && !self.is_taken(it.claim, caller.incarnation));
        if (theirs.cluster, theirs.id) != (own.cluster, 0)
            || !is_listed
            || self.is_taken(callee.known[me], caller.incarnation)
            || self.is_taken(caller.known[other], callee.incarnation)
        {
            return Some(false);
        }
        world.machines[other].known[me] = caller.incarnation;
        world.machines[me].known[other] = callee.incarnation;
        (own.origin == theirs.origin).then_some(true)
    }

    /// Carries out what a founder decides after one more call, if it has made one.
    fn found(&self, world: &mut World, me: usize, other: Option<usize>) -> Option<()> {
        let mut replies = BTreeMap::new();
        let identity = world.machines[me].identity()?;
        if let Some(other) = other {
            match self.greet(world, me, other)? {
                true => world.machines[me].confirmed[other] = true,
                false if identity.needs != Some(Needed::All) => return None,
                false => drop(replies.insert(other as u64, Reply::HasCluster(String::new()))),
            }
        }
        let confirmed = (0..).zip(world.machines[me].confirmed).filter(|it| it.1);
        replies.extend(confirmed.map(|it| (it.0, Reply::Confirms)));
        match self.judge(&world.machines[me], me, replies)? {
            Step::Vote => world.vote(me, identity),
            Step::Yield(_) => {
                let view = self.view(world, me);
                self.start(world, me, view, true);
            }
            _ => {}
        }
        Some(())
    }

    fn claim(&self, world: &mut World, me: usize) -> Option<()> {
        let (machine, (number, leader), seat) =
            (world.machines[me], world.leader()?, world.seats[me]?);
        let own = machine.identity()?;
        let is_free = (own.cluster, own.id) == (leader.cluster, seat.id)
            && !self.is_taken(seat.claim, machine.incarnation);
        let reply = if is_free {
            Reply::Confirms
        } else {
            Reply::Refuses(String::new())
        };
        let step = self.judge(&machine, me, [(number as u64, reply)].into())?;
        matches!(step, Step::Vote).then_some(())?;
        world.has_joined = true;
        world.vote(
            me,
            Identity {
                origin: leader.origin,
                ..own
            },
        );
        Some(())
    }

    /// One move of a candidate of a restore by hand.
    fn agree(&self, world: &mut World, me: usize, silent: usize) -> Option<()> {
        let (machines, identity) = (world.machines, world.machines[me].identity()?);
        let others = Vec::from_iter(
            (0..MACHINES)
                .filter(|it| ![me, silent].contains(it) && machines[*it].identity().is_some()),
        );
        let reply = |it: &usize| {
            (
                *it as u64,
                Reply::SameBackup(self.standing(&machines[*it]), None),
            )
        };
        let (attempt, joins) =
            match self.judge(&machines[me], me, others.iter().map(reply).collect())? {
                Step::Stage(Stage::Candidate(Move::Propose(round, founders))) => {
                    world.tokens += 1;
                    (Attempt::new(round, world.tokens.into(), &founders), false)
                }
                Step::Stage(Stage::Candidate(Move::Support(it))) => {
                    (Attempt::new(it.round, it.id, &it.members), false)
                }
                Step::Stage(Stage::Candidate(Move::Join(it))) => {
                    (Attempt::new(it.round, it.id, &it.members), true)
                }
                // The other two have a leader, which binds a latecomer's ID to the first directory that asks.
                Step::Ask(Question::LateClaim) => {
                    let attempt = machines[*others.first()?]
                        .attempt
                        .filter(|it| it.incarnations[me] == 0)?;
                    let admits = |it: &&usize| {
                        let other = machines[**it];
                        other.votes()
                            && other.attempt == Some(attempt)
                            && !self.is_taken(other.known[me], machines[me].incarnation)
                    };
                    (others.iter().filter(admits).count() > MACHINES / 2).then_some(())?;
                    for other in &others {
                        world.machines[*other].known[me] = machines[me].incarnation;
                    }
                    world.has_joined = true;
                    (attempt, true)
                }
                _ => return None,
            };
        world.machines[me].attempt = Some(attempt);
        if joins {
            world.vote(
                me,
                Identity {
                    id: attempt.token,
                    ..identity
                },
            );
        }
        Some(())
    }
}

impl Model for Site {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let voter = Disk::Member(Identity {
            cluster: self.listed(0).cluster,
            size: MACHINES,
            origin: 0,
            id: 0,
            needs: None,
        });
        let running = Machine {
            known: [1; MACHINES],
            ..Machine::new(voter, 1)
        };
        let all = |disk| [Machine::new(disk, 1); MACHINES];
        let (machines, newest, accidents) = match self.story {
            Story::FirstStart | Story::Pods => (all(Disk::Empty), 0, 2),
            Story::Snapshot => (all(Disk::Empty), 1, 1),
            Story::ByHand => (all(Disk::Restored), 1, 1),
            Story::Restore | Story::Grown => ([running; MACHINES], 1, 4),
            Story::Joins => ([running; MACHINES], 1, 3),
            Story::Takeover => {
                // Among equal logs, the lowest ID wins. So give the newest log to the highest.
                let highest = (0..MACHINES).max_by_key(|it| self.listed(*it).node);
                let disk = |it| Disk::Etcd(1 + u8::from(Some(it) == highest), None);
                (std::array::from_fn(|it| Machine::new(disk(it), 1)), 2, 1)
            }
        };
        vec![World {
            machines,
            newest,
            seats: machines.map(|it| it.votes().then_some(Seat { id: 0, claim: 1 })),
            wanted: MACHINES - usize::from(self.story.has_pods()),
            tokens: 0,
            accidents,
            has_voted: machines.map(|it| it.votes().into()),
            has_voted_twice: false,
            has_discarded: false,
            has_founded: false,
            has_joined: false,
        }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        let has_pods = self.story.has_pods();
        for (me, machine) in world.machines.iter().enumerate().take(world.wanted) {
            match machine.identity().map(|it| (it.needs, it.size)) {
                // A new pod can miss all the others, because DNS lags behind.
                None => actions
                    .extend((0..MACHINES + usize::from(has_pods)).map(|it| Action::Decide(me, it))),
                Some((None, _)) => {}
                Some((Some(Needed::Leader), _)) => actions.push(Action::Claim(me)),
                Some((Some(Needed::Majority), _)) => {
                    actions.extend((0..MACHINES).map(|it| Action::Agree(me, it)));
                }
                Some((Some(Needed::Most | Needed::All), size)) => {
                    let others = (0..size).filter(|it| *it != me && !machine.confirmed[*it]);
                    actions.extend(others.map(|other| Action::Greet(me, other)));
                }
            }
            if self.story.has_joins()
                && machine.disk == Disk::Empty
                && !matches!(world.listed_as(me), Some((_, true)))
            {
                actions.push(Action::Admit(me));
            }
            if world.accidents > 0 && ![Disk::Empty, Disk::Restored].contains(&machine.disk) {
                actions.push(Action::Wipe(me));
            }
            match machine.identity() {
                // Pods get these accidents in `Snapshot`, which has far fewer states.
                _ if world.accidents != 1 || matches!(self.story, Story::Pods | Story::ByHand) => {}
                None => actions.push(Action::Delay(me)),
                Some(it) if it.origin == 0 && !machine.votes() => actions.push(Action::Crash(me)),
                Some(_) => {}
            }
        }
        if world.wanted < MACHINES {
            actions.push(Action::Grow);
        }
        // An operator who restores by hand has given up the writes that silent members have.
        if world.voters().count() > MACHINES / 2
            && world.voters().all(|it| it.origin == world.newest)
            && self.story != Story::ByHand
        {
            actions.push(Action::Write);
        }
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let mut world = world.clone();
        world.accidents -= u8::from(matches!(
            action,
            Action::Crash(_) | Action::Delay(_) | Action::Wipe(_)
        ));
        match action {
            Action::Decide(me, silent) => {
                let mut view =
                    (world.machines[me].delayed.take()).unwrap_or_else(|| self.view(&world, me));
                view.disks = std::array::from_fn(|it| {
                    view.disks[it].filter(|_| ![it, MACHINES].contains(&silent))
                });
                view.disks[me] = Some(world.machines[me].disk);
                self.start(&mut world, me, view, false);
                // A founder without other members votes at once.
                self.found(&mut world, me, None);
            }
            Action::Agree(me, silent) => self.agree(&mut world, me, silent)?,
            Action::Greet(me, other) => self.found(&mut world, me, Some(other))?,
            Action::Admit(me) => {
                world.leader()?;
                world.tokens += 1;
                world.seats[me] = Some(Seat {
                    id: world.tokens,
                    claim: 0,
                });
            }
            Action::Claim(me) => self.claim(&mut world, me)?,
            Action::Crash(me) => {
                (world.machines[me].disk, world.machines[me].confirmed) =
                    (Disk::Empty, [false; MACHINES]);
            }
            Action::Grow => world.wanted += 1,
            Action::Write => world.newest += 1,
            Action::Delay(me) => world.machines[me].delayed = Some(self.view(&world, me)),
            Action::Wipe(me) => {
                let disk = if self.story == Story::ByHand {
                    Disk::Restored
                } else {
                    Disk::Empty
                };
                world.machines[me] = Machine::new(disk, world.machines[me].incarnation + 1);
            }
        }
        Some(world)
    }

    /// Plans and attempts would otherwise have no end, if the rules let a machine make one again and again.
    fn within_boundary(&self, world: &World) -> bool {
        world.tokens <= 3
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(ONE_CLUSTER, |_, world: &World| {
                let first = world.voters().next().map(|it| (it.cluster, it.origin));
                world
                    .voters()
                    .all(|it| Some((it.cluster, it.origin)) == first)
            }),
            Property::always(ONE_VOTE, |_, world: &World| !world.has_voted_twice),
            Property::always(KEEPS_DATA, |_, world: &World| !world.has_discarded),
            Property::sometimes("all machines found a cluster", |_, world: &World| {
                world.has_founded && world.voters().count() == MACHINES
            }),
        ];
        if self.story.has_joins() || self.story == Story::ByHand {
            properties.push(Property::sometimes(
                "a machine joins",
                |_, world: &World| world.has_joined,
            ));
        }
        properties
    }
}

fn check(stories: &[Story]) {
    for story in stories {
        let checker = Site::new(*story, None).checker().spawn_bfs().join();
        checker.assert_properties();
        assert!(checker.unique_state_count() > 100, "{story:?}");
    }
}

#[test]
fn rows_found_one_cluster_with_the_newest_data_and_one_vote_for_each_id() {
    check(&[
        Story::FirstStart,
        Story::Restore,
        Story::Grown,
        Story::Takeover,
    ]);
}

#[test]
fn rows_hold_for_machines_that_join() {
    check(&[Story::Joins]);
}

#[test]
fn rows_hold_for_pods() {
    check(&[Story::Pods, Story::Snapshot]);
}

#[test]
fn rows_hold_for_a_restore_by_hand() {
    check(&[Story::ByHand]);
}

#[test]
fn model_notices_each_wrong_fact() {
    for (story, lie, property) in [
        (Story::Restore, Lie::ArchiveIsEmpty, KEEPS_DATA),
        (Story::Grown, Lie::ArchiveNamesOneVoter, ONE_CLUSTER),
        (Story::FirstStart, Lie::NoIncarnationIsKnown, ONE_VOTE),
        (Story::Takeover, Lie::LogsAreEqual, KEEPS_DATA),
        (Story::Joins, Lie::NoIncarnationIsKnown, ONE_VOTE),
        (Story::Pods, Lie::NoIncarnationIsKnown, ONE_VOTE),
        (Story::Pods, Lie::SetHasOnePod, ONE_CLUSTER),
        (Story::ByHand, Lie::NoIncarnationIsKnown, ONE_VOTE),
    ] {
        let checker = Site::new(story, Some(lie)).checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf([property].into()));
        assert!(
            checker.spawn_bfs().join().discovery(property).is_some(),
            "{story:?}, {lie:?}"
        );
    }
}
