//! Three machines that start, lose their disks and miss each other's answers. Stateright tries every order of their steps.
//!
//! Each step is a new process, which runs [`decide`] until it waits or changes its disk. So a crash is tried between any
//! two steps. A machine that has an ID greets the others, and votes when [`first_vote::decide`] allows it.

use super::first_vote::{self, Founders, Needed, Reply, Verdict};
use super::{
    Answer, Directory, Facts, Found, Peer, Plan, Question, Record, Seen, Stage, Standing, Status,
    Step, TakeoverStatus, Tip, decide,
};
use crate::data_dir::Contents;
use crate::{InitialCluster, NewCluster};
use parking_lot::Mutex;
use quorate_archive::ArchiveLine;
use quorate_base::config::{Archive, ArchiveSettings, ClusterState, Config};
use quorate_base::types::ClusterId;
use quorate_raft::MemberNode;
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

const MACHINES: usize = 3;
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
}

/// A wrong fact that the machines are given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lie {
    ArchiveIsEmpty,
    ArchiveNamesOneVoter,
    NoIncarnationIsKnown,
    LogsAreEqual,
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
    Member(Identity),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Identity {
    cluster: ClusterId,
    size: usize,
    origin: Data,
    votes: bool,
}

/// The disks as one machine sees them. `None` is a machine that doesn't answer.
type View = [Option<Disk>; MACHINES];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Machine {
    disk: Disk,
    incarnation: u8,
    /// The incarnations that it has recorded, or 0.
    known: [u8; MACHINES],
    confirmed: [bool; MACHINES],
    /// Answers that it has received, but not yet acted on.
    delayed: Option<View>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    machines: [Machine; MACHINES],
    /// What the archive or etcd has.
    newest: Data,
    plans: u8,
    accidents: u8,
    /// Whether the machine has voted in the cluster that exists now.
    has_voted: [bool; MACHINES],
    has_voted_twice: bool,
    has_discarded: bool,
    has_founded: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    /// The first machine decides without an answer from the second, if that is another one.
    Decide(usize, usize),
    Greet(usize, usize),
    Write,
    Delay(usize),
    Wipe(usize),
}

struct Site {
    story: Story,
    lie: Option<Lie>,
    configs: [Config; MACHINES],
    /// Deciding is slow in a debug build, and many states repeat a decision.
    decided: Mutex<HashMap<(usize, View, Data, u8), Disk>>,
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

fn founder(new: &NewCluster, origin: Data) -> Disk {
    Disk::Member(Identity {
        cluster: new.cluster,
        size: new.members.len(),
        origin,
        votes: false,
    })
}

impl Machine {
    fn new(disk: Disk, incarnation: u8) -> Self {
        Self {
            disk,
            incarnation,
            known: [0; MACHINES],
            confirmed: [false; MACHINES],
            delayed: None,
        }
    }

    fn identity(&self) -> Option<Identity> {
        match self.disk {
            Disk::Member(identity) => Some(identity),
            _ => None,
        }
    }
}

impl World {
    fn voters(&self) -> impl Iterator<Item = Identity> {
        let identities = self.machines.iter().filter_map(Machine::identity);
        identities.filter(|it| it.votes)
    }

