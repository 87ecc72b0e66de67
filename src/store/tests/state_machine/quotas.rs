//! The usage of prefix quotas, beside a model that remembers every version.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_base::types::{KeyRange, Position, RangeQuery};
use quorate_store::mvcc::hash::hash_kv::Abandoned;
use quorate_store::mvcc::{Counted, Quota, Quotas, feature_level};
use quorate_store::state_machine::command::{DeleteRange, Operation, Put, Txn};
use quorate_store::state_machine::{
    BatchBuilder, Command, Entry, EntryBody, Refusal, Reply, StateMachine, StateOptions,
    prefix_quota,
};
use quorate_store::storage::EngineOptions;
use quorate_store::storage::varint::Input;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const OVERHEAD: u64 = 40;
const PREFIXES: [&str; 4] = ["a/", "a/1", "b/", "c"];
const KEYS: [&str; 8] = ["a", "a/1", "a/12", "a/2", "a0", "b/", "b/1", "c/1"];

fn open(dir: &Path, step_bytes: usize) -> StateMachine {
    let options = StateOptions {
        engine: EngineOptions::small(),
        step_bytes,
        ..StateOptions::default()
    };
    StateMachine::open(dir, &options).unwrap()
}

fn encode(commands: &[Command]) -> Bytes {
    let mut batch = BatchBuilder::new();
    commands.iter().for_each(|command| batch.push(command));
    batch.finish()
}

fn apply(machine: &mut StateMachine, batch: Bytes) -> Vec<Reply> {
    let index = machine.applied().map_or(0, |it| it.index) + 1;
    let entry = Entry {
        position: Position { term: 1, index },
        body: EntryBody::Commands(batch),
    };
    machine.apply(&[entry]).unwrap().remove(0)
}

fn run(machine: &mut StateMachine, command: Command) -> Result<(), Refusal> {
    apply(machine, encode(&[command]))
        .remove(0)
        .result
        .map(drop)
}

fn started(dir: &Path) -> StateMachine {
    let (mut machine, level) = (open(dir, 1 << 20), feature_level::QUOTAS);
    run(&mut machine, Command::RaiseLevel { level }).unwrap();
    machine
}

