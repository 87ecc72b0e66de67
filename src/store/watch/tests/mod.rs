//! Runs random puts, deletes and compactions against all kinds of watchers, whose clients read at random speeds.
//! Each watcher must receive exactly the events it asked for, in order, with no revision split. [`promises`] tests
//! etcd's six watch guarantees, and [`scenarios`] tests specific cases.

mod promises;
mod scenarios;

use super::*;
use crate::mvcc::store::row;
use crate::mvcc::{StoreOptions, Writer};
use crate::storage::EngineOptions;
use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::types::{KeyRange, Position, RangeEnd, Revision};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Limits so small that every queue overflows.
const TINY: Limits = Limits {
    inbox_events: 6,
    inbox_bytes: 1 << 20,
    queue_notices: 5,
    queue_bytes: 4 << 10,
    notices_per_step: 2,
    join_revisions: 4,
    step_revisions: 3,
    step_bytes: 2 << 10,
    revision_bytes: 700,
    recent_bytes: 2 << 10,
};

/// An event as the model records it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Told {
    revision: Revision,
    key: Bytes,
    value: Option<Bytes>,
    /// Revision of the previous pair, if it was requested.
    previous: Option<Revision>,
}

/// A key, and the length of the value to put. A length of `None` deletes the key.
type Change = (u8, Option<u16>);

struct World {
    writer: Writer,
    hub: Arc<Hub>,
    index: u64,
    /// Every change so far, in order.
    history: Vec<Told>,
    _dir: tempfile::TempDir,
}

impl World {
    fn new(limits: Limits) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            engine: EngineOptions::small(),
            step_bytes: limits.revision_bytes,
            ..StoreOptions::default()
        };
        let mut writer = Writer::open(dir.path(), &options).unwrap();
        let mut txn = writer.begin();
        txn.raise_level(crate::mvcc::feature_level::KNOWN).unwrap();
        txn.commit().unwrap();
        Self {
            writer,
            hub: Arc::new(Hub::new(limits)),
            index: 0,
            history: Vec::new(),
            _dir: dir,
        }
    }

    /// Applies one command with several changes.
    fn write(&mut self, changes: &[Change], publish: bool) {
        self.write_all(&[changes.to_vec()], publish);
    }

    /// Applies commands as one batch, and publishes their events if `publish` is set.
    fn write_all(&mut self, commands: &[Vec<Change>], publish: bool) {
        let first = self.writer.head().revision + 1;
        let mut txn = self.writer.begin();
        for changes in commands {
            self.index += 1;
            let position = Position {
                term: 1,
                index: self.index,
            };
            txn.begin_entry(position).unwrap();
            for (key, value) in changes {
                let key = Bytes::copy_from_slice(&[*key]);
                match value {
                    Some(bytes) => {
                        let value = Bytes::from(vec![b'v'; usize::from(*bytes)]);
                        txn.put(key, value, 0, false).unwrap();
                    }
                    None => {
                        let range = KeyRange::single(key);
                        txn.delete_range(&range, false, None).unwrap();
                    }
                }
            }
            txn.finish_command();
        }
        let events = txn.commit().unwrap();
        let view = self.writer.store().view().unwrap();
        let mut stored = view.events(first).unwrap();
        while let Some((revision, event)) = stored.event().unwrap() {
            let event = Event::copy(revision, &event);
            stored.advance().unwrap();
            let key = event.key.clone();
            let mut earlier = self.history.iter().rev();
            let last = earlier.find(|told| told.key == key && told.revision < revision);
            let previous = last.filter(|told| told.value.is_some());
            let (value, is_creation) = match &event.change {
                row::Change::Put { value, create, .. } => {
                    (Some(value.clone()), *create == revision)
                }
                row::Change::Delete => (None, false),
            };
            let previous = previous.filter(|_| !is_creation).map(|told| told.revision);
            self.history.push(Told {
                revision,
                key,
                value,
                previous,
            });
        }
        if publish {
            self.hub.publish(events);
        } else {
            // Simulate a snapshot, which changes the state without publishing events.
            self.hub.jump(self.writer.head().revision);
        }
    }

    fn compact(&mut self, back: Revision) {
        let head = self.writer.head();
        let revision = head.revision - back;
        if revision <= head.compacted || revision < 1 {
            return;
        }
        self.index += 1;
        let mut txn = self.writer.begin();
        let position = Position {
            term: 1,
            index: self.index,
        };
        txn.begin_entry(position).unwrap();
        txn.compact(revision).unwrap();
        txn.finish_command();
        self.hub.publish(txn.commit().unwrap());
        self.writer.store().remove_compacted().unwrap();
    }

    fn distribute(&self) {
        let mut context = Context::from_waker(Waker::noop());
        while self.hub.poll_distribute(&mut context).is_ready() {}
    }
}