    fn view(&self) -> View {
        self.machines.map(|it| Some(it.disk))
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
            initial_cluster_state: match story == Story::Grown && me > 0 {
                true => ClusterState::Existing,
                false => ClusterState::New,
            },
            archive: Archive::To(ArchiveSettings {
                url: "s3://bucket/archive".parse().unwrap(),
                uses_machine_role: false,
                interval: Duration::from_secs(1),
                keep: None,
            }),
            archive_auto_restore: matches!(story, Story::Restore | Story::Grown),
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
            None | Some(Disk::Empty) => Answer::Silent(String::new()),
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
                ticket_hash: Some([0; 32]),
            }),
            Some(Disk::Member(it)) if it.votes => Answer::Running(it.cluster, 1),
            Some(Disk::Member(it)) => Answer::Starting(it.cluster),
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
            Vec::from_iter(asked.map(|it| (peer(it), self.answer(it, view[it]))))
        };
        match question {
            Question::Peers { peers, .. } => facts.note_answers(answers(peers)),
            Question::Misplaced => facts.pass.misplaced = Some(Ok(())),
            // Every ID is bound to its first directory, so no leader would accept this one's claim.
            Question::Roster(_) => facts.round.roster = Some(Err(BTreeMap::new())),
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
                    ..Seen::default()
                });
            }
            Question::Etcd(_) => {
                if let Answer::Etcd(status) = self.answer(me, view[me]) {
                    facts.etcd = Some(status);
                }
            }
            Question::Discovery | Question::Set(_) | Question::Entry(_) => panic!("{question:?}"),
        }
    }

    /// The disk that a new process leaves. It has the `token` for a new plan.
    fn run(&self, me: usize, view: &View, newest: Data, token: u8) -> Disk {
        let (config, disk) = (&self.configs[me], view[me].unwrap());
        let archived = if self.lie == Some(Lie::ArchiveIsEmpty) {
            0
        } else {
            newest
        };
        let directory = Directory {
            contents: match disk {
                Disk::Etcd(..) => Contents::Etcd,
                Disk::Planned(..) => Contents::UnfinishedRestore,
                _ => Contents::Nothing { incarnation: 0 },
            },
            can_restore: config.archive_auto_restore,
            has_restored: false,
            is_from_etcd: false,
            is_newcomer: false,
            lower_pods: Vec::new(),
        };
        let (mut facts, mut waits) = (Facts::new(config, None, directory), 0);
        loop {
            match (decide(&facts), disk) {
                (Step::Ask(question), _) => {
                    self.learn(question, (me, view), archived, &mut facts);
                    continue;
                }
                // The archive and the answers can name more members to ask.
                (Step::Wait(_), _) if waits < 1 => waits += 1,
                (Step::Wait(_) | Step::Fail(_) | Step::Stage(Stage::BackOff(_)), _) => return disk,
                (Step::Found(new), _) => return founder(&new, 0),
                (Step::Stage(Stage::Offer(status)), _) => {
                    let plan = self.answer(me, Some(disk)).plan().cloned();
                    facts.restore.status = Some(Status { plan, ..*status });
                }
                (Step::Stage(Stage::Rebuild(tip)), _) => {
                    let voters = if self.lie == Some(Lie::ArchiveNamesOneVoter) {
                        1
                    } else {
                        MACHINES
                    };
                    facts.restore.rebuilt = Some((tip, archived.into()));
                    facts.restore.record = Record {
                        voters: (0..voters).map(peer).collect(),
                        ..Record::default()
                    };
                }
                (Step::Stage(Stage::Probe), _) => facts.restore.probed = Some(tip(archived)),
                (Step::Stage(Stage::Pick(members)), _) => {
                    return Disk::Planned(token, archived, members.len());
                }
                (Step::Stage(Stage::Adopt(it)), _) => {
                    return Disk::Planned(it.token.parse().unwrap(), archived, it.members.len());
                }
                (Step::Stage(Stage::DropPlan(_)), _) => return Disk::Empty,
                (Step::Stage(Stage::InstallRestore), Disk::Planned(token, data, size)) => {
                    return founder(
                        &plan(token, data, size).new_cluster(&peer(me)).unwrap(),
                        data,
                    );
                }
                (Step::Stage(Stage::Convert), Disk::Etcd(end, _)) => {
                    return Disk::Etcd(end, Some(end));
                }
                (Step::Stage(Stage::Copy(_, origin)), Disk::Etcd(end, _)) => {
                    return Disk::Etcd(end, origin.try_into().ok());
                }
                (Step::Stage(Stage::InstallEtcd), Disk::Etcd(_, Some(data))) => {
                    return founder(&self.listed(me), data);
                }
                unexpected => panic!("{unexpected:?}"),
            }
            facts.next_round();
        }
    }

    /// Returns `None` if the other machine doesn't confirm this one.
    fn greet(&self, world: &mut World, me: usize, other: usize) -> Option<()> {
        let (own, theirs) = (
            world.machines[me].identity()?,
            world.machines[other].identity()?,
        );
        if (own.cluster, own.origin) != (theirs.cluster, theirs.origin) {
            return None;
        }
        for (holder, subject) in [(other, me), (me, other)] {
            let incarnation = world.machines[subject].incarnation;
            let known = std::mem::replace(&mut world.machines[holder].known[subject], incarnation);
            if ![0, incarnation].contains(&known) && self.lie != Some(Lie::NoIncarnationIsKnown) {
                return None;
            }
        }
        world.machines[me].confirmed[other] = true;
        Some(())
    }

    fn vote_if_allowed(&self, world: &mut World, me: usize) {
        let machine = world.machines[me];
        let Some(identity) = machine.identity() else {
            return;
        };
        let confirmed = (0..).zip(machine.confirmed).filter(|it| it.1);
        let verdict = first_vote::decide(&Founders {
            config: &self.configs[me],
            me: me as u64,
            members: &(0..identity.size as u64)
                .map(|it| (it, MemberNode::default()))
                .collect(),
            needed: Needed::Most,
            replies: confirmed.map(|it| (it.0, Reply::Confirms)).collect(),
            own: Standing::default(),
            waited: Duration::ZERO,
            has_claimed: false,
        });
        if verdict != Verdict::Vote {
            return;
        }
        if world.voters().all(|it| it.cluster != identity.cluster) {
            world.has_discarded |= identity.origin < world.newest;
            (world.has_founded, world.has_voted) = (true, [false; MACHINES]);
        }
        world.has_voted_twice |= std::mem::replace(&mut world.has_voted[me], true);
        world.machines[me].disk = Disk::Member(Identity {
            votes: true,
            ..identity
        });
        world.machines[me].confirmed = [false; MACHINES];
    }
}

