//! Runs random logs through the real state machine and a naive model. All replies, counts, and ranges at every revision
//! must agree, across flushes, physical compactions, restarts and crashes. Two stores that flush, compact and restart
//! at different times must end in the same state.
//!
//! A store that retains compacted history must serve it to history queries. In every other respect, it must behave like
//! a store without retention.

use crate::model::naive::Model;
use crate::model::world::{Upkeep, command, query, upkeep};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use quorate_base::env::disk_real::RealDisk;
use quorate_base::memory::Budget;
use quorate_base::types::{KeyRange, Position, RangeEnd, RangeQuery, RangeResult, Revision};
use quorate_etcd_files::Export;
use quorate_store::mvcc::hash::deep_hash::deep_hash;
use quorate_store::mvcc::hash::digest::MARK_EVERY;
use quorate_store::mvcc::hash::hash_kv::{Abandoned, hash_kv};
use quorate_store::mvcc::hash::state_hash::logical_rows;
use quorate_store::mvcc::read::changes::Visitor;
use quorate_store::mvcc::{Event, HeldView, KeyCensus, ReadView, Refusal, Shortage};
use quorate_store::state_machine::command::Put;
use quorate_store::state_machine::{
    BatchBuilder, Command, Entry, EntryBody, Reply, StateMachine, StateOptions,
};
use quorate_store::storage::EngineOptions;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

/// A store in a directory, and the log that was applied to it.
struct TestStore {
    generation: usize,
    machine: Option<StateMachine>,
    log: Vec<Entry>,
    seed: u64,
    /// Dropped last: RocksDB waits a second if its directory is gone when it closes.
    root: TempDir,
}

impl TestStore {
    fn new(seed: u64) -> Self {
        let mut member = Self {
            root: tempfile::tempdir().unwrap(),
            generation: 0,
            machine: None,
            log: Vec::new(),
            seed,
        };
        member.open();
        member
    }

    fn dir(&self) -> PathBuf {
        self.root.path().join(self.generation.to_string())
    }

    fn machine(&mut self) -> &mut StateMachine {
        self.machine.as_mut().unwrap()
    }

    fn open(&mut self) {
        self.machine = None;
        let options = StateOptions {
            engine: EngineOptions::small(),
            // Make the metadata cache small enough to cause evictions.
            metadata_cache_bytes: 160,
            // One member copies every old value ahead of its batch, and the other only some.
            copy_bytes: (self.seed - 1) * 1000,
            // Depending on the seed, a member stages its batch after every deleted key, after every third one, or
            // never.
            step_bytes: match self.seed {
                1 => 0,
                2 => 1000,
                _ => usize::MAX,
            },
            // Some members leave nearly every read of a transaction for afterward.
            quick_read_bytes: if self.seed == 1 { 400 } else { 0 },
            hash_seed: self.seed,
            ..StateOptions::default()
        };
        self.machine = Some(StateMachine::open(&self.dir(), &options).unwrap());
        // One member builds its count index right away, while more entries are applied. The other always counts by
        // scanning.
        let store = self.machine().store();
        let counts = self.seed.is_multiple_of(2) && !store.is_counted();
        let census = counts.then(|| KeyCensus::take(&store, || true).unwrap().unwrap());
        // Replay the entries that the state has lost.
        let applied = self.machine().applied();
        let missing = |entry: &&Entry| applied.is_none_or(|at| entry.position.index > at.index);
        let missing: Vec<_> = self.log.iter().filter(missing).cloned().collect();
        self.machine().apply(&missing).unwrap();
        if let Some(census) = census {
            self.machine().adopt(census).unwrap();
        }
    }

    /// Simulates a killed process by copying its files, which drops everything that was only in memory.
    fn crash(&mut self) {
        let from = self.dir();
        self.generation += 1;
        copy(&from, &self.dir());
        self.open();
        std::fs::remove_dir_all(from).unwrap();
    }

    fn keep_up(&mut self, upkeep: Upkeep) {
        let store = self.machine().store();
        match upkeep {
            Upkeep::Nothing => {}
            Upkeep::Flush => store.flush().unwrap(),
            Upkeep::RemoveCompacted => {
                store.remove_compacted().unwrap();
                store.reclaim(u64::MAX).unwrap();
            }
            Upkeep::Defragment => assert!(store.defragment().unwrap()),
            Upkeep::Crash => {
                drop(store);
                self.crash();
            }
            Upkeep::Reopen => {
                drop(store);
                self.open();
            }
        }
    }

