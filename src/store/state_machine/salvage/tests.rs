//! These tests damage a state, salvage it, and apply the rest of a random log. They compare the result with an
//! undamaged state that applied the same log.

use super::Salvaged;
use crate::auth::{Access, Caller, Change, Password, Permission};
use crate::mvcc::feature_level;
use crate::state_machine::command::{
    Command, Compare, CompareTarget, DeleteRange, Operation, Put, Relation, Txn,
};
use crate::state_machine::{BatchBuilder, Entry, EntryBody, StateMachine, StateOptions};
use crate::storage::{BackgroundWork, StateFile};
use bytes::Bytes;
use quorate_base::env::Disk;
use quorate_base::env::disk::read_file;
use quorate_base::env::disk_memory::MemoryDisk;
use quorate_base::env::disk_real::RealDisk;
use quorate_base::types::{KeyRange, KeyValue, Position, RangeQuery};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use xxhash_rust::xxh3::xxh3_64;

const KEYS: usize = 300;

struct World {
    truth: StateMachine,
    /// The entries applied since the checkpoint. `label` is the checkpoint's log position.
    log: Vec<Entry>,
    label: Option<Position>,
    random: u64,
    dir: tempfile::TempDir,
}

fn key(number: usize) -> Bytes {
    format!("key-{number:03}").into()
}

fn pairs(machine: &StateMachine) -> BTreeMap<Bytes, KeyValue> {
    let all = machine
        .store()
        .newest()
        .range(&RangeQuery::latest(KeyRange::prefix(Bytes::new())));
    all.unwrap()
        .kvs
        .into_iter()
        .map(|it| (it.key.clone(), it))
        .collect()
}

impl World {
    /// Creates a state with all `KEYS` keys, flushed to one table per column family.
    fn new(seed: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut options = StateOptions {
            step_bytes: 20_000,
            ..StateOptions::default()
        };
        options.engine.starts_paused = true;
        options.engine.background = BackgroundWork::Awaited;
        let truth = StateMachine::open(&dir.path().join("truth"), &options).unwrap();
        let mut world = Self {
            truth,
            log: Vec::new(),
            label: None,
            random: seed,
            dir,
        };
        world.run(&Command::RaiseLevel {
            level: feature_level::KNOWN,
        });
        for number in 0..KEYS {
            let put = Put {
                lease: 0,
                ignore_value: false,
                ..world.put(key(number))
            };
            world.run(&Command::Put(put));
        }
        world.truth.store().flush().unwrap();
        world
    }

    fn below(&mut self, end: usize) -> usize {
        self.random = xxh3_64(&self.random.to_le_bytes());
        usize::try_from(self.random % end as u64).unwrap()
    }

    fn run(&mut self, command: &Command) {
        let is_limited = !matches!(command, Command::ChangeAuth(_) | Command::Compact { .. })
            && self.below(3) == 0;
        let mut batch = BatchBuilder::new();
        batch.push_for(
            &Caller::named(if is_limited { "app" } else { "root" }, None),
            command,
        );
        let index = self.truth.applied().map_or(0, |it| it.index + 1);
        let entry = Entry {
            position: Position { term: 1, index },
            body: EntryBody::Commands(batch.finish()),
        };
        self.truth.apply(std::slice::from_ref(&entry)).unwrap();
        self.log.push(entry);
    }

    /// Picks a random key number. Half of the picks come from just ten keys, so that commands depend on each other.
    fn number(&mut self) -> usize {
        [self.below(KEYS), self.below(10) * 30][self.below(2)]
    }

    fn put(&mut self, key: Bytes) -> Put {
        let words = if self.below(30) == 0 { 400 } else { 20 };
        Put {
            key,
            value: format!("{:016x}", self.random).repeat(words).into(),
            lease: *[1, 2, 3].get(self.below(12)).unwrap_or(&0),
            prev_kv: false,
            ignore_value: self.below(12) == 0,
            ignore_lease: false,
        }
    }

    fn operation(&mut self, depth: usize) -> Operation {
        let number = self.number();
        let delete = |end| {
            Operation::DeleteRange(DeleteRange {
                range: KeyRange::from_wire(key(number), end),
                prev_kv: false,
            })
        };
        match self.below(12) {
            0 => delete(Bytes::new()),
            1 => delete(key(number + 3)),
            2..7 if depth < 2 => {
                let range = KeyRange::single(key(number));
                let now = self
                    .truth
                    .store()
                    .newest()
                    .range(&RangeQuery::latest(range.clone()));
                let target = match (now.unwrap().kvs.pop(), self.below(5)) {
                    (Some(it), 0) => CompareTarget::Version(it.version),
                    (Some(it), 1) => CompareTarget::Create(it.create_revision),
                    (Some(it), 2) => CompareTarget::Mod(it.mod_revision),
                    (Some(it), 3) => CompareTarget::Value(it.value),
                    _ => CompareTarget::Create(0),
                };
                Operation::Txn(Txn {
                    compare: vec![Compare {
                        range,
                        relation: Relation::Equal,
                        target,
                    }],
                    success: vec![self.operation(depth + 1)],
                    failure: vec![self.operation(depth + 1)],
                    join: None,
                })
            }
            _ => Operation::Put(self.put(key(number))),
        }
    }