impl Model for Site {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let running = Machine {
            known: [1; MACHINES],
            ..Machine::new(
                Disk::Member(Identity {
                    cluster: self.listed(0).cluster,
                    size: MACHINES,
                    origin: 0,
                    votes: true,
                }),
                1,
            )
        };
        let (machines, newest, accidents) = match self.story {
            Story::FirstStart => ([Machine::new(Disk::Empty, 1); MACHINES], 0, 2),
            Story::Restore | Story::Grown => ([running; MACHINES], 1, 4),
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
            plans: 0,
            accidents,
            has_voted: machines.map(|it| it == running),
            has_voted_twice: false,
            has_discarded: false,
            has_founded: false,
        }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        for (me, machine) in world.machines.iter().enumerate() {
            match machine.identity() {
                None => actions.extend((0..MACHINES).map(|silent| Action::Decide(me, silent))),
                Some(identity) if identity.votes => {}
                Some(_) => {
                    let others = (0..MACHINES).filter(|it| *it != me && !machine.confirmed[*it]);
                    actions.extend(others.map(|other| Action::Greet(me, other)));
                }
            }
            if world.accidents > 0 && machine.disk != Disk::Empty {
                actions.push(Action::Wipe(me));
            }
            if world.accidents == 1 && machine.identity().is_none() {
                actions.push(Action::Delay(me));
            }
        }
        if world.voters().count() > MACHINES / 2
            && world.voters().all(|it| it.origin == world.newest)
        {
            actions.push(Action::Write);
        }
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let mut world = world.clone();
        match action {
            Action::Decide(me, silent) => {
                let mut view = (world.machines[me].delayed.take()).unwrap_or_else(|| world.view());
                view[silent] = None;
                view[me] = Some(world.machines[me].disk);
                let (newest, token) = (world.newest, world.plans + 1);
                let mut decided = self.decided.lock();
                let disk = decided.entry((me, view, newest, token));
                let disk = *disk.or_insert_with(|| self.run(me, &view, newest, token));
                world.plans += u8::from(matches!(disk, Disk::Planned(it, ..) if it == token));
                world.machines[me].disk = disk;
                self.vote_if_allowed(&mut world, me);
            }
            Action::Greet(me, other) => {
                self.greet(&mut world, me, other)?;
                self.vote_if_allowed(&mut world, me);
            }
            Action::Write => world.newest += 1,
            Action::Delay(me) => {
                world.accidents -= 1;
                world.machines[me].delayed = Some(world.view());
            }
            Action::Wipe(me) => {
                world.accidents -= 1;
                world.machines[me] = Machine::new(Disk::Empty, world.machines[me].incarnation + 1);
            }
        }
        Some(world)
    }

    /// The picker's plans would otherwise have no end, if the rules let it pick again and again.
    fn within_boundary(&self, world: &World) -> bool {
        world.plans <= 3
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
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
        ]
    }
}

#[test]
fn rows_found_one_cluster_with_the_newest_data_and_one_vote_for_each_id() {
    for story in [
        Story::FirstStart,
        Story::Restore,
        Story::Grown,
        Story::Takeover,
    ] {
        let checker = Site::new(story, None).checker().spawn_bfs().join();
        checker.assert_properties();
        assert!(checker.unique_state_count() > 100, "{story:?}");
    }
}

#[test]
fn model_notices_each_wrong_fact() {
    for (story, lie, property) in [
        (Story::Restore, Lie::ArchiveIsEmpty, KEEPS_DATA),
        (Story::Grown, Lie::ArchiveNamesOneVoter, ONE_CLUSTER),
        (Story::FirstStart, Lie::NoIncarnationIsKnown, ONE_VOTE),
        (Story::Takeover, Lie::LogsAreEqual, KEEPS_DATA),
    ] {
        let checker = Site::new(story, Some(lie)).checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf([property].into()));
        assert!(
            checker.spawn_bfs().join().discovery(property).is_some(),
            "{lie:?}"
        );
    }
}
