//! Tests of the store's guarantees to its callers: consistent views, accurate reports of durability, checkpoints, and
//! rejection of unknown formats.

use bytes::Bytes;
use quorate_base::types::{KeyRange, Position, RangeEnd, RangeQuery};
use quorate_store::state_machine::codec::{
    NESTING_MAX, Stamp, decode_replies, decode_stamped, encode_replies,
};
use quorate_store::state_machine::command::{DeleteRange, Host, Join, Operation, Put, Txn};
use quorate_store::state_machine::outcome::OperationResult;
use quorate_store::state_machine::{
    Awaited, BatchBuilder, Command, Entry, EntryBody, LEVELED_FORMAT_VERSION, Outcome, Refusal,
    Reply, ReplyLimit, StateMachine, StateOptions, Store,
};
use quorate_store::storage::EngineOptions;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

fn open(dir: &Path) -> StateMachine {
    let options = StateOptions {
        engine: EngineOptions::small(),
        ..StateOptions::default()
    };
    StateMachine::open(dir, &options).unwrap()
}

/// Opens a store with the default memtable size, because RocksDB would throttle large writes with small memtables.
fn open_for_large_values(dir: &Path) -> StateMachine {
    StateMachine::open(dir, &StateOptions::default()).unwrap()
}

fn put(key: &str, value: &str) -> Command {
    Command::Put(Put {
        key: Bytes::from(key.to_owned()),
        value: Bytes::from(value.to_owned()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn everything() -> KeyRange {
    KeyRange {
        start: Bytes::from_static(b"\0"),
        end: RangeEnd::Unbounded,
    }
}

fn encode(commands: &[Command]) -> Bytes {
    let mut batch = BatchBuilder::new();
    commands.iter().for_each(|command| batch.push(command));
    batch.finish()
}

fn next(machine: &StateMachine, body: EntryBody) -> Entry {
    let index = machine.applied().map_or(0, |position| position.index) + 1;
    Entry {
        position: Position { term: 1, index },
        body,
    }
}

fn apply(machine: &mut StateMachine, commands: &[Command]) -> Vec<Reply> {
    let entry = next(machine, EntryBody::Commands(encode(commands)));
    machine.apply(&[entry]).unwrap().remove(0)
}

fn value_at(store: &Store, key: &str, revision: i64) -> Option<Bytes> {
    let key = KeyRange::single(Bytes::from(key.to_owned()));
    let query = RangeQuery {
        revision,
        ..RangeQuery::latest(key)
    };
    let found = store.view().unwrap().range(&query).unwrap();
    found.kvs.into_iter().next().map(|kv| kv.value)
}

/// Each transaction overwrites all keys and adds one. So in any consistent view, every key was modified at the view's
/// revision, and the revision determines the number of keys.
#[test]
fn a_view_never_mixes_two_batches() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    let store = machine.store();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| {
                    let mut views = 0u64;
                    let mut newest = 0;
                    while !done.load(Ordering::Acquire) || views == 0 {
                        let view = store.view().unwrap();
                        assert!(view.revision() >= newest, "the revision went backward");
                        newest = view.revision();
                        let all = view.range(&RangeQuery::latest(everything())).unwrap();
                        let limited = RangeQuery {
                            limit: 1,
                            ..RangeQuery::latest(everything())
                        };
                        let limited = view.range(&limited).unwrap();
                        assert_eq!(limited.count, all.count);
                        assert!(all.kvs.iter().all(|kv| kv.mod_revision == view.revision()));
                        assert_eq!(all.count, view.revision() - 1);
                        views += 1;
                    }
                    views
                })
            })
            .collect();
        for n in 0..200 {
            let puts = (0..=n).map(|key| match put(&format!("{key:05}"), "v") {
                Command::Put(put) => Operation::Put(put),
                other => panic!("{other:?} is not a put"),
            });
            let txn = Txn {
                compare: Vec::new(),
                success: puts.collect(),
                failure: Vec::new(),
                join: None,
            };
            apply(&mut machine, &[Command::Txn(txn)]);
            if n % 50 == 20 {
                store.flush().unwrap();
            }
        }
        done.store(true, Ordering::Release);
        for reader in readers {
            assert!(reader.join().unwrap() > 0);
        }
    });
}