fn put(key: &'static str, bytes: usize, lease: i64) -> Put {
    Put {
        key: key.into(),
        value: vec![7; bytes].into(),
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

fn delete(prefix: &'static str) -> DeleteRange {
    DeleteRange {
        range: KeyRange::prefix(prefix.into()),
        prev_kv: false,
    }
}

fn set(machine: &StateMachine, prefix: &str, limit: u64) -> Command {
    let (store, wanted) = (machine.store(), Quota::new(prefix.as_bytes(), limit));
    let counted = Counted::of(&store.view().unwrap(), &wanted, &Abandoned::default());
    Command::SetQuota(Box::new(counted.unwrap().unwrap()))
}

fn quotas(machine: &StateMachine) -> Quotas {
    machine.store().with_quotas(Quotas::clone)
}

#[derive(Clone, Debug)]
enum Step {
    Plain(Command),
    /// Compacts all but this many revisions.
    Compact(i64),
    /// Counts a quota. A later `Propose` puts it into the log.
    Count(&'static str, u64),
    Propose,
}

fn step() -> impl Strategy<Value = Step> {
    let (key, prefix) = (
        proptest::sample::select(&KEYS[..]),
        proptest::sample::select(&PREFIXES[..]),
    );
    let bytes = prop_oneof![8 => 0..300_usize, 1 => 4000..6000_usize];
    let a_put = (key.clone(), bytes, 0..3_i64, 0..8).prop_map(|(key, bytes, lease, kind)| Put {
        ignore_value: kind == 0,
        ..put(key, if kind == 0 { 0 } else { bytes }, lease)
    });
    let operation = prop_oneof![
        3 => a_put.clone().prop_map(Operation::Put),
        1 => key.clone().prop_map(|it| Operation::DeleteRange(delete(it))),
    ];
    // A put that keeps its value must be the first change of its key, as the API demands.
    let txn = vec(operation, 1..5).prop_map(|mut success| {
        for operation in success.iter_mut().skip(1) {
            if let Operation::Put(put) = operation {
                put.ignore_value = false;
            }
        }
        Command::Txn(Txn {
            compare: Vec::new(),
            success,
            failure: Vec::new(),
            join: None,
        })
    });
    let plain = prop_oneof![
        12 => a_put.prop_map(Command::Put),
        5 => txn,
        2 => key.prop_map(|it| Command::DeleteRange(delete(it))),
        3 => (1..3_i64).prop_map(|id| Command::LeaseGrant { id, ttl: 60 }),
        1 => (1..3_i64).prop_map(|id| Command::LeaseRevoke { id, fence: None }),
        1 => prefix.clone().prop_map(|it| Command::RemoveQuota { prefix: it.into() }),
    ];
    prop_oneof![
        16 => plain.prop_map(Step::Plain),
        1 => (0..12_i64).prop_map(Step::Compact),
        2 => (prefix, 200..30_000_u64).prop_map(|(prefix, limit)| Step::Count(prefix, limit)),
        3 => Just(Step::Propose),
    ]
}

#[derive(Default)]
struct Model {
    /// The size and the lease of each live version.
    live: BTreeMap<Bytes, (u64, i64)>,
    /// The key, the size and the end of every old version and deletion that isn't compacted.
    old: Vec<(Bytes, u64, i64)>,
    limits: BTreeMap<Bytes, u64>,
    /// All bytes ever charged. This bounds the compacted bytes that a quota's usage can still include.
    charged: u64,
}

impl Model {
    fn write(&mut self, key: &Bytes, now: Option<(u64, i64)>, revision: i64) {
        let before = self.live.remove(key).map(|it| it.0);
        let deletion = now.is_none().then_some(key.len() as u64 + OVERHEAD);
        self.old.extend(
            before
                .into_iter()
                .chain(deletion)
                .map(|it| (key.clone(), it, revision)),
        );
        self.charged += now.map(|it| it.0).or(deletion).unwrap_or(0);
        self.live.extend(now.map(|it| (key.clone(), it)));
    }

    fn size_of(&self, put: &Put) -> u64 {
        let kept = self.live.get(&put.key).filter(|_| put.ignore_value);
        kept.map_or((put.key.len() + put.value.len()) as u64 + OVERHEAD, |it| {
            it.0
        })
    }

    fn delete(&mut self, revision: i64, is_deleted: impl Fn(&Bytes, i64) -> bool) {
        let live = self.live.iter().filter(|(key, it)| is_deleted(key, it.1));
        for key in BTreeSet::from_iter(live.map(|it| it.0.clone())) {
            self.write(&key, None, revision);
        }
    }

    fn operate(&mut self, operation: &Operation, revision: i64) {
        match operation {
            Operation::Put(put) => {
                self.write(&put.key, Some((self.size_of(put), put.lease)), revision);
            }
            Operation::DeleteRange(it) => self.delete(revision, |key, _| it.range.contains(key)),
            Operation::Range(_) | Operation::Txn(_) => {}
        }
    }

    /// The live and the old bytes under a prefix.
    fn usage(&self, prefix: &[u8]) -> (u64, u64) {
        let live = self.live.iter().filter(|it| it.0.starts_with(prefix));
        let old = self.old.iter().filter(|it| it.0.starts_with(prefix));
        (live.map(|it| it.1.0).sum(), old.map(|it| it.1).sum())
    }

    /// Whether the puts exceed a quota, if each also has `slack` bytes that a compaction has left behind.
    fn exceeds(&self, operations: &[Operation], slack: u64) -> bool {
        self.limits.iter().any(|(prefix, limit)| {
            let sizes = operations.iter().map(|it| match it {
                Operation::Put(put) if put.key.starts_with(prefix) => self.size_of(put),
                _ => 0,
            });
            let ((live, old), added) = (self.usage(prefix), sizes.sum::<u64>());
            added > 0 && live + old + slack + added > *limit
        })
    }

    fn follow(&mut self, command: &Command, reply: &Reply) {
        let operations = match command {
            Command::Put(put) => vec![Operation::Put(put.clone())],
            Command::DeleteRange(delete) => vec![Operation::DeleteRange(delete.clone())],
            Command::Txn(txn) => txn.success.clone(),
            _ => Vec::new(),
        };
        match reply.result {
            Err(Refusal::OverQuota { .. }) => {
                return assert!(self.exceeds(&operations, self.charged / 64), "{command:?}");
            }
            Err(_) => return,
            Ok(_) => assert!(!self.exceeds(&operations, 0), "{command:?}"),
        }
        operations
            .iter()
            .for_each(|it| self.operate(it, reply.revision));
        match command {
            Command::Compact { revision } => self.old.retain(|it| it.2 > *revision),
            Command::LeaseRevoke { id, .. } => self.delete(reply.revision, |_, lease| lease == *id),
            Command::SetQuota(it) => {
                self.limits.insert(it.quota.prefix.clone(), it.quota.limit);
            }
            Command::RemoveQuota { prefix } => self.limits.retain(|it, _| it != prefix),
            _ => {}
        }
    }

    fn check(&self, quotas: &Quotas, is_compacted: bool) {
        let limits = BTreeMap::from_iter(quotas.iter().map(|it| (it.prefix.clone(), it.limit)));
        assert_eq!(limits, self.limits);
        for quota in quotas.iter() {
            let (live, old) = self.usage(&quota.prefix);
            let slack = u64::from(is_compacted && old > 0) * self.charged / 64;
            assert_eq!(quota.live_bytes(), live, "{quota:?}");
            assert!(
                (old..=old + slack).contains(&quota.old_bytes()),
                "{old} {quota:?}"
            );
            let others = quotas
                .iter()
                .filter(|it| it.prefix.starts_with(&quota.prefix));
            assert_eq!(others.count(), 1, "{quotas:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: RngSeed::Fixed(128), ..ProptestConfig::default() })]

    /// The first member gets whole entries, writes them in steps and restarts. The second gets one command per entry.
    ///
    /// That changes the log indexes that leases record, and so the state hash. The first member's hash is therefore
    /// compared with that of a third, which gets whole entries and never restarts.
    #[test]
    fn usage_matches_a_model_on_members_that_batch_and_restart_differently(
        entries in vec((vec(step(), 1..8), 0..10), 10..40),
    ) {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [mut first, mut second, mut third] = dirs.each_ref().map(|it| started(it.path()));
        let (mut model, mut counted) = (Model::default(), Vec::new());
        for (steps, fate) in entries {
            let (mut commands, mut replies) = (Vec::new(), Vec::new());
            for step in steps {
                let command = match step {
                    Step::Plain(command) => command,
                    Step::Compact(kept) => Command::Compact { revision: second.store().revision() - kept },
                    Step::Count(prefix, limit) => {
                        counted.push(set(&second, prefix, limit));
                        continue;
                    }
                    Step::Propose if counted.is_empty() => continue,
                    Step::Propose => counted.remove(0),
                };
                let early = prefix_quota::refused(&second.store().view().unwrap(), &command).unwrap();
                let reply = apply(&mut second, encode(std::slice::from_ref(&command))).remove(0);
                prop_assert!(early.is_none() || reply.result.is_err());
                model.follow(&command, &reply);
                model.check(&quotas(&second), second.store().compact_revision() > 0);
                commands.push(command);
                replies.push(reply);
            }
            prop_assert_eq!(apply(&mut first, encode(&commands)), replies);
            apply(&mut third, encode(&commands));
            if fate < 2 {
                first.store().flush().unwrap();
                first.store().remove_compacted().unwrap();
                drop(first);
                first = open(dirs[0].path(), if fate == 0 { 1 } else { 1 << 20 });
            }
            prop_assert_eq!(quotas(&first), quotas(&second));
        }
        prop_assert_eq!(first.store().state_hash().unwrap().1, third.store().state_hash().unwrap().1);
    }
}

#[test]
fn key_that_is_overwritten_forever_fills_its_quota_until_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = started(dir.path());
    let command = set(&machine, "a/", 3 << 20);
    run(&mut machine, command).unwrap();
    let write = |machine: &mut StateMachine, key| run(machine, Command::Put(put(key, 10_000, 0)));
    let accepted = (0..400)
        .take_while(|_| write(&mut machine, "a/1").is_ok())
        .count();
    assert_eq!(accepted, (3 << 20) / 10_043);
    write(&mut machine, "b/1").unwrap();
    let before = quotas(&machine);
    machine.store().flush().unwrap();
    drop(machine);
    let mut machine = open(dir.path(), 1 << 20);
    assert_eq!(quotas(&machine), before);
    run(&mut machine, Command::Compact { revision: 102 }).unwrap();
    let accepted = (0..400)
        .take_while(|_| write(&mut machine, "a/1").is_ok())
        .count();
    assert!((98..=100).contains(&accepted), "{accepted}");
    run(&mut machine, Command::DeleteRange(delete("a/"))).unwrap();
    let revision = machine.store().revision();
    run(&mut machine, Command::Compact { revision }).unwrap();
    assert_eq!(quotas(&machine).get(b"a/").unwrap().used_bytes(), 0);
}

/// Keys with empty values, whose deletion costs as much again as they do.
const SMALL_KEYS: [&str; 4] = ["a/1", "a/2", "a/3", "a/4"];
const SMALL_BYTES: u64 = 4 * (3 + OVERHEAD);

fn undo(put: Put) -> Command {
    let read = RangeQuery {
        limit: Txn::UNDO_MARK,
        ..RangeQuery::latest(KeyRange::single(put.key.clone()))
    };
    Command::Txn(Txn {
        compare: Vec::new(),
        success: vec![Operation::Put(put)],
        failure: vec![Operation::Range(read)],
        join: None,
    })
}

/// Deletes the small keys, and returns how many of them an undo restores.
fn delete_and_undo(machine: &mut StateMachine) -> usize {
    run(machine, Command::DeleteRange(delete("a/"))).unwrap();
    let restored = SMALL_KEYS.iter().take_while(|key| {
        let command = undo(put(key, 0, 0));
        let early = prefix_quota::refused(&machine.store().view().unwrap(), &command).unwrap();
        assert_eq!(run(machine, command).err(), early);
        early.is_none()
    });
    restored.count()
}

/// A member whose small keys leave `room` in their quota.
fn filled(dir: &Path, level: u32, room: u64) -> StateMachine {
    let mut machine = started(dir);
    run(&mut machine, Command::RaiseLevel { level }).unwrap();
    let command = set(&machine, "a/", SMALL_BYTES + room);
    run(&mut machine, command).unwrap();
    for key in SMALL_KEYS {
        run(&mut machine, Command::Put(put(key, 0, 0))).unwrap();
    }
    machine
}

fn sizes(machine: &StateMachine) -> [u64; 3] {
    let quota = quotas(machine).get(b"a/").unwrap().clone();
    [
        quota.live_bytes(),
        quota.old_bytes(),
        quota.reserved_bytes(),
    ]
}

#[test]
fn full_prefix_can_be_undone_once_for_each_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = filled(dir.path(), feature_level::UNDO_RESERVE, 0);
    for _ in 0..2 {
        assert_eq!(delete_and_undo(&mut machine), 4);
        assert_eq!(sizes(&machine), [SMALL_BYTES, 0, 2 * SMALL_BYTES]);
        let before = quotas(&machine);
        machine.store().flush().unwrap();
        drop(machine);
        machine = open(dir.path(), 1 << 20);
        assert_eq!(quotas(&machine), before);
        let revision = machine.store().revision() - 4;
        run(&mut machine, Command::Compact { revision }).unwrap();
        assert_eq!(sizes(&machine), [SMALL_BYTES, 0, 0]);
    }
    assert_eq!([(); 2].map(|()| delete_and_undo(&mut machine)), [4, 0]);
}

#[test]
fn reserve_gives_no_room_to_other_writes_or_to_live_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = filled(dir.path(), feature_level::UNDO_RESERVE, 50);
    run(&mut machine, undo(put("a/5", 8, 0))).unwrap_err();
    assert_eq!(delete_and_undo(&mut machine), 4);
    run(&mut machine, Command::Put(put("a/5", 8, 0))).unwrap_err();
    run(&mut machine, Command::Put(put("a/5", 7, 0))).unwrap();
}

#[test]
fn marked_overwrites_end_at_three_times_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = filled(dir.path(), feature_level::UNDO_RESERVE, SMALL_BYTES);
    let accepted = (0..100).take_while(|_| run(&mut machine, undo(put("a/1", 0, 0))).is_ok());
    assert_eq!(accepted.count(), 20);
    assert_eq!(sizes(&machine).iter().sum::<u64>(), 6 * SMALL_BYTES);
}

#[test]
fn mark_of_an_undo_has_no_effect_below_its_level() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = filled(dir.path(), feature_level::PREVIOUS, SMALL_BYTES * 3 / 2);
    assert_eq!(delete_and_undo(&mut machine), 2);
    assert_eq!(sizes(&machine), [SMALL_BYTES / 2, 2 * SMALL_BYTES, 0]);
}

#[test]
fn quota_with_a_reserve_keeps_its_format() {
    let sample = include_bytes!("../../../../tests/data/level-16/quota.row");
    let dir = tempfile::tempdir().unwrap();
    let mut machine = filled(dir.path(), feature_level::UNDO_RESERVE, 0);
    delete_and_undo(&mut machine);
    let quota = quotas(&machine).get(b"a/").unwrap().clone();
    assert_eq!(quota.row(), sample);
    assert_eq!(Quota::read(&mut Input::new(sample)).unwrap(), quota);
}

#[test]
fn commands_for_quotas_keep_their_format() {
    let sample = include_bytes!("../../../../tests/data/level-15/quotas.batch");
    let dir = tempfile::tempdir().unwrap();
    let mut machine = started(dir.path());
    for bytes in [1, 2] {
        run(&mut machine, Command::Put(put("a/1", bytes, 0))).unwrap();
    }
    let remove = Command::RemoveQuota {
        prefix: "b/".into(),
    };
    assert_eq!(encode(&[set(&machine, "a/", 100), remove]), sample[..]);
    apply(&mut machine, Bytes::from_static(sample));
    let quota = quotas(&machine).get(b"a/").unwrap().clone();
    assert_eq!(
        (quota.limit, quota.live_bytes(), quota.old_bytes()),
        (100, 45, 44)
    );
}