/// A watcher and the events it received.
struct Watcher {
    interest: Interest,
    with_previous: bool,
    start: Revision,
    told: Vec<Told>,
    ended: bool,
}

impl Watcher {
    fn next(&self) -> Revision {
        self.told
            .last()
            .map_or(self.start, |told| told.revision + 1)
    }

    fn expected(&self, history: &[Told]) -> Vec<Told> {
        let wanted = history.iter().filter(|told| {
            let kind = match told.value {
                Some(_) => self.interest.puts,
                None => self.interest.deletes,
            };
            kind && told.revision >= self.start && self.interest.range.contains(&told.key)
        });
        wanted.cloned().collect()
    }
}

/// A client that reads its stream one step at a time.
struct Client {
    stream: Stream,
    watchers: BTreeMap<WatchId, Watcher>,
    plan: Option<catch_up::Plan>,
    /// Size in bytes of each event notice received.
    notices: Vec<usize>,
    progress: Vec<Revision>,
}

impl Client {
    fn new(hub: &Arc<Hub>) -> Self {
        Self {
            stream: hub.open(),
            watchers: BTreeMap::new(),
            plan: None,
            notices: Vec::new(),
            progress: Vec::new(),
        }
    }

    fn watch(&mut self, world: &World, interest: Interest, start: Revision, with_previous: bool) {
        let ask = Ask {
            id: 0,
            interest: interest.clone(),
            start,
            with_previous,
        };
        let store = world.writer.store();
        let created = self.stream.create(&ask, || store.revision()).unwrap();
        assert_eq!(created.revision, store.revision());
        let start = match start {
            0 => created.revision + 1,
            start => start,
        };
        let watcher = Watcher {
            interest,
            with_previous,
            start,
            told: Vec::new(),
            ended: false,
        };
        assert!(self.watchers.insert(created.id, watcher).is_none());
    }

    fn cancel(&mut self, id: WatchId) {
        if let Some(watcher) = self.watchers.get_mut(&id) {
            assert_eq!(self.stream.cancel(id), !watcher.ended);
            watcher.ended = true;
        }
    }

    /// Takes one step. Returns false if there was nothing to do.
    fn advance(&mut self, world: &World) -> bool {
        if let Some(plan) = self.plan.take() {
            let view = world.writer.store().view().unwrap();
            let caught = catch_up::read(&view, &plan).unwrap();
            self.stream.caught_up(plan, caught);
            return true;
        }
        let mut context = Context::from_waker(Waker::noop());
        match self.stream.poll_next(&mut context) {
            Poll::Ready(Next::Notice(notice)) => self.hear(world, &notice),
            Poll::Ready(Next::Behind(plan)) => self.plan = Some(plan),
            Poll::Ready(Next::Closed) => panic!("the stream closed unexpectedly"),
            Poll::Pending => return false,
        }
        true
    }