#[test]
fn compacted_data_is_kept_while_an_open_view_can_read_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    let store = machine.store();
    for n in 0..50 {
        apply(&mut machine, &[put("k", &n.to_string())]);
    }
    store.flush().unwrap();
    let view = store.view().unwrap();
    let compact = Command::Compact {
        revision: store.revision(),
    };
    apply(&mut machine, &[compact, put("k", "last")]);
    assert_eq!(
        format!("{:?}", store.remove_compacted().unwrap()),
        "Waiting"
    );
    for revision in 2..=51 {
        let key = KeyRange::single(Bytes::from_static(b"k"));
        let query = RangeQuery {
            revision,
            ..RangeQuery::latest(key)
        };
        let found = view.range(&query).unwrap();
        assert_eq!(found.kvs[0].value, (revision - 2).to_string());
    }
    drop(view);
    assert_eq!(
        format!("{:?}", store.remove_compacted().unwrap()),
        "Removed"
    );
    assert_eq!(format!("{:?}", store.remove_compacted().unwrap()), "Idle");
    assert_eq!(value_at(&store, "k", 51), Some(Bytes::from_static(b"49")));
}

#[test]
fn applied_entries_are_durable_only_after_a_flush() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    let store = machine.store();
    assert_eq!(store.durable_applied().unwrap(), None);
    apply(&mut machine, &[put("a", "1")]);
    apply(&mut machine, &[put("a", "2")]);
    assert_eq!(store.applied(), Some(Position { term: 1, index: 2 }));
    assert_eq!(store.durable_applied().unwrap(), None);
    store.flush().unwrap();
    assert_eq!(
        store.durable_applied().unwrap(),
        Some(Position { term: 1, index: 2 })
    );
    apply(&mut machine, &[put("a", "3")]);
    assert_eq!(
        store.durable_applied().unwrap(),
        Some(Position { term: 1, index: 2 })
    );
}

#[test]
fn checkpoint_opens_as_a_store_at_its_recorded_log_position() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(&dir.path().join("state"));
    let membership = next(
        &machine,
        EntryBody::Membership {
            bytes: Bytes::from_static(b"three"),
            removed: Vec::new(),
        },
    );
    machine.apply(&[membership]).unwrap();
    apply(&mut machine, &[put("a", "1"), put("b", "2")]);
    let store = machine.store();
    let copy = dir.path().join("checkpoint");
    let hash = store.state_hash().unwrap();
    store.checkpoint(&copy).unwrap();
    // Later writes don't affect the checkpoint.
    apply(&mut machine, &[put("a", "3")]);
    assert_ne!(store.state_hash().unwrap().1, hash.1);

    let label = Store::read_checkpoint(&copy).unwrap();
    assert_eq!(label.applied, Some(Position { term: 1, index: 2 }));
    let three = (Position { term: 1, index: 1 }, Bytes::from_static(b"three"));
    assert_eq!(label.membership, Some(three.clone()));
    let opened = open(&copy);
    assert_eq!(opened.membership(), Some(three));
    assert_eq!(opened.store().state_hash().unwrap(), hash);
    assert_eq!(opened.store().durable_applied().unwrap(), label.applied);
}

#[test]
fn entry_in_a_newer_format_is_reported_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    apply(&mut machine, &[put("a", "1")]);
    let before = machine.store().state_hash().unwrap();
    let mut newer = encode(&[put("a", "2")]).to_vec();
    newer[0] = LEVELED_FORMAT_VERSION + 1;
    let sound = next(&machine, EntryBody::Commands(encode(&[put("b", "1")])));
    let position = Position {
        term: 1,
        index: sound.position.index + 1,
    };
    let newer = Entry {
        position,
        body: EntryBody::Commands(Bytes::from(newer)),
    };
    let error = machine.apply(&[sound, newer]).unwrap_err();
    assert!(error.is_newer_format(), "{error}");
    assert!(error.to_string().contains("newer"), "{error}");
    assert_eq!(machine.store().state_hash().unwrap(), before);

    let garbage = next(
        &machine,
        EntryBody::Commands(Bytes::from_static(b"\x01garbage")),
    );
    let error = machine.apply(&[garbage]).unwrap_err();
    assert!(!error.is_newer_format(), "{error}");
    assert_eq!(machine.store().state_hash().unwrap(), before);
}