    fn work(&mut self, commands: usize) {
        for _ in 0..commands {
            let id = [1, 2, 3][self.below(3)];
            let command = match (self.below(30), self.operation(0)) {
                (0, _) => Command::LeaseRevoke { id, fence: None },
                (1, _) => Command::ChangeAuth(Change::ChangePassword {
                    name: "app".into(),
                    hash: self.random.to_string().into(),
                }),
                (2..5, _) | (_, Operation::Range(_)) => Command::LeaseGrant { id, ttl: 60 },
                (_, Operation::Put(it)) => Command::Put(it),
                (_, Operation::DeleteRange(it)) => Command::DeleteRange(it),
                (_, Operation::Txn(it)) => Command::Txn(it),
            };
            self.run(&command);
        }
    }

    fn enable_auth(&mut self) {
        for name in ["root", "app"] {
            let permission = Permission {
                access: Access::from_number(2).unwrap(),
                range: KeyRange::from_wire(key(0), key(200)),
            };
            for change in [
                Change::AddUser {
                    name: name.into(),
                    password: Password::Hash("old".into()),
                },
                Change::AddRole { name: name.into() },
                Change::GrantPermission {
                    role: name.into(),
                    permission,
                },
                Change::GrantRole {
                    user: name.into(),
                    role: name.into(),
                },
            ] {
                self.run(&Command::ChangeAuth(change));
            }
        }
        // Flush first, so that an older table holds an outdated row in which authentication is disabled.
        self.truth.store().flush().unwrap();
        self.run(&Command::ChangeAuth(Change::Enable));
    }

    fn compact(&mut self) {
        self.run(&Command::Compact {
            revision: self.truth.store().revision(),
        });
    }

    /// Takes a checkpoint, and returns the path and contents of each of its table files.
    fn checkpoint(&mut self, is_staged: bool) -> Vec<(PathBuf, Vec<u8>)> {
        let (store, dir) = (self.truth.store(), self.dir.path().join("damaged"));
        let mut txn = self.truth.writer.begin();
        if is_staged {
            txn.delete_range(&KeyRange::from_wire(key(100), key(200)), false, None)
                .unwrap();
        }
        store.checkpoint(&dir).unwrap();
        txn.discard().unwrap();
        (self.label, self.log) = (self.truth.applied(), Vec::new());
        let paths = StateFile::list(&dir).unwrap().into_iter().map(|it| it.path);
        let tables = paths.filter(|it| it.extension().is_some_and(|it| it == "sst"));
        tables
            .map(|it| (it.clone(), read_file(&RealDisk, &it).unwrap().unwrap()))
            .collect()
    }

    /// Salvages the checkpoint and replays the log. Each file in `damaged` is temporarily replaced with the given
    /// bytes, or removed if the bytes are empty.
    fn salvage(&mut self, damaged: &BTreeMap<PathBuf, Vec<u8>>) -> Salvaged {
        for (path, bytes) in damaged {
            RealDisk
                .rename(path, &path.with_extension("aside"))
                .unwrap();
            if !bytes.is_empty() {
                RealDisk
                    .create(path)
                    .unwrap()
                    .write_all_at(bytes, 0)
                    .unwrap();
            }
        }
        let work = self.below(usize::MAX).to_string();
        let [dir, work] = ["damaged", &work].map(|it| self.dir.path().join(it));
        let mut salvaged = Salvaged::read(&RealDisk, &dir, self.label, &work)
            .unwrap()
            .unwrap();
        for path in damaged.keys() {
            RealDisk
                .rename(&path.with_extension("aside"), path)
                .unwrap();
        }
        salvaged.apply(&self.log).unwrap();
        salvaged
    }

    fn damage(&mut self, (path, bytes): &(PathBuf, Vec<u8>)) -> (PathBuf, Vec<u8>) {
        let (mut bytes, at) = (bytes.clone(), self.below(bytes.len()));
        match self.below(5) {
            0 => bytes.clear(),
            1 => bytes.truncate(at),
            2 => bytes.chunks_mut(4096).nth(at / 4096).unwrap().fill(0),
            _ => bytes[at] ^= 1 << self.below(8),
        }
        (path.clone(), bytes)
    }

