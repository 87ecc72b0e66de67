//! A transaction's long reads run after it was applied, and still see the state at their place in it.

use crate::model::{parse, render};
use quorate_base::memory::Allowance;
use quorate_base::types::Position;
use quorate_store::mvcc::feature_level::FLOOR;
use quorate_store::state_machine::{
    Awaited, BatchBuilder, Command, Entry, EntryBody, Outcome, Reply, ReplyLimit, StateMachine,
    StateOptions, footprint,
};
use tempfile::TempDir;

const MANY: usize = 3000;

struct Member {
    machine: StateMachine,
    _dir: TempDir,
}

impl Member {
    /// Has `MANY` small keys under `k`, and the large value `large`.
    fn filled(options: &StateOptions) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let machine = StateMachine::open(dir.path(), options).unwrap();
        let mut member = Self { machine, _dir: dir };
        member.apply(&[Command::RaiseLevel { level: FLOOR }], Awaited::No);
        let puts = (0..MANY).map(|it| command(&format!("put k{it:04} old")));
        let large = command(&format!("put large {}", "v".repeat(200_000)));
        member.apply(&Vec::from_iter(puts.chain([large])), Awaited::No);
        member
    }

    fn apply(&mut self, commands: &[Command], awaited: Awaited) -> Vec<Reply> {
        let mut batch = BatchBuilder::new();
        commands.iter().for_each(|command| batch.push(command));
        let index = self.machine.applied().map_or(0, |it| it.index) + 1;
        let entry = Entry {
            position: Position { term: 1, index },
            body: EntryBody::Commands(batch.finish()),
        };
        let replies = self.machine.apply_for(&[entry], |_, _| awaited, |_| {});
        replies.unwrap().remove(0)
    }
}

fn command(text: &str) -> Command {
    parse::command(text).unwrap()
}

fn txn(operations: &str) -> Command {
    let words = [(Some("then".to_owned()), operations.to_owned())];
    Command::Txn(parse::txn(&words).unwrap())
}

fn is_unfinished(reply: &Reply) -> bool {
    matches!(reply.result, Ok(Outcome::UnfinishedTxn(_)))
}

#[test]
fn only_long_reads_are_left_for_later_or_omitted_by_the_leader() {
    let mut member = Member::filled(&StateOptions::default());
    let limit = ReplyLimit {
        command_bytes: 300_000,
        entry_bytes: 300_000,
        allows_long_scans: false,
    };
    for (operations, is_long) in [
        ("get k l limit=10", false),
        ("get k l count", false),
        ("get k0000 k0100 limit=1 order=descend", false),
        ("get k0000 rev=2", false),
        ("get large", false),
        ("get large; get large", true),
        ("get k l", true),
        ("get k l limit=1 order=descend", true),
        ("get k l min_mod=99999", true),
        ("get k l count rev=2", true),
        ("get k0 k1 min_mod=99999", false),
        (&"get k0 k1 min_mod=99999;".repeat(3), true),
        (&"get k l count;".repeat(100), true),
    ] {
        let commands = [txn(&format!("put other v; {operations}"))];
        let here = member.apply(&commands, Awaited::Here);
        assert_eq!(is_unfinished(&here[0]), is_long, "{operations}");
        let elsewhere = member.apply(&commands, Awaited::Elsewhere(limit));
        assert_eq!(elsewhere[0].is_omitted(), is_long, "{operations}");
    }
}

#[test]
fn long_read_sees_the_middle_of_its_transaction_after_everything_is_deleted_and_compacted() {
    let commands = [
        command("put k0001 earlier"),
        txn("get k l; put k0002 first; del k0003; txn{|get k l; put k0004 second|}; get k l rev=3"),
        command("put k0005 later"),
    ];
    // With `Awaited::Elsewhere`, the member puts off no reads, so this gives the expected replies.
    let at_once = Awaited::Elsewhere(ReplyLimit {
        command_bytes: usize::MAX,
        entry_bytes: usize::MAX,
        allows_long_scans: true,
    });
    let expected = Member::filled(&StateOptions::default()).apply(&commands, at_once);

    let mut member = Member::filled(&StateOptions::default());
    let mut reply = member.apply(&commands, Awaited::Here).remove(1);
    let revision = member.apply(&[command("del a z")], Awaited::No)[0].revision;
    member.apply(&[Command::Compact { revision }], Awaited::No);
    let store = member.machine.store();
    store.flush().unwrap();
    store.remove_compacted().unwrap();
    store.defragment().unwrap();

    let Ok(Outcome::UnfinishedTxn(txn)) = reply.result else {
        panic!("the lists were read while the entry was applied");
    };
    reply.result = Ok(Outcome::Txn(txn.finish(&mut Allowance::default()).unwrap()));
    assert!(reply == expected[1]);
    let text = render::reply(&reply);
    let counts = ["earlier", "first", "second", "later"].map(|it| text.matches(it).count());
    assert_eq!(counts, [2, 1, 0, 0]);
    drop(txn);
    assert_eq!(store.meters().held_views.value(), 0);
}