#[test]
fn out_of_order_entries_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    apply(&mut machine, &[put("a", "1")]);
    apply(&mut machine, &[put("a", "2")]);
    for position in [
        Position { term: 1, index: 2 },
        Position { term: 0, index: 3 },
    ] {
        assert!(
            machine
                .apply(&[Entry {
                    position,
                    body: EntryBody::Blank
                }])
                .is_err()
        );
    }
    assert_eq!(machine.applied(), Some(Position { term: 1, index: 2 }));
}

#[test]
fn opening_a_directory_in_a_newer_format_does_not_modify_it() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    std::fs::write(dir.path().join("FORMAT"), "999\n").unwrap();
    let listing = || {
        let files = std::fs::read_dir(dir.path())
            .unwrap()
            .map(|file| file.unwrap());
        let mut files: Vec<_> = files
            .map(|file| {
                (
                    file.file_name(),
                    file.metadata().unwrap().modified().unwrap(),
                )
            })
            .collect();
        files.sort();
        files
    };
    let before = listing();
    let error = StateMachine::open(dir.path(), &StateOptions::default())
        .err()
        .unwrap();
    assert!(error.is_newer_format(), "{error}");
    assert_eq!(listing(), before);
    assert!(
        Store::read_checkpoint(dir.path())
            .unwrap_err()
            .is_newer_format()
    );
}

/// A transaction that writes and then reads has the same effect on the state whether or not a client awaits its reply.
/// This includes rejected transactions.
#[test]
fn skipping_reads_that_no_client_waits_for_does_not_affect_the_state() {
    let operation = |command| match command {
        Command::Put(put) => Operation::Put(put),
        other => panic!("{other:?} is not a put"),
    };
    let txn = |revision| {
        let query = RangeQuery {
            revision,
            ..RangeQuery::latest(everything())
        };
        let inner = Txn {
            compare: Vec::new(),
            success: vec![operation(put("b", "2")), Operation::Range(query.clone())],
            failure: Vec::new(),
            join: None,
        };
        Command::Txn(Txn {
            compare: Vec::new(),
            success: vec![
                operation(put("a", "1")),
                Operation::Txn(inner),
                Operation::Range(query),
            ],
            failure: Vec::new(),
            join: None,
        })
    };
    // Read at the latest revision, an explicit readable one, a compacted one and a future one.
    let commands = [
        put("a", "0"),
        put("a", "0"),
        Command::Compact { revision: 3 },
        txn(0),
        txn(3),
        txn(2),
        txn(99),
    ];
    let run = |awaited: Awaited| {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = open(dir.path());
        let mut replies = Vec::new();
        for command in &commands {
            let body = EntryBody::Commands(encode(std::slice::from_ref(command)));
            let entry = next(&machine, body);
            replies.extend(machine.apply_for(&[entry], |_, _| awaited, |_| {}).unwrap());
        }
        (machine.store().state_hash().unwrap(), replies.concat())
    };
    let (leader, follower) = (run(Awaited::Here), run(Awaited::No));
    assert_eq!(leader.0, follower.0);
    let refusals = |replies: &[Reply]| -> Vec<_> {
        let refusals = replies.iter().map(|reply| reply.result.as_ref().err());
        refusals.map(Option::<&_>::copied).collect()
    };
    assert_eq!(refusals(&leader.1), refusals(&follower.1));
    let refused = refusals(&leader.1).into_iter().map(|it| it.is_some());
    assert_eq!(
        refused.collect::<Vec<_>>(),
        [false, false, false, false, false, true, true]
    );
    let found = |replies: &[Reply]| match &replies[3].result {
        Ok(Outcome::Txn(outcome)) => match &outcome.responses[2].result {
            OperationResult::Range(result) => result.kvs.len(),
            other => panic!("{other:?} is not a range"),
        },
        other => panic!("{other:?} is not a transaction"),
    };
    assert_eq!((found(&leader.1), found(&follower.1)), (2, 0));
}