    /// Checks `salvaged` against the undamaged state, and returns a label that describes what was lost.
    fn check(&self, salvaged: &Salvaged) -> &'static str {
        let (store, true_store) = (salvaged.machine.store(), self.truth.store());
        let Some(losses) = &salvaged.losses else {
            assert_eq!(
                store.state_hash().unwrap(),
                true_store.state_hash().unwrap()
            );
            return "whole";
        };
        let (auth, true_auth) = (store.auth(), true_store.auth());
        assert!(auth.is_enabled() || !true_auth.is_enabled());
        if losses.is_position_lost {
            return "no position";
        }
        assert!(losses.has_lost_auth() || auth == true_auth);
        assert!(
            auth.users()
                .all(|(name, it)| true_auth.user(name) == Some(it))
        );
        assert!(
            auth.roles()
                .all(|(name, it)| true_auth.role(name) == Some(it))
        );
        assert!(store.revision() >= true_store.revision());
        let (kept, truth, listed) = (
            pairs(&salvaged.machine),
            pairs(&self.truth),
            losses.keys.ranges(),
        );
        for (key, pair) in &kept {
            let mut expected = truth
                .get(key)
                .unwrap_or_else(|| panic!("{key:?} was deleted"))
                .clone();
            if losses.exact_until.is_some_and(|it| pair.mod_revision > it) {
                (expected.mod_revision, expected.create_revision) =
                    (pair.mod_revision, pair.create_revision);
            }
            if losses.recreated.contains(key) {
                (expected.version, expected.create_revision) = (pair.version, pair.create_revision);
            }
            assert_eq!(*pair, expected);
            assert!(pair.lease == 0 || store.newest().lease(pair.lease).unwrap().is_some());
        }
        for key in truth.keys().filter(|it| !kept.contains_key(*it)) {
            assert!(
                listed.iter().any(|it| it.contains(key)),
                "{key:?} is not listed"
            );
        }
        match listed.is_empty() {
            _ if losses.has_lost_auth() => "lost auth",
            true => "all keys",
            false => "lost keys",
        }
    }
}

/// Damages each table in turn and checks the salvaged state. About half of the runs also damage a second table. The
/// seed's low bits select whether the state has authentication, a compaction, merged tables and staged changes.
fn damage_each_table(seed: u64) -> Vec<&'static str> {
    let mut world = World::new(seed);
    world.work(60);
    if seed & 1 != 0 {
        world.enable_auth();
    }
    // Hold a view open during the flush, so that the new table keeps two versions of some keys.
    let store = world.truth.store();
    let view = store.view().unwrap();
    world.work(100);
    store.flush().unwrap();
    drop(view);
    if seed & 2 != 0 {
        world.compact();
    }
    if seed & 4 != 0 {
        store.merge().unwrap();
    }
    drop(store);
    world.work(60);
    let tables = world.checkpoint(seed & 8 != 0);
    world.work(100);
    let results = tables.iter().map(|table| {
        let second = tables.get(world.below(2 * tables.len()));
        let damaged =
            BTreeMap::from_iter(second.into_iter().chain([table]).map(|it| world.damage(it)));
        eprintln!("seed {seed}: {:?}", damaged.keys());
        let salvaged = world.salvage(&damaged);
        world.check(&salvaged)
    });
    results.collect()
}

#[test]
fn every_key_is_current_or_listed_as_lost() {
    assert!(damage_each_table(3).contains(&"lost keys"));
}

#[test]
#[ignore = "takes minutes"]
fn every_key_is_current_or_listed_as_lost_in_many_states() {
    let results = Vec::from_iter((0..48).flat_map(damage_each_table));
    assert_eq!(BTreeSet::from_iter(&results).len(), 5);
}

/// Mixes writes with views that stay open and with both kinds of compaction, so that the versions of a key end up in
/// neighboring tables and in several levels. Then damages a few tables.
fn rescue_random_history(seed: u64) -> Vec<&'static str> {
    let mut world = World::new(seed);
    let (store, mut views) = (world.truth.store(), Vec::new());
    store.use_tiny_tables();
    for _ in 0..6 {
        match world.below(4) {
            0 => drop(views.pop()),
            _ => views.push(store.view().unwrap()),
        }
        let first = world.below(KEYS - 40);
        for number in first..first + 40 {
            let put = world.put(key(number));
            world.run(&Command::Put(put));
        }
        world.work(20);
        if world.below(3) == 0 {
            world.compact();
        }
        store.flush().unwrap();
        match world.below(3) {
            0 => store.merge().unwrap(),
            1 => [false, true]
                .iter()
                .for_each(|it| assert!(store.pause_compactions(*it).unwrap())),
            _ => {}
        }
    }
    let tables = world.checkpoint(false);
    world.work(10);
    let results = (0..3).map(|count| {
        let damaged = BTreeMap::from_iter((0..2 * count).map(|_| {
            let table = &tables[world.below(tables.len())];
            world.damage(table)
        }));
        eprintln!("seed {seed}: {:?}", damaged.keys());
        let salvaged = world.salvage(&damaged);
        world.check(&salvaged)
    });
    results.collect()
}