    fn hear(&mut self, world: &World, notice: &Notice) {
        match notice {
            Notice::Events {
                id,
                events,
                with_previous,
                revision,
            } => {
                let watcher = self.watchers.get_mut(id).unwrap();
                assert!(!watcher.ended, "events arrived after the watcher ended");
                assert_eq!(*with_previous, watcher.with_previous);
                assert!(
                    events.first_revision() >= watcher.next(),
                    "a revision was split or repeated"
                );
                self.notices.push(events.bytes());
                let view = world.writer.store().view().unwrap();
                for event in events.list() {
                    event.read_previous(&view).unwrap();
                    watcher.told.push(told(event));
                }
                let expected = watcher.expected(&world.history);
                let due = expected.iter().filter(|told| told.revision <= *revision);
                assert_eq!(
                    due.count(),
                    watcher.told.len(),
                    "a notice's revision covers exactly the events that were delivered"
                );
            }
            Notice::Progress { id, revision } => {
                self.progress.push(*revision);
                let watchers = match id {
                    Some(id) => vec![&self.watchers[id]],
                    None => self.watchers.values().collect(),
                };
                for watcher in watchers.into_iter().filter(|watcher| !watcher.ended) {
                    let expected = watcher.expected(&world.history);
                    let due = expected.iter().filter(|told| told.revision <= *revision);
                    assert!(
                        due.count() <= watcher.told.len(),
                        "progress overtook an undelivered event"
                    );
                    assert!(
                        *revision + 1 >= watcher.next(),
                        "progress is behind the start or a delivered event"
                    );
                }
            }
            Notice::Long {
                id,
                events,
                revision,
            } => self.hear_long(world, *id, events, *revision),
            Notice::Compacted { id, revision } => {
                let watcher = self.watchers.get_mut(id).unwrap();
                assert!(!watcher.ended);
                assert!(
                    watcher.next() < *revision,
                    "the watcher needed no compacted revision"
                );
                watcher.ended = true;
            }
        }
    }

    fn hear_long(&mut self, world: &World, id: WatchId, long: &LongEvents, revision: Revision) {
        let view = world.writer.store().view().unwrap();
        if long.is_compacted(&view) {
            return self.cancel(id);
        }
        let (mut list, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            let piece;
            (piece, next) = long.piece(&view, from, 600).unwrap();
            assert!(piece.list().len() <= 3);
            list.extend_from_slice(piece.list());
        }
        assert_eq!(list.len() as u64, long.count());
        let (events, with_previous) = (
            Arc::new(Events::new(list).unwrap()),
            self.watchers[&id].with_previous,
        );
        self.hear(
            world,
            &Notice::Events {
                id,
                events,
                with_previous,
                revision,
            },
        );
    }

    /// Delivers everything that is pending.
    fn settle(&mut self, world: &World) {
        world.distribute();
        while self.advance(world) {}
    }

    fn check(&self, world: &World) {
        let compacted = world.writer.head().compacted;
        for watcher in self.watchers.values() {
            let expected = watcher.expected(&world.history);
            let seen = expected.get(..watcher.told.len()).unwrap_or(&expected);
            assert_eq!(watcher.told.len(), seen.len());
            for (told, expected) in watcher.told.iter().zip(seen) {
                let (mut told, mut expected) = (told.clone(), expected.clone());
                // The previous pair can be missing after a compaction, but must never be wrong.
                if !watcher.with_previous || expected.revision - 1 < compacted {
                    if watcher.with_previous && told.previous.is_some() {
                        assert_eq!(told.previous, expected.previous);
                    }
                    (told.previous, expected.previous) = (None, None);
                }
                assert_eq!(told, expected);
            }
            if !watcher.ended {
                assert_eq!(watcher.told.len(), expected.len(), "events are missing");
            }
        }
    }
}

fn told(event: &Event) -> Told {
    Told {
        revision: event.revision,
        key: event.key.clone(),
        value: match &event.change {
            row::Change::Put { value, .. } => Some(value.clone()),
            row::Change::Delete => None,
        },
        previous: event.previous().map(|pair| pair.mod_revision),
    }
}

#[derive(Clone, Debug)]
enum Move {
    /// Writes commands as one batch. The flag says whether the batch's events are published to watchers.
    Write(Vec<Vec<Change>>, bool),
    Compact(Revision),
    Distribute,
    Watch(usize, Interest, Revision, bool),
    Cancel(usize, WatchId),
    Advance(usize, usize),
    Progress(usize),
    ProgressOf(usize, WatchId),
    Reopen(usize),
}