/// Decodes, checks, applies, replies to and drops the deepest transaction on a third of a thread's usual stack. An
/// optimized build needs even less.
#[test]
fn deepest_allowed_transaction_fits_on_a_small_stack() {
    let thread = std::thread::Builder::new().stack_size(640 << 10);
    let test = thread.spawn(deepest_transaction).unwrap();
    test.join().unwrap();
}

fn deepest_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    let Command::Put(innermost) = put("deep", "1") else {
        panic!("expected a put")
    };
    let mut txn = Txn {
        compare: Vec::new(),
        success: vec![Operation::Put(innermost)],
        failure: Vec::new(),
        join: None,
    };
    for _ in 0..NESTING_MAX {
        let success = vec![Operation::Txn(txn)];
        txn = Txn {
            compare: Vec::new(),
            success,
            failure: Vec::new(),
            join: None,
        };
    }
    let replies = apply(&mut machine, &[Command::Txn(txn)]);
    assert!(matches!(replies[0].result, Ok(Outcome::Txn(_))));
    // The reply must survive encoding, because the leader sends it to the follower that forwarded the request.
    assert_eq!(decode_replies(encode_replies(&replies)), Ok(replies));
    assert_eq!(
        value_at(&machine.store(), "deep", 0),
        Some(Bytes::from_static(b"1"))
    );
}

/// Paginates a long list at an old revision and checks the counts, with more keys than one count index segment holds.
#[test]
fn page_counts_at_a_fixed_revision_ignore_later_writes() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    for n in 0..40 {
        let puts: Vec<_> = (0..50)
            .map(|m| put(&format!("{:05}", n * 50 + m), "v"))
            .collect();
        apply(&mut machine, &puts);
    }
    let store = machine.store();
    let fixed = store.revision();
    let mut start = Bytes::from_static(b"\0");
    let mut seen = 0i64;
    loop {
        let range = KeyRange {
            start: start.clone(),
            end: RangeEnd::Unbounded,
        };
        let query = RangeQuery {
            revision: fixed,
            limit: 300,
            ..RangeQuery::latest(range)
        };
        let page = store.view().unwrap().range(&query).unwrap();
        assert_eq!(page.count, 2000 - seen);
        // Count the same keys from a different start key, so that the count can't come from the cache of earlier pages.
        let other = KeyRange {
            start: Bytes::from([start.as_ref(), b"\0"].concat()),
            end: RangeEnd::Unbounded,
        };
        let query = RangeQuery {
            revision: fixed,
            count_only: true,
            ..RangeQuery::latest(other)
        };
        let counted = store.view().unwrap().range(&query).unwrap();
        assert_eq!(counted.count, 2000 - seen);
        seen += i64::try_from(page.kvs.len()).unwrap();
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            break;
        };
        start = Bytes::from([last.key.as_ref(), b"\0"].concat());
        // Between pages, delete some keys, overwrite one and add one.
        let range = |from: &str, to: &str| KeyRange {
            start: Bytes::from(from.to_owned()),
            end: RangeEnd::Before(Bytes::from(to.to_owned())),
        };
        let doomed = range(&format!("{:05}", seen + 10), &format!("{:05}", seen + 60));
        let delete = DeleteRange {
            range: doomed,
            prev_kv: false,
        };
        let new = put(&format!("{seen:05}x"), "new");
        let old = put(&format!("{:05}", seen + 100), "newer");
        apply(&mut machine, &[Command::DeleteRange(delete), new, old]);
    }
    assert_eq!(seen, 2000);
}

