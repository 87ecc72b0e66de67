//! Which writes the scheduler puts into a batch, and which it rejects.

use super::*;
use crate::propose::command_size::command_bytes;
use quorate_raft::{Forwarded, ReplyRule};
use quorate_store::state_machine::BatchBuilder;
use quorate_store::state_machine::codec::decode_batch;
use quorate_store::state_machine::command::Put;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(600);
/// Connections from this number on belong to a flood.
const FLOOD: u64 = 100;
/// Two puts of this size fill a batch.
const LARGE: usize = 600 << 10;
const GRANT: Command = Command::LeaseGrant { id: 1, ttl: 5 };
const REVOKE: Command = Command::LeaseRevoke { id: 1, fence: None };
const CHECKPOINT: Command = Command::LeaseCheckpoint {
    term: 1,
    marks: Vec::new(),
};

fn put(bytes: usize) -> Command {
    Command::Put(Put {
        key: "k".into(),
        value: vec![0; bytes].into(),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn paced(limit: usize) -> Opening {
    Opening {
        busy_limit: Some(limit),
        ..Opening::default()
    }
}

/// Keeps the callers' channels, because a write is skipped once its caller has left.
#[derive(Default)]
struct Fixture {
    scheduler: Scheduler,
    bytes_max: Option<usize>,
    clients: Vec<(u64, oneshot::Receiver<Result<Reply, NodeError>>)>,
    members: Vec<oneshot::Receiver<Forwarded>>,
}

impl Fixture {
    /// Queues large puts from this member's clients, and from other members.
    fn flooded(own: usize, forwarded: usize) -> Self {
        let mut it = Self::default();
        (0..own).for_each(|_| it.submit(FLOOD, put(LARGE)));
        (0..forwarded).for_each(|_| it.forward(&put(LARGE), 1, LARGE));
        it
    }

    fn submit(&mut self, connection: u64, command: Command) {
        let (reply, client) = oneshot::channel();
        let proposal = Proposal {
            caller: Caller::Nobody,
            bytes: command_bytes(&command),
            flow: [0, 0, connection],
            sender: if connection >= FLOOD {
                Sender::Flood
            } else {
                Sender::Quiet
            },
            command,
            if_cut_off: IfCutOff::Wait,
            tracking: Tracking::default(),
            deadline: Instant::now() + TIMEOUT,
            reply,
        };
        self.scheduler
            .admit(proposal, self.bytes_max.unwrap_or(BYTES_MAX));
        self.clients.push((connection, client));
    }

    fn forward(&mut self, command: &Command, commands: usize, busy_cost: usize) {
        let (mut builder, (answer, member)) = (BatchBuilder::new(), oneshot::channel());
        (0..commands).for_each(|_| builder.push(command));
        self.scheduler.receive(ForwardCall {
            reply_rule: ReplyRule::SmallOnly,
            batch: builder.finish(),
            commands,
            busy_cost,
            has_delayed_client: false,
            deadline: Instant::now() + TIMEOUT,
            answer,
        });
        self.members.push(member);
    }

    fn next(&mut self, opening: Opening) -> Vec<Command> {
        let batch = self.scheduler.next_batch(opening, Instant::now());
        let commands = batch.map(|mut it| decode_batch(it.encode(None)).unwrap());
        commands
            .into_iter()
            .flatten()
            .map(|it| it.command)
            .collect()
    }

    /// The connection of each rejected command.
    fn rejected(self) -> Vec<u64> {
        let clients = self.clients.into_iter();
        clients
            .filter_map(|(id, mut it)| it.try_recv().is_ok().then_some(id))
            .collect()
    }
}

#[test]
fn local_and_forwarded_writes_do_not_starve_each_other() {
    let mut it = Fixture::flooded(8, 8);
    (0..4).for_each(|_| drop(it.next(Opening::default())));
    assert!(it.scheduler.own_commands() <= 6 && it.scheduler.forwarded_batches() <= 6);
}

#[test]
fn urgent_writes_make_the_next_batch_during_a_flood() {
    let mut it = Fixture::flooded(20, 20);
    for is_small in [false, false, true, false] {
        it.submit(1, GRANT);
        it.submit(1, CHECKPOINT);
        it.submit(FLOOD, REVOKE);
        it.forward(&put(1), 1, 0);
        let commands = it.next(Opening {
            is_small,
            ..Opening::default()
        });
        assert!(
            [GRANT, CHECKPOINT, REVOKE, put(1)]
                .iter()
                .all(|it| commands.contains(it))
        );
        assert_eq!(commands.len() == 4, is_small);
    }
}

#[test]
fn ordinary_writes_pass_a_paced_flood_from_200_connections() {
    let mut it = Fixture::default();
    (0..5000).for_each(|call| it.submit(FLOOD + call % 200, put(256)));
    for (limit, from_flood) in [(0, 0), (1, 1), (4000, 10)] {
        (0..500).for_each(|_| it.submit(1, put(900)));
        it.submit(2, put(100_000));
        it.forward(&GRANT, 100, 0);
        assert_eq!(it.next(paced(limit)).len(), 601 + from_flood);
    }
    assert!(it.next(paced(0)).is_empty());
}

#[test]
fn no_class_starves_beside_endless_small_writes() {
    let mut it = Fixture::flooded(1, 0);
    it.forward(&put(2 * LARGE), 1, 0);
    (0..5000).for_each(|_| it.submit(1, GRANT));
    (0..5000).for_each(|_| it.submit(1, REVOKE));
    let commands = [(); 4].map(|()| it.next(Opening::default())).concat();
    assert!(commands.contains(&put(LARGE)) && commands.contains(&put(2 * LARGE)));
}

#[test]
fn forwarded_batch_that_does_not_fit_goes_into_the_next_one() {
    let mut it = Fixture::default();
    (0..2).for_each(|_| it.forward(&GRANT, 1000, 0));
    assert_eq!(
        [(); 3].map(|()| it.next(Opening::default()).len()),
        [1000, 1000, 0]
    );
}

#[test]
fn abandoned_writes_do_not_hide_the_ones_behind_them() {
    let mut it = Fixture::default();
    (0..1000).for_each(|_| it.submit(1, put(1)));
    it.clients.clear();
    it.submit(1, GRANT);
    assert_eq!(
        it.next(Opening {
            is_small: true,
            ..Opening::default()
        }),
        [GRANT]
    );
}

#[test]
fn internal_commands_can_be_held_back() {
    let mut it = Fixture::default();
    it.submit(1, CHECKPOINT);
    it.submit(1, GRANT);
    assert_eq!(
        it.next(Opening {
            skips_internal: true,
            ..Opening::default()
        }),
        [GRANT]
    );
    assert_eq!(it.next(Opening::default()), [CHECKPOINT]);
}

#[test]
fn full_queue_rejects_the_flood_and_not_the_quiet_client() {
    let mut it = Fixture::flooded(3, 3);
    it.bytes_max = Some(3 * LARGE);
    it.submit(1, GRANT);
    assert_eq!(it.scheduler.forwarded_batches(), 3);
    assert_eq!(it.rejected(), [FLOOD]);
}

#[test]
fn queued_revocations_are_not_shed_and_leave_room_for_other_commands() {
    let mut it = Fixture {
        bytes_max: Some(3 * command_bytes(&GRANT)),
        ..Fixture::default()
    };
    (0..=COMMANDS_MAX).for_each(|_| it.submit(1, REVOKE));
    (0..5).for_each(|_| it.submit(2, GRANT));
    // Another connection from the same address has room for one.
    (0..2).for_each(|_| it.submit(3, REVOKE));
    assert_eq!(it.rejected(), [1, 2, 2, 3]);
}