const CLIENTS: usize = 3;

fn interest() -> impl Strategy<Value = Interest> {
    let end = prop_oneof![
        3 => Just(RangeEnd::Single),
        2 => (1u8..4).prop_map(|n| RangeEnd::Before(Bytes::copy_from_slice(&[n]))),
        1 => Just(RangeEnd::Unbounded),
    ];
    (0u8..4, end, 0u8..4).prop_map(|(start, end, kinds)| {
        let start = match &end {
            RangeEnd::Before(end) => start.min(end[0] - 1),
            RangeEnd::Single | RangeEnd::Unbounded => start,
        };
        Interest {
            range: KeyRange {
                start: Bytes::copy_from_slice(&[start]),
                end,
            },
            puts: kinds != 1,
            deletes: kinds != 2,
        }
    })
}

fn a_move() -> impl Strategy<Value = Move> {
    let change = (0u8..4, proptest::option::weighted(0.7, 0u16..900));
    let changes = proptest::collection::vec(change, 1..4);
    let commands = proptest::collection::vec(changes, 1..4);
    let client = 0..CLIENTS;
    prop_oneof![
        12 => (commands, proptest::bool::weighted(0.95))
            .prop_map(|(commands, publish)| Move::Write(commands, publish)),
        1 => (0i64..8).prop_map(Move::Compact),
        8 => Just(Move::Distribute),
        4 => (client.clone(), interest(), prop_oneof![Just(0), -12i64..6], any::<bool>())
            .prop_map(|(client, interest, start, previous)| {
                Move::Watch(client, interest, start, previous)
            }),
        1 => (client.clone(), 0i64..4).prop_map(|(client, id)| Move::Cancel(client, id)),
        12 => (client.clone(), 1usize..6).prop_map(|(client, times)| Move::Advance(client, times)),
        2 => client.clone().prop_map(Move::Progress),
        1 => (client.clone(), 0i64..4).prop_map(|(client, id)| Move::ProgressOf(client, id)),
        1 => client.prop_map(Move::Reopen),
    ]
}

fn play(moves: Vec<Move>, limits: Limits) {
    let mut world = World::new(limits);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| Client::new(&world.hub)).collect();
    for it in moves {
        match it {
            Move::Write(commands, publish) => world.write_all(&commands, publish),
            Move::Compact(back) => world.compact(back),
            Move::Distribute => world.distribute(),
            Move::Watch(client, interest, start, previous) => {
                // Start near the current revision, either before or after it.
                let start = match start {
                    0 => 0,
                    by => (world.writer.head().revision + by).max(1),
                };
                clients[client].watch(&world, interest, start, previous);
            }
            Move::Cancel(client, id) => clients[client].cancel(id),
            Move::Advance(client, times) => {
                for _ in 0..times {
                    clients[client].advance(&world);
                }
            }
            Move::Progress(client) => {
                clients[client].stream.progress(None);
            }
            Move::ProgressOf(client, id) => {
                clients[client].stream.progress(Some(id));
            }
            Move::Reopen(client) => {
                clients[client].settle(&world);
                clients[client].check(&world);
                clients[client] = Client::new(&world.hub);
            }
        }
    }
    for client in &mut clients {
        client.settle(&world);
        client.check(&world);
    }
    let slow = |counts: Counts| (counts.slow_watchers, counts.pending_events);
    assert_eq!(slow(world.hub.counts()), (0, 0));
    drop(clients);
    let counts = world.hub.counts();
    assert_eq!((counts.watchers, counts.streams), (0, 0));
}

proptest! {
    // Run only a few cases, because each one opens a store on disk.
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn watchers_get_every_event_once_and_in_order_with_tiny_limits(
        moves in proptest::collection::vec(a_move(), 20..160)
    ) {
        play(moves, TINY);
    }

    #[test]
    fn watchers_get_every_event_once_and_in_order_with_default_limits(
        moves in proptest::collection::vec(a_move(), 20..160)
    ) {
        play(moves, Limits::default());
    }
}