/// A member that is catching up applies many entries at once. If they shared a batch with a compaction, the values that
/// they supersede would stay in memory.
#[test]
fn compaction_ends_its_batch() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open_for_large_values(dir.path());
    let first = next(&machine, EntryBody::Blank).position;
    let commands = [
        put("a", "1"),
        Command::Compact { revision: 2 },
        put("a", "2"),
        put("a", "3"),
    ];
    let entries = commands
        .into_iter()
        .zip(first.index..)
        .map(|(command, index)| Entry {
            position: Position { index, ..first },
            body: EntryBody::Commands(encode(&[command])),
        });
    let mut batches = Vec::new();
    let applied = machine.apply_for(
        &entries.collect::<Vec<_>>(),
        |_, _| Awaited::No,
        |committed| match committed {
            quorate_store::mvcc::Committed::Events(events) => batches.push(events.len()),
            staged @ quorate_store::mvcc::Committed::Staged { .. } => panic!("{staged:?}"),
        },
    );
    assert_eq!(applied.unwrap().len(), 4);
    assert_eq!(batches, [1, 2]);
}

/// The limit is in bytes, so a few very long keys can stand in for many short ones.
#[test]
fn range_delete_limit_depends_on_the_feature_level() {
    let dir = tempfile::tempdir().unwrap();
    // Use the default memtables. With small ones, each key would be flushed to its own file.
    let mut machine = StateMachine::open(dir.path(), &StateOptions::default()).unwrap();
    let padding = "-".repeat(1_000_000);
    let fill = |machine: &mut StateMachine, keys: i64| {
        for number in 0..keys {
            apply(machine, &[put(&format!("{number}{padding}"), "value")]);
        }
        machine.store().revision()
    };
    let delete_all = |machine: &mut StateMachine| {
        let range = everything();
        let delete = DeleteRange {
            range,
            prev_kv: false,
        };
        apply(machine, &[Command::DeleteRange(delete)]).remove(0)
    };
    let refused = |revision| Reply {
        revision,
        result: Err(Refusal::TooLarge),
    };
    let before = fill(&mut machine, 50);
    assert_eq!(delete_all(&mut machine), refused(before));
    let raised = apply(&mut machine, &[Command::RaiseLevel { level: 1 }]);
    assert_eq!(raised[0].result, Ok(Outcome::LevelRaised));
    assert_eq!(machine.store().level(), 1);
    let deleted = Reply {
        revision: before + 1,
        result: Ok(Outcome::DeleteRange {
            deleted: 50,
            prev_kvs: Vec::new(),
        }),
    };
    assert_eq!(delete_all(&mut machine), deleted);
    assert_eq!(machine.store().keys(), 0);
    // A delete that exceeds the new memory limit is still rejected.
    let before = fill(&mut machine, 80);
    assert_eq!(delete_all(&mut machine), refused(before));
    assert_eq!(machine.store().keys(), 80);
    // Members of released versions support only level 6 and reject this delete, so this build must reject it at that
    // level too.
    apply(&mut machine, &[Command::RaiseLevel { level: 6 }]);
    assert_eq!(delete_all(&mut machine), refused(before));
    apply(&mut machine, &[Command::RaiseLevel { level: 7 }]);
    assert_eq!(delete_all(&mut machine).revision, before + 1);
    assert_eq!(machine.store().keys(), 0);
    let before = fill(&mut machine, 310);
    assert_eq!(delete_all(&mut machine), refused(before));
}

#[test]
fn lease_ends_in_one_revision_from_level_14() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open_for_large_values(dir.path());
    let Command::Put(leased) = put("", &"v".repeat(1 << 20)) else {
        unreachable!()
    };
    apply(&mut machine, &[Command::LeaseGrant { id: 7, ttl: 60 }]);
    let mut revoke_at = |level| {
        apply(&mut machine, &[Command::RaiseLevel { level }]);
        for number in 0..130 {
            let put = Put {
                key: number.to_string().into(),
                lease: 7,
                ..leased.clone()
            };
            apply(&mut machine, &[Command::Put(put)]);
        }
        let revoke = Command::LeaseRevoke { id: 7, fence: None };
        let reply = apply(&mut machine, &[revoke]).remove(0);
        (reply.result.unwrap(), machine.store().keys())
    };
    assert_eq!(revoke_at(13), (Outcome::LeaseRevoked { whole: false }, 2));
    assert_eq!(revoke_at(14), (Outcome::LeaseRevoked { whole: true }, 0));
}