#[test]
fn keys_outside_the_holes_equal_the_model_after_open_views_and_compactions() {
    let results = Vec::from_iter((0..4).flat_map(rescue_random_history));
    assert!(results.contains(&"lost keys"), "{results:?}");
}

#[test]
#[ignore = "takes a minute"]
fn keys_outside_the_holes_equal_the_model_in_many_histories() {
    (4..64).for_each(|seed| drop(rescue_random_history(seed)));
}

#[test]
fn bad_sector_costs_no_more_keys_than_a_zeroed_one() {
    let mut world = World::new(0);
    world.compact();
    let tables = world.checkpoint(false);
    let (path, mut bytes) = tables.iter().max_by_key(|it| it.1.len()).unwrap().clone();
    let (disk, dir) = (MemoryDisk::default(), path.parent().unwrap());
    disk.create_dir_all(dir).unwrap();
    for file in StateFile::list(dir).unwrap() {
        let bytes = read_file(&RealDisk, &file.path).unwrap().unwrap();
        disk.create(&file.path)
            .unwrap()
            .write_all_at(&bytes, 0)
            .unwrap();
    }
    disk.spoil_block(&path, 0).unwrap();
    let work = world.dir.path().join("work");
    let unreadable = Salvaged::read(&disk, dir, world.label, &work)
        .unwrap()
        .unwrap();
    bytes[..4096].fill(0);
    let zeroed = world.salvage(&[(path, bytes)].into());
    assert_eq!(world.check(&unreadable), "lost keys");
    assert_eq!(
        pairs(&unreadable.machine).len(),
        pairs(&zeroed.machine).len()
    );
}

/// Flips one bit in the largest table, which belongs to the `current` family. `percent` says how far into the file.
fn flipped(tables: &[(PathBuf, Vec<u8>)], percent: usize) -> BTreeMap<PathBuf, Vec<u8>> {
    let (path, mut bytes) = tables.iter().max_by_key(|it| it.1.len()).unwrap().clone();
    let at = (bytes.len() - 1) * percent / 100;
    bytes[at] ^= 1;
    [(path, bytes)].into()
}

#[test]
fn authentication_stays_on_if_only_a_log_that_cannot_be_applied_enables_it() {
    let mut world = World::new(0);
    let tables = world.checkpoint(false);
    world.enable_auth();
    let salvaged = world.salvage(&tables.into_iter().map(|it| (it.0, Vec::new())).collect());
    assert_eq!(world.check(&salvaged), "no position");
    assert!(salvaged.needs_root());
}

#[test]
fn log_that_cannot_be_applied_still_takes_rights_away() {
    let mut world = World::new(0);
    world.enable_auth();
    world.checkpoint(false);
    let mut salvaged = world.salvage(&BTreeMap::new());
    salvaged.losses.get_or_insert_default().is_position_lost = true;
    let role = world.truth.store().auth().role("app").unwrap().clone();
    let mut permission = role.permissions().iter().next().unwrap().clone();
    permission.access = Access::Read;
    world.run(&Command::ChangeAuth(Change::GrantPermission {
        role: "app".into(),
        permission,
    }));
    world.run(&Command::ChangeAuth(Change::DeleteUser {
        name: "app".into(),
    }));
    salvaged.apply(&world.log).unwrap();
    let auth = salvaged.machine.store().auth();
    assert!(auth.user("app").is_none() && auth.role("app").is_none());
    assert!(auth.user("root").is_some());
}

#[test]
fn events_replace_a_lost_block() {
    let mut world = World::new(0);
    world.work(50);
    let tables = world.checkpoint(false);
    let salvaged = world.salvage(&flipped(&tables, 50));
    assert_eq!(world.check(&salvaged), "whole");
}

#[test]
fn damage_costs_only_its_own_block_and_another_copy_fills_that() {
    let mut world = World::new(0);
    world.compact();
    let tables = world.checkpoint(false);
    let mut without_index = flipped(&tables, 100);
    without_index
        .values_mut()
        .for_each(|it| it.truncate(it.len() - 1500));
    let salvaged = world.salvage(&without_index);
    assert_eq!(world.check(&salvaged), "whole");
    let [mut one, other] = [0, 60].map(|it| world.salvage(&flipped(&tables, it)));
    for salvaged in [&one, &other] {
        assert_eq!(world.check(salvaged), "lost keys");
        // Only one block should be lost, and a block holds about 24 keys.
        assert!(pairs(&salvaged.machine).len() >= KEYS - 30);
    }
    one.fill_from(&other).unwrap();
    assert_eq!(world.check(&one), "all keys");
}