#[test]
fn lists_are_read_at_once_while_held_ones_fill_their_memory() {
    let options = StateOptions {
        step_bytes: 100_000,
        ..StateOptions::default()
    };
    let mut member = Member::filled(&options);
    let list = |number| txn(&format!("put k-{number} v; get k l limit=1 order=descend"));
    let replies = member.apply(&Vec::from_iter((0..100).map(list)), Awaited::Here);
    assert!(is_unfinished(&replies[0]) && !is_unfinished(&replies[99]));
    assert!(!is_unfinished(
        &member.apply(&[list(100)], Awaited::Here)[0]
    ));
    let memory = member.machine.store().held_memory();
    assert!(!memory.borrow().has_room());
    drop(replies);
    assert_eq!(memory.borrow().used, 0);
    assert!(is_unfinished(&member.apply(&[list(101)], Awaited::Here)[0]));
}

/// Applies the commands twice, and checks that the lists that were put off have the same results as those read at once.
/// Returns which commands had lists put off, and the memory that they used.
fn put_off(options: &StateOptions, commands: &[Command]) -> (Vec<bool>, u64) {
    let at_once = Awaited::Elsewhere(ReplyLimit {
        command_bytes: usize::MAX,
        entry_bytes: usize::MAX,
        allows_long_scans: true,
    });
    let expected = Member::filled(options).apply(commands, at_once);
    let mut member = Member::filled(options);
    let mut replies = member.apply(commands, Awaited::Here);
    let used = member.machine.store().held_memory().borrow().used;
    let unfinished = replies.iter().map(is_unfinished).collect();
    for outcome in replies.iter_mut().flat_map(|it| &mut it.result) {
        if let Outcome::UnfinishedTxn(txn) = outcome {
            *outcome = Outcome::Txn(txn.finish(&mut Allowance::default()).unwrap());
        }
    }
    assert!(replies == expected);
    (unfinished, used)
}

#[test]
fn large_puts_count_once_and_only_if_the_lists_include_them() {
    let options = StateOptions {
        step_bytes: 1 << 20,
        ..StateOptions::default()
    };
    let lists = "get k l limit=1 order=descend; get k0 l limit=1 order=descend;".repeat(2);
    let value = "v".repeat(1_000_000);
    let inside = |number| txn(&format!("put k{number} {value}; {lists}"));
    let (unfinished, used) = put_off(&options, &[1, 2, 3].map(inside));
    assert_eq!((unfinished, used / 1_000_000), (vec![true; 3], 3));

    let outside = txn(&format!("put x {value}; get k l limit=1 order=descend"));
    assert_eq!(put_off(&options, &vec![outside; 8]), (vec![true; 8], 0));
}

#[test]
fn lists_after_a_large_delete_are_left_for_later_too() {
    let options = StateOptions {
        step_bytes: 100_000,
        ..StateOptions::default()
    };
    let commands = [
        txn("del k0100 k0200; del k0050 k2000 prev; put k2001 new; get k l; get k l count rev=3"),
        // This list is long only because of the deleted keys.
        txn("put other v; get k0050 k2000"),
        command("del k l"),
    ];
    assert_eq!(put_off(&options, &commands).0, [true, true, false]);
    let in_one_step = [txn("del k l; get k l")];
    assert_eq!(put_off(&StateOptions::default(), &in_one_step).0, [true]);
}

#[test]
fn memory_and_disk_space_are_measured_for_the_other_branch_too() {
    let mut member = Member::filled(&StateOptions::default());
    let revision = member.machine.store().revision();
    member.apply(&[Command::Compact { revision }], Awaited::No);
    let store = member.machine.store();
    let measure = |command: &Command, bytes_max| {
        let view = store.view().unwrap();
        let copied = footprint::copied_bytes(&store, &view, command, u64::MAX).unwrap();
        (
            footprint::held_bytes(&view, command, bytes_max).unwrap(),
            copied,
        )
    };
    let (delete, racing) = (
        command("del k l prev"),
        txn("txn{version new = 0|put new v|del k l prev}"),
    );
    assert_eq!(measure(&delete, usize::MAX).1, 3 * MANY as u64);
    assert_eq!(measure(&racing, usize::MAX), measure(&delete, usize::MAX));
    // Only the branch that would run now has to fit.
    assert_eq!(
        (measure(&racing, 1000).0, measure(&delete, 1000).0),
        (Some(500), None)
    );
}