#[test]
fn replies_for_other_members_are_whole_or_omitted_and_leave_the_same_state() {
    let replace = |key: &str| match put(key, "new") {
        Command::Put(put) => Put {
            prev_kv: true,
            ..put
        },
        _ => unreachable!(),
    };
    let delete = |range| DeleteRange {
        range,
        prev_kv: true,
    };
    let txn = |success| {
        Command::Txn(Txn {
            compare: Vec::new(),
            success,
            failure: Vec::new(),
            join: None,
        })
    };
    let read = |range| Operation::Range(RangeQuery::latest(range));
    let single = |key: &'static str| KeyRange::single(key.into());
    let between =
        |start: &'static str, end: &'static str| KeyRange::from_wire(start.into(), end.into());
    // Each of `l1` to `l6` exceeds the limit for a command. Of `s1` to `s6`, two together exceed that limit, and four
    // exceed the limit for an entry.
    let commands = [
        (Command::Put(replace("l1")), true),
        (Command::Put(replace("s1")), false),
        (Command::DeleteRange(delete(single("l2"))), true),
        (Command::DeleteRange(delete(between("l3", "l5"))), true),
        (Command::DeleteRange(delete(between("s2", "s3"))), false),
        (
            txn(vec![read(everything()), Operation::Put(replace("l5"))]),
            true,
        ),
        (txn(vec![read(single("s3")), read(single("s4"))]), true),
        (txn(vec![read(single("s3"))]), false),
        (Command::Put(replace("s4")), true),
        (put("l6", "without prev_kv"), false),
    ];
    let run = |level, awaited| {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = open(dir.path());
        apply(&mut machine, &[Command::RaiseLevel { level }]);
        for number in 1..=6 {
            let large = put(&format!("l{number}"), &"l".repeat(5000));
            apply(
                &mut machine,
                &[large, put(&format!("s{number}"), &"s".repeat(1000))],
            );
        }
        let batch = encode(&commands.clone().map(|(command, _)| command));
        let entry = next(&machine, EntryBody::Commands(batch));
        let replies = machine.apply_for(&[entry], |_, _| awaited, |_| {});
        (
            machine.store().state_hash().unwrap(),
            replies.unwrap().concat(),
        )
    };
    let limit = ReplyLimit {
        command_bytes: 1500,
        entry_bytes: 4000,
        allows_long_scans: true,
    };
    for level in [9, 14] {
        let (origin, leader) = (
            run(level, Awaited::Here),
            run(level, Awaited::Elsewhere(limit)),
        );
        assert_eq!(origin.0, leader.0);
        for (at, (whole, limited)) in origin.1.iter().zip(&leader.1).enumerate() {
            assert_eq!(limited.is_omitted(), commands[at].1, "command {at}");
            assert_eq!(limited.revision, whole.revision);
            assert!(limited.is_omitted() || limited == whole, "command {at}");
        }
    }
}

#[test]
fn command_that_ends_a_token_keeps_its_format() {
    let sample = include_bytes!("../../../../tests/data/level-15/end-token.batch");
    let id = *b"0123456789abcdef";
    assert_eq!(encode(&[Command::EndToken { id }]), sample[..]);
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    let entry = next(&machine, EntryBody::Commands(Bytes::from_static(sample)));
    let replies = machine.apply(&[entry]).unwrap().remove(0);
    assert_eq!(replies[0].result, Ok(Outcome::AuthChanged));
}

#[test]
fn changes_of_a_waiter_keep_their_format() {
    use quorate_store::state_machine::command::{WaiterChange, WaiterStep};
    let sample = include_bytes!("../../../../tests/data/level-16/waiter.batch");
    let (member, run, written) = (161, 7, 2);
    let steps = [
        WaiterStep::Wait(Host { member, run }),
        WaiterStep::Win,
        WaiterStep::Abandon,
    ];
    let commands = steps.map(|step| {
        let key = "l/1".into();
        Command::Waiter(WaiterChange { key, written, step })
    });
    assert_eq!(encode(&commands), sample[..]);
}