    fn apply(&mut self, entries: &[Entry]) -> Vec<Vec<Reply>> {
        self.log.extend_from_slice(entries);
        self.machine().apply(entries).unwrap()
    }

    fn dump(&mut self) -> Vec<Vec<u8>> {
        let store = self.machine().store();
        let mut rows = Vec::new();
        logical_rows(&store.view().unwrap(), |row| rows.push(row.to_vec())).unwrap();
        rows
    }
}

/// The names and sizes of a directory's files.
fn listing(dir: &Path) -> std::io::Result<BTreeMap<OsString, u64>> {
    let files = std::fs::read_dir(dir)?;
    files
        .map(|file| file.and_then(|file| Ok((file.file_name(), file.metadata()?.len()))))
        .collect()
}

/// Copies a directory consistently, retrying if RocksDB's threads change it during the copy.
fn copy(from: &Path, to: &Path) {
    let attempt = || -> std::io::Result<bool> {
        std::fs::remove_dir_all(to).ok();
        std::fs::create_dir(to)?;
        let before = listing(from)?;
        for name in before.keys() {
            std::fs::copy(from.join(name), to.join(name))?;
        }
        Ok(listing(from)? == before)
    };
    while !attempt().unwrap_or(false) {}
}

fn entry(index: u64, commands: &[Command]) -> Entry {
    let mut batch = BatchBuilder::new();
    commands.iter().for_each(|command| batch.push(command));
    let body = if commands.is_empty() {
        EntryBody::Blank
    } else {
        EntryBody::Commands(batch.finish())
    };
    Entry {
        position: Position { term: 1, index },
        body,
    }
}

/// A group of entries that are applied together, and the maintenance and queries that follow them.
#[derive(Clone, Debug)]
struct Step {
    entries: Vec<Vec<Command>>,
    /// An automatic compaction: how many revisions stay readable, and how many older ones are retained for undo.
    compaction: Option<(Revision, Revision)>,
    /// Simulates a full disk: drops the retained events that are more than this many revisions below the compacted one.
    cut: Option<Revision>,
    upkeep: [Upkeep; 2],
    queries: Vec<RangeQuery>,
}

fn step() -> impl Strategy<Value = Step> {
    let entries = vec(vec(command(), 0..4), 0..4);
    let compaction = proptest::option::weighted(0.4, (0i64..6, 0i64..12));
    let queries = vec(query(), 1..4);
    let cut = proptest::option::of(0i64..8);
    (entries, compaction, cut, [upkeep(), upkeep()], queries).prop_map(
        |(entries, compaction, cut, upkeep, queries)| Step {
            cut,
            entries,
            compaction,
            upkeep,
            queries,
        },
    )
}

impl Step {
    /// Returns the commands of entry `at`. The last entry is the compaction, which counts back from revision `latest`.
    fn commands(&self, at: usize, latest: Revision) -> Vec<Command> {
        if let Some(commands) = self.entries.get(at) {
            return commands.clone();
        }
        let Some((readable, kept)) = self.compaction else {
            return Vec::new();
        };
        let revision = latest - readable;
        let keep = Command::SetUndoRetention {
            since: revision - kept,
            retention_ms: kept.unsigned_abs(),
        };
        vec![keep, Command::Compact { revision }]
    }
}

fn all() -> KeyRange {
    KeyRange {
        start: Bytes::from_static(b"\0"),
        end: RangeEnd::Unbounded,
    }
}

/// Runs a query, and returns the result that a client would see.
fn answer(view: &ReadView<'_>, query: &RangeQuery) -> Result<RangeResult, Refusal> {
    let answer = view.range(query);
    answer.map_err(|error| error.into_refusal().unwrap())
}

fn check_ranges(member: &mut TestStore, model: &Model, queries: &[RangeQuery]) {
    let store = member.machine().store();
    let view = store.view().unwrap();
    assert_eq!(view.revision(), model.revision());
    assert_eq!(view.compacted(), model.compacted);
    let live = view.range(&RangeQuery::latest(all())).unwrap();
    assert_eq!(view.head().digest.keys, u64::try_from(live.count).unwrap());
    let mut everything = RangeQuery::latest(all());
    for query in queries {
        assert_eq!(answer(&view, query), model.range(query), "{query:?}");
        let counting = RangeQuery {
            count_only: true,
            ..query.clone()
        };
        assert_eq!(
            answer(&view, &counting),
            model.range(&counting),
            "{counting:?}"
        );
    }
    let leases = view.leases().unwrap();
    assert!(leases.iter().eq(model.leases.values()), "{leases:?}");
    for lease in leases {
        let keys = view.keys_of_lease(lease.id).unwrap();
        assert_eq!(keys, model.keys_of_lease(lease.id), "lease {}", lease.id);
    }
    for revision in model.compacted.max(1)..=model.revision() {
        everything.revision = revision;
        assert_eq!(
            answer(&view, &everything),
            model.range(&everything),
            "at {revision}"
        );
    }
    check_past(&view, model);
}

