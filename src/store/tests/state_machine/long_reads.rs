//! A transaction's long reads run after it was applied, and still see the state at their place in it.

use crate::model::{parse, render};
use quorate_base::memory::Allowance;
use quorate_base::types::Position;
use quorate_store::state_machine::{
    Awaited, BatchBuilder, Command, Entry, EntryBody, Outcome, Reply, ReplyLimit, StateMachine,
    StateOptions,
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
    drop(replies);
    assert!(is_unfinished(&member.apply(&[list(101)], Awaited::Here)[0]));
}