fn join(key: &'static str, has_put: bool) -> Command {
    let Command::Put(put) = put(key, "") else {
        unreachable!()
    };
    let (member, run) = (161, 7);
    Command::Txn(Txn {
        compare: Vec::new(),
        success: Vec::from_iter(has_put.then_some(Operation::Put(put))),
        failure: Vec::new(),
        join: Some(Box::new(Join {
            key: key.into(),
            queue: KeyRange::from_wire("l/".into(), "l0".into()),
            host: Host { member, run },
        })),
    })
}

#[test]
fn join_keeps_its_format_and_records_only_a_key_that_it_puts_behind_another() {
    let sample = include_bytes!("../../../../tests/data/level-16/join.batch");
    let joins = [join("l/2", true), join("l/1", true)];
    assert_eq!(encode(&joins), sample[..]);
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    let entry = next(&machine, EntryBody::Commands(Bytes::from_static(sample)));
    machine.apply(&[entry]).unwrap();
    // Each row has a command, and then the revision in the record of `l/1`. The older `l/2` never has a record.
    for (command, written) in [
        (put("other", ""), 3),
        (join("l/1", false), 3),
        (join("l/2", true), 3),
        (join("l/1", true), 6),
    ] {
        apply(&mut machine, &[command]);
        let rows = machine.store().view().unwrap().waiters().unwrap();
        let rows = Vec::from_iter(rows.into_iter().map(|it| (it.0, it.1.written)));
        assert_eq!(rows, [(Bytes::from("l/1"), written)]);
    }
}

#[test]
fn reason_for_a_removal_keeps_its_format_and_is_final() {
    let sample = include_bytes!("../../../../tests/data/level-16/lapsed.batch");
    let mark = |(node, has_lapsed)| Command::MarkLapsed { node, has_lapsed };
    assert_eq!(
        encode(&[(7, true), (8, true), (8, false)].map(mark)),
        sample[..]
    );
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(&dir.path().join("state"));
    let removal = EntryBody::Membership {
        bytes: Bytes::from_static(b"three"),
        removed: vec![7, 8],
    };
    let late = EntryBody::Commands(encode(&[(7, false), (8, true)].map(mark)));
    for body in [
        EntryBody::Commands(Bytes::from_static(sample)),
        removal,
        late,
    ] {
        let entry = next(&machine, body);
        machine.apply(&[entry]).unwrap();
    }
    machine
        .store()
        .checkpoint(&dir.path().join("copy"))
        .unwrap();
    let members = open(&dir.path().join("copy")).store().members();
    assert_eq!([7, 8].map(|it| members.has_lapsed(it)), [true, false]);
}

/// `a` is stamped for term 3, `b` has no stamp, and `c` is stamped for term 2.
const STAMPED: &[u8] = include_bytes!("../../../../tests/data/level-11/stamped.batch");

#[test]
fn stamped_commands_take_effect_only_in_their_term() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(dir.path());
    for (term, expected) in [
        (2, [false, true, true]),
        (3, [true, true, false]),
        (4, [false, true, false]),
    ] {
        let mut entry = next(&machine, EntryBody::Commands(STAMPED.into()));
        entry.position.term = term;
        let replies = machine.apply(&[entry]).unwrap().remove(0);
        assert_eq!(
            Vec::from_iter(replies.iter().map(|it| it.result.is_ok())),
            expected
        );
    }
    assert_eq!(machine.store().revision(), 6);
}

#[test]
fn stamp_never_covers_commands_that_are_missing_or_already_stamped() {
    let mut builder = BatchBuilder::new();
    builder.push(&put("a", "1"));
    builder.stamp(Stamp {
        process: 7,
        sequence: 1,
        term: 3,
    });
    assert!(STAMPED.starts_with(&builder.finish()));
    for (at, byte) in (0..STAMPED.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
        let mut changed = STAMPED.to_vec();
        changed[at] = byte;
        let (commands, stamps) = decode_stamped(&changed.into()).unwrap_or_default();
        let bounds = stamps.iter().flat_map(|(_, part)| [part.start, part.end]);
        assert!(bounds.chain([commands.len()]).is_sorted());
    }
}