/// Collects the revisions visited by a backward scan of the history.
#[derive(Default)]
struct Met(BTreeSet<Revision>);

impl Visitor for Met {
    fn visit(&mut self, (revision, _): (Revision, u32), _: &Event<&[u8]>) {
        self.0.insert(revision);
    }

    fn is_enough(&mut self, _: bool) -> bool {
        false
    }
}

/// Checks that history queries return everything since the oldest retained revision.
fn check_past(view: &ReadView<'_>, model: &Model) {
    let (oldest, latest) = (model.oldest(), model.revision());
    assert_eq!(view.head().oldest(), oldest);
    for revision in oldest.max(1)..=latest {
        let pairs = view.pairs_at(&all(), revision, usize::MAX, usize::MAX);
        let expected = (model.pairs_at(revision), false);
        assert_eq!(pairs.unwrap(), expected, "kept at {revision}");
    }
    if oldest > 1 {
        let gone = view.pairs_at(&all(), oldest - 1, 1, 1).unwrap_err();
        assert_eq!(gone.into_refusal().unwrap(), Refusal::Compacted);
    }
    let mut met = Met::default();
    let next = view.changes_before(&all(), (Revision::MAX, 0), &mut met);
    assert_eq!(next.unwrap(), None);
    assert!(met.0.into_iter().eq(oldest.max(2)..=latest));
}

/// Checks that members with the same state have recorded the same periodic digests, however their entries were batched.
fn check_marks(members: &mut [TestStore; 2]) {
    let [ours, theirs] = members
        .each_mut()
        .map(|member| member.machine().store().marks());
    let mut shared = 0;
    for mark in &ours {
        let same_place = theirs.iter().find(|other| other.at == mark.at);
        shared += usize::from(same_place.is_some());
        assert!(same_place.is_none_or(|other| other == mark), "{mark:?}");
    }
    assert!(
        shared > 0 || ours.is_empty(),
        "both members must have the newest checkpoint"
    );
}

fn run(steps: &[Step], seeds: [u64; 2]) {
    let mut model = Model::default();
    let mut members = seeds.map(TestStore::new);
    let mut index = 0;
    for step in steps {
        let mut entries = Vec::new();
        let mut expected = Vec::new();
        // Choose where to cut the retained history now, but apply the cut after this step's other entries. A real
        // leader has the same delay.
        let drop_history = step.cut.map(|kept| {
            let store = members[0].machine().store();
            let cut = store
                .view()
                .unwrap()
                .cut_at(model.compacted - kept)
                .unwrap();
            let shortage = Shortage {
                at_ms: index,
                of_disk: true,
            };
            Command::DropHistory { cut, shortage }
        });
        for at in 0..=step.entries.len() {
            let mut commands = step.commands(at, model.revision());
            commands.extend(drop_history.clone().filter(|_| at == step.entries.len()));
            // Advance the index by half of `MARK_EVERY`, so that all members record a digest at every second entry.
            index += MARK_EVERY / 2;
            model.at = Position { term: 1, index };
            entries.push(entry(index, &commands));
            expected.push(
                commands
                    .iter()
                    .map(|it| model.apply(it))
                    .collect::<Vec<_>>(),
            );
        }
        // One member applies all entries in one call, and the other applies them one at a time.
        assert_eq!(members[0].apply(&entries), expected);
        for (entry, expected) in entries.iter().zip(&expected) {
            assert_eq!(&members[1].apply(std::slice::from_ref(entry))[0], expected);
        }
        for (member, upkeep) in members.iter_mut().zip(step.upkeep) {
            check_ranges(member, &model, &step.queries);
            member.keep_up(upkeep);
            check_ranges(member, &model, &step.queries);
        }
        check_marks(&mut members);
    }
    let [a, b] = &mut members;
    let hash = |member: &mut TestStore| member.machine().store().state_hash().unwrap();
    assert_eq!(a.dump(), b.dump());
    assert_eq!(hash(a), hash(b));
    // The hash must also survive a crash and the removal of compacted data.
    let before = hash(a);
    a.crash();
    assert_eq!(hash(a), before);
    a.keep_up(Upkeep::Defragment);
    assert_eq!(hash(a), before);
    check_ranges(a, &model, &[]);
}

/// Returns the hashes and rows that a consistency check between members would compare.
fn told(member: &mut TestStore, has_crashed: bool) -> Vec<String> {
    let store = member.machine().store();
    let view = store.view().unwrap();
    // After a crash, a member can't reproduce the hashes of compacted revisions whose data it had already removed.
    let first = if has_crashed { view.compacted() + 1 } else { 0 };
    let mut told = Vec::new();
    for revision in first.max(0)..=view.revision() {
        let kv = hash_kv(&view, revision, &Abandoned::default());
        told.push(format!("{:?}", kv.map_err(|it| it.into_refusal().unwrap())));
        let deep = deep_hash(&view, revision, &Abandoned::default());
        told.push(format!(
            "{:?}",
            deep.map_err(|it| it.into_refusal().unwrap())
        ));
    }
    // Skip the head, because it records the retention.
    let rows = member.dump().into_iter().filter(|row| row[0] != b'm');
    told.extend(rows.map(|row| format!("{row:?}")));
    told
}

/// Exports the state as an etcd snapshot.
fn exported(member: &mut TestStore) -> Vec<u8> {
    let store = member.machine().store();
    let held = HeldView::of(store).unwrap();
    let sort = member.root.path().join("sort");
    let export = Export::begin(
        held,
        Arc::new(RealDisk),
        &sort,
        Budget::default(),
        &Abandoned::default(),
    );
    let mut export = export.unwrap().unwrap();
    let mut bytes = Vec::new();
    while let Some(piece) = export.next_piece().unwrap() {
        bytes.extend_from_slice(&piece.bytes);
    }
    bytes
}

/// Applies the same log to two members, except that one never retains history, and compares them.
fn run_beside_one_without_a_past(steps: &[Step]) {
    let mut members = [TestStore::new(1), TestStore::new(1)];
    let (mut index, mut has_crashed) = (0, false);
    for step in steps {
        for at in 0..=step.entries.len() {
            index += 1;
            let latest = members[0].machine().store().revision();
            let commands = step.commands(at, latest);
            let keeps = |command: &Command| matches!(command, Command::SetUndoRetention { .. });
            let mut replies = members[0].apply(&[entry(index, &commands)]).concat();
            let mut kept = commands.iter().map(keeps);
            replies.retain(|_| !kept.next().unwrap());
            let others: Vec<_> = commands.iter().filter(|it| !keeps(it)).cloned().collect();
            let expected = members[1].apply(&[entry(index, &others)]).concat();
            assert_eq!(replies, expected);
        }
        let upkeep = step.upkeep[0];
        has_crashed |= matches!(upkeep, Upkeep::Crash | Upkeep::Reopen);
        let [with, without] = members.each_mut().map(|member| {
            member.keep_up(upkeep);
            told(member, has_crashed)
        });
        assert_eq!(with, without);
        let [with, without] = members.each_mut().map(|member| member.machine().store());
        assert!(with.bytes_in_use() >= without.bytes_in_use());
        if with.oldest_revision() == with.compact_revision() {
            assert_eq!(with.bytes_in_use(), without.bytes_in_use());
        }
    }
    let [with, without] = members.each_mut().map(exported);
    assert_eq!(with, without);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, max_shrink_iters: 400, ..ProptestConfig::default() })]

    #[test]
    fn state_machine_matches_the_naive_model(steps in vec(step(), 1..14), first in 1u64..3, second in 2u64..5) {
        run(&steps, [first, second]);
    }

    #[test]
    fn retained_history_does_not_affect_replies_or_hashes_or_exports(steps in vec(step(), 1..7)) {
        run_beside_one_without_a_past(&steps);
    }
}

#[test]
fn cut_keeps_the_events_that_readable_revisions_need() {
    let put = |key: &'static str| {
        Command::Put(Put {
            key: key.into(),
            value: Bytes::new(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    };
    let keep = Command::SetUndoRetention {
        since: 0,
        retention_ms: 1,
    };
    let mut member = TestStore::new(1);
    // These are revisions 2 to 8. `c` is overwritten after the compaction, so its value is copied.
    let before = ["c", "a", "b", "x", "a", "y", "b"].map(put);
    let after = [keep, Command::Compact { revision: 7 }, put("c")];
    member.apply(&[entry(1, &before), entry(2, &after)]);
    let store = member.machine().store();
    let cuts = [3, 4, 7].map(|floor| store.view().unwrap().cut_at(floor).unwrap());
    assert_eq!(
        cuts.map(|it| (it.since, it.events_floor)),
        [(3, 3), (6, 4), (7, 4)]
    );
}
