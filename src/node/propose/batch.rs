//! A batch of commands that will become one log entry, and the callers that wait for its replies.

use crate::NodeError;
use bytes::Bytes;
use quorate_base::memory::Budget;
use quorate_raft::{AppliedBatch, Audience, ForwardCall, ProposeFailure};
use quorate_store::state_machine::codec::{Stamp, retain_commands};
use quorate_store::state_machine::{BatchBuilder, Caller, Command, Reply};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A batch closes at this many commands or bytes, whichever comes first.
const COMMANDS_MAX: usize = 1024;
const BYTES_MAX: usize = 1 << 20;

/// How much of a batch these commands take, in bytes. Short commands count as longer, since their number is limited too.
pub(super) fn room_for(commands: usize, bytes: usize) -> usize {
    bytes.max(commands.max(1) * (BYTES_MAX / COMMANDS_MAX))
}

/// Invariant: once the batch is closed, `own` holds exactly the commands of `waiters`, in the same order.
pub(super) struct Batch {
    builder: BatchBuilder,
    own: Bytes,
    waiters: Vec<Waiter>,
    /// The batches that other members have forwarded to this member as their leader.
    forwarded: Vec<ForwardCall>,
    /// The number and size of the forwarded commands, while the batch fills.
    forwarded_size: (usize, usize),
    /// When the batch was created. Commands whose deadline had passed by then are not admitted.
    begun: Instant,
    /// The latest deadline of any waiter.
    pub(super) deadline: Instant,
    /// Whether the batch has commands that must stay in order with those of other batches.
    pub(super) has_internal: bool,
    /// The cost of the flood's commands in this batch, and the limit on that cost ([`crate::pacing`]).
    pub(super) busy_cost: usize,
    pub(super) busy_limit: Option<usize>,
    /// The limit that the other members get with their replies.
    pub(super) limit_for_others: Option<usize>,
}

/// What happens to a command that hasn't been proposed yet when this member loses contact with the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfCutOff {
    /// Reject the command, so that its client can try another member.
    Reject,
    Wait,
}

/// The caller of one of this member's commands.
struct Waiter {
    deadline: Instant,
    reply: oneshot::Sender<Result<Reply, NodeError>>,
    if_cut_off: IfCutOff,
    outlives_leader: bool,
    tracking: Tracking,
}

/// How a caller learns the outcome of its command if the leader's response doesn't arrive in time.
#[derive(Clone, Copy, Default)]
pub(super) struct Tracking {
    /// Set if another member has relayed the command.
    pub(super) ticket: Option<u64>,
    /// See [`Requester`](super::Requester).
    pub(super) outlasts_deadline: bool,
}

impl Waiter {
    fn waits(&self, now: Instant) -> bool {
        self.deadline > now && !self.reply.is_closed()
    }

    /// Sends the error, unless the caller has left.
    fn fail(self, error: NodeError) {
        self.reply.send(Err(error)).ok();
    }
}

fn member_waits(call: &ForwardCall, now: Instant) -> bool {
    call.deadline > now && !call.answer.is_closed()
}

/// Whether a command may be proposed again in a later term. A leader's own decisions may not, because its successor
/// must make them afresh.
fn outlives_leader(command: &Command) -> bool {
    match command {
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::Downgrade { .. }
        | Command::SetQuota(_)
        | Command::RemoveQuota { .. }
        | Command::Fill(_)
        | Command::ChangeAuth(_)
        | Command::IssueToken { .. }
        | Command::Waiter(_)
        | Command::EndToken { .. } => true,
        Command::LeaseRevoke { fence, .. } => fence.is_none(),
        Command::Alarm(_)
        | Command::DropHistory { .. }
        | Command::SetUndoRetention { .. }
        | Command::LeaseCheckpoint { .. }
        | Command::Archived { .. }
        | Command::RaiseLevel { .. }
        | Command::AgeTokens { .. }
        | Command::PublishMember(_)
        | Command::MarkLapsed { .. }
        | Command::ClaimMember { .. } => false,
    }
}

impl Batch {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            builder: BatchBuilder::new(),
            own: Bytes::new(),
            waiters: Vec::new(),
            forwarded: Vec::new(),
            forwarded_size: (0, 0),
            begun: now,
            deadline: now,
            has_internal: false,
            busy_cost: 0,
            busy_limit: None,
            limit_for_others: None,
        }
    }

    /// Expects this member's commands to take `bytes`, which saves copying them as the batch grows.
    pub(super) fn with_capacity(now: Instant, bytes: usize) -> Self {
        Self {
            // The last command can exceed the limit.
            builder: BatchBuilder::with_capacity(bytes.min(BYTES_MAX + BYTES_MAX / 4)),
            ..Self::new(now)
        }
    }

    pub(super) fn has_room(&self, commands: usize, bytes: usize) -> bool {
        self.builder.len() + self.forwarded_size.0 + commands <= COMMANDS_MAX
            && self.builder.bytes() + self.forwarded_size.1 + bytes <= BYTES_MAX
    }

    /// Whether a flood's write of this cost fits. The first one fits however large it is, unless the limit is zero.
    pub(super) fn allows(&self, busy_cost: usize) -> bool {
        self.busy_limit.is_none_or(|limit| {
            self.busy_cost + busy_cost <= limit || (self.busy_cost == 0 && limit > 0)
        })
    }

    /// The size of this closed batch.
    pub(super) fn bytes(&self) -> usize {
        self.own.len() + self.forwarded_size.1
    }

    /// Whether this closed batch would noticeably delay the ones behind it.
    pub(super) fn is_large(&self) -> bool {
        self.own.len() > BYTES_MAX / 8 || self.busy_cost > 0
    }

    pub(super) fn has_forwarded(&self) -> bool {
        !self.forwarded.is_empty()
    }

    /// The number of commands.
    pub(super) fn commands(&self) -> usize {
        self.waiters.len() + self.forwarded.iter().map(|it| it.commands).sum::<usize>()
    }

    /// Adds a command. If its deadline has passed or its client has left, it is dropped here, before it costs the
    /// cluster anything.
    pub(super) fn push(
        &mut self,
        caller: &Caller,
        command: &Command,
        deadline: Instant,
        reply: oneshot::Sender<Result<Reply, NodeError>>,
        if_cut_off: IfCutOff,
        tracking: Tracking,
    ) {
        let waiter = Waiter {
            deadline,
            reply,
            if_cut_off,
            outlives_leader: outlives_leader(command),
            tracking,
        };
        if !waiter.waits(self.begun) {
            // Send an explicit timeout, in case the caller polls the channel before its own timer.
            return waiter.fail(NodeError::Timeout);
        }
        self.deadline = self.deadline.max(deadline);
        self.waiters.push(waiter);
        self.builder.push_for(caller, command);
    }

    /// Adds all commands of another member's batch.
    pub(super) fn splice(&mut self, call: ForwardCall) {
        if member_waits(&call, self.begun) {
            self.deadline = self.deadline.max(call.deadline);
            self.forwarded_size.0 += call.commands;
            self.forwarded_size.1 += call.batch.len();
            self.busy_cost += call.busy_cost;
            self.forwarded.push(call);
        }
    }

    /// Returns whether the batch holds any commands. Nothing may be added afterward.
    pub(super) fn close(&mut self) -> bool {
        self.own = std::mem::take(&mut self.builder).finish();
        self.is_awaited()
    }

    /// This member's commands and their stamp, followed by those of other members.
    pub(super) fn encode(&mut self, stamp: Option<Stamp>) -> Bytes {
        let mut builder = BatchBuilder::with_capacity(self.bytes());
        builder.splice(&self.own, self.waiters.len());
        if let Some(stamp) = stamp {
            builder.stamp(stamp);
            for (at, waiter) in self.waiters.iter().enumerate() {
                if let Some(ticket) = waiter.tracking.ticket {
                    builder.ticket(ticket, at, stamp.term);
                }
            }
        }
        for call in &self.forwarded {
            builder.splice(&call.batch, call.commands);
        }
        let encoded = builder.finish();
        // Point into the encoded batch, which frees the separate buffer of this member's commands.
        self.own = encoded.slice(..self.own.len());
        encoded
    }

    /// Describes which members wait for the replies to the commands of [`Self::encode`]. `budget` is this member's
    /// memory budget.
    pub(super) fn audience(&self, budget: Budget) -> Audience {
        let part = |call: &ForwardCall| (call.commands, call.reply_rule.limit(budget));
        Audience {
            own_commands: self.waiters.len(),
            forwarded: self.forwarded.iter().map(part).collect(),
        }
    }

    /// Whether any caller is still waiting for this batch.
    pub(super) fn is_awaited(&self) -> bool {
        !self.waiters.is_empty() || !self.forwarded.is_empty()
    }

    /// Whether any of this member's commands in the batch may be proposed again to a later leader.
    pub(super) fn outlives_leader(&self) -> bool {
        self.waiters.iter().any(|it| it.outlives_leader)
    }

    /// Removes the commands whose callers have left or timed out. Call this only if no earlier attempt to propose the
    /// batch can still take effect.
    pub(super) fn remove_abandoned(&mut self, now: Instant) {
        self.forwarded.retain(|call| member_waits(call, now));
        self.fail_waiters(NodeError::Timeout, |waiter| !waiter.waits(now));
    }

    /// Removes the commands that other members forwarded. Only those members can propose them again.
    pub(super) fn fail_other_members(&mut self, failure: ProposeFailure) {
        for call in self.forwarded.drain(..) {
            // The other member may have given up.
            call.answer.send(Err(failure)).ok();
        }
    }

    /// Rejects the commands that clients can send to another member. Call this only if no earlier attempt to propose
    /// the batch can still take effect.
    pub(super) fn reject_clients(&mut self) {
        self.fail_waiters(NodeError::NoQuorum, |it| it.if_cut_off == IfCutOff::Reject);
    }

    /// Removes the commands that must not be proposed in a later term.
    pub(super) fn end_term(&mut self) {
        self.fail_waiters(NodeError::TimeoutLeaderFail, |it| !it.outlives_leader);
    }

    /// Prepares a batch that was lost with its leader, so that it can be proposed to the next leader.
    pub(super) fn renew(&mut self) {
        self.end_term();
        for waiter in &mut self.waiters {
            waiter.if_cut_off = IfCutOff::Wait;
        }
    }

    fn fail_waiters(&mut self, error: NodeError, fails: impl Fn(&Waiter) -> bool) {
        if !self.waiters.iter().any(&fails) {
            return;
        }
        let mut stays = Vec::with_capacity(self.waiters.len());
        for waiter in std::mem::take(&mut self.waiters) {
            let fails = fails(&waiter);
            stays.push(!fails);
            match fails {
                true => waiter.fail(error),
                false => self.waiters.push(waiter),
            }
        }
        self.own = retain_commands(&self.own, |at| stays[at]);
    }

    /// Sends the replies that the leader has built for this member's commands. Returns the callers whose replies it
    /// omitted.
    pub(super) fn answer_in_part(self, replies: Vec<Reply>) -> Unanswered {
        let mut left = Vec::new();
        for (at, (waiter, reply)) in self.waiters.into_iter().zip(replies).enumerate() {
            match reply.is_omitted() {
                true => left.push((at, waiter)),
                false => drop(waiter.reply.send(Ok(reply))),
            }
        }
        Unanswered(left)
    }

    /// Ends a batch whose outcome is still unknown at its deadline. Returns the callers that keep waiting.
    pub(super) fn time_out(mut self, error: NodeError) -> Unanswered {
        self.fail_other_members(ProposeFailure::Unknown);
        Unanswered(self.waiters.into_iter().enumerate().collect()).time_out(error)
    }

    /// Sends the replies, or the error, to each caller that is still there.
    pub(super) fn answer(mut self, outcome: Result<AppliedBatch, NodeError>) {
        let AppliedBatch { at, replies } = match outcome {
            Ok(done) => done,
            Err(error) => {
                self.fail_other_members(ProposeFailure::Unknown);
                for waiter in self.waiters {
                    waiter.fail(error);
                }
                return;
            }
        };
        assert_eq!(
            replies.len(),
            self.commands(),
            "each command must have one reply"
        );
        let mut replies = replies.into_iter();
        for (waiter, reply) in self.waiters.into_iter().zip(&mut replies) {
            waiter.reply.send(Ok(reply)).ok();
        }
        for call in self.forwarded {
            let replies = replies.by_ref().take(call.commands).collect();
            let done = AppliedBatch { at, replies };
            call.answer.send(Ok((done, self.limit_for_others))).ok();
        }
    }
}

/// Callers who wait for the replies that this member builds when it applies their commands. Each has its index in the batch.
pub(super) struct Unanswered(Vec<(usize, Waiter)>);

impl Unanswered {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails the callers that wait only until their deadline, and returns the others.
    pub(super) fn time_out(self, error: NodeError) -> Self {
        let stays = |(_, waiter): &(usize, Waiter)| waiter.tracking.outlasts_deadline;
        let (stay, leave) = self.0.into_iter().partition(stays);
        Self(leave).fail(error);
        Self(stay)
    }

    pub(super) fn fail(self, error: NodeError) {
        self.0.into_iter().for_each(|(_, it)| it.fail(error));
    }

    /// `replies` are those of the whole batch.
    pub(super) fn answer(self, mut replies: Vec<Reply>) {
        for (at, waiter) in self.0.into_iter().rev() {
            replies.truncate(at + 1);
            let reply = replies.pop().ok_or(NodeError::Timeout);
            waiter.reply.send(reply).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::types::Position;
    use quorate_raft::Forwarded;
    use quorate_store::state_machine::codec::{Wanted, decode_batch};
    use quorate_store::state_machine::{COMMAND_FORMAT_VERSION, Outcome};
    use std::time::Duration;

    type Client = oneshot::Receiver<Result<Reply, NodeError>>;
    type ForwardReceiver = oneshot::Receiver<Forwarded>;

    fn compact(revision: i64) -> Command {
        Command::Compact { revision }
    }

    fn push(batch: &mut Batch, revision: i64, time_limit: u64) -> Client {
        let (reply, client) = oneshot::channel();
        let deadline = batch.begun + Duration::from_secs(time_limit);
        batch.push(
            &Caller::Nobody,
            &compact(revision),
            deadline,
            reply,
            IfCutOff::Reject,
            Tracking::default(),
        );
        client
    }

    fn call(revisions: &[i64], now: Instant) -> (ForwardCall, ForwardReceiver) {
        let mut builder = BatchBuilder::new();
        for revision in revisions {
            builder.push(&compact(*revision));
        }
        let (answer, member) = oneshot::channel();
        let call = ForwardCall {
            reply_rule: quorate_raft::ReplyRule::SmallOnly,
            busy_cost: 0,
            has_delayed_client: false,
            batch: builder.finish(),
            commands: revisions.len(),
            deadline: now + Duration::from_secs(5),
            answer,
        };
        (call, member)
    }

    fn splice(batch: &mut Batch, revisions: &[i64]) -> ForwardReceiver {
        let (call, member) = call(revisions, batch.begun);
        batch.splice(call);
        member
    }

    /// The revisions of the batch's `Compact` commands.
    fn commands(batch: &mut Batch) -> Vec<i64> {
        let bytes = batch.encode(None);
        assert_eq!(bytes[0], COMMAND_FORMAT_VERSION);
        let commands = decode_batch(bytes).unwrap();
        assert_eq!(commands.len(), batch.commands());
        let revision = |wanted: &Wanted| match &wanted.command {
            Command::Compact { revision } => *revision,
            other => panic!("{other:?}"),
        };
        commands.iter().map(revision).collect()
    }

    fn reply(revision: i64) -> Reply {
        Reply {
            revision,
            result: Ok(Outcome::Compacted),
        }
    }

    #[test]
    fn commands_whose_callers_left_are_not_proposed() {
        let now = Instant::now();
        let mut batch = Batch::new(now);
        let _first = push(&mut batch, 1, 5);
        let mut late = push(&mut batch, 2, 1);
        let gone = push(&mut batch, 3, 5);
        let there = splice(&mut batch, &[4, 5]);
        let _last = push(&mut batch, 6, 5);
        assert!(batch.close());
        assert_eq!(commands(&mut batch), [1, 2, 3, 6, 4, 5]);
        drop((gone, there));
        batch.remove_abandoned(now + Duration::from_secs(1));
        assert_eq!(commands(&mut batch), [1, 6]);
        assert_eq!(late.try_recv().unwrap(), Err(NodeError::Timeout));
        batch.remove_abandoned(now + Duration::from_secs(6));
        assert!(!batch.is_awaited());
        assert!(commands(&mut batch).is_empty());
    }

    #[test]
    fn command_past_its_deadline_is_not_admitted() {
        let mut batch = Batch::new(Instant::now());
        let mut late = push(&mut batch, 1, 0);
        assert!(!batch.close());
        assert_eq!(late.try_recv().unwrap(), Err(NodeError::Timeout));
    }

    #[test]
    fn every_member_gets_the_replies_of_its_own_commands() {
        let mut batch = Batch::new(Instant::now());
        let mut two = splice(&mut batch, &[10, 11]);
        let mut here = push(&mut batch, 12, 5);
        let mut three = splice(&mut batch, &[13, 14, 15]);
        assert!(batch.close());
        assert_eq!(commands(&mut batch), [12, 10, 11, 13, 14, 15]);
        let at = Position { term: 3, index: 9 };
        let replies = commands(&mut batch).into_iter().map(reply).collect();
        batch.answer(Ok(AppliedBatch { at, replies }));
        let of = |revisions: std::ops::Range<i64>| AppliedBatch {
            at,
            replies: revisions.map(reply).collect(),
        };
        assert_eq!(two.try_recv().unwrap(), Ok((of(10..12), None)));
        assert_eq!(here.try_recv().unwrap(), Ok(reply(12)));
        assert_eq!(three.try_recv().unwrap(), Ok((of(13..16), None)));
    }

    #[test]
    fn small_replies_do_not_wait_for_omitted_ones() {
        for own_replies in [(0..4).map(reply).collect(), Vec::new()] {
            let mut batch = Batch::new(Instant::now());
            let mut clients = [0, 1, 2, 3].map(|revision| push(&mut batch, revision, 5));
            assert!(batch.close());
            let omitted = |revision| Reply {
                revision,
                result: Ok(Outcome::Omitted { bytes: 1 }),
            };
            let left = batch.answer_in_part(vec![omitted(0), reply(1), omitted(2), reply(3)]);
            let mut received = || clients.each_mut().map(|it| it.try_recv().ok());
            let ok = |revision| Some(Ok(reply(revision)));
            assert_eq!(received(), [None, ok(1), None, ok(3)]);
            let own = |revision| match own_replies.is_empty() {
                true => Some(Err(NodeError::Timeout)),
                false => ok(revision),
            };
            left.answer(own_replies.clone());
            assert_eq!(received(), [own(0), None, own(2), None]);
        }
    }

    #[test]
    fn non_leader_rejects_forwarded_commands_and_keeps_its_own() {
        let mut batch = Batch::new(Instant::now());
        let mut there = splice(&mut batch, &[1, 2]);
        let mut here = push(&mut batch, 3, 5);
        assert!(batch.close());
        batch.fail_other_members(ProposeFailure::NotLeader);
        assert_eq!(commands(&mut batch), [3]);
        let refused = there.try_recv().unwrap();
        assert_eq!(refused, Err(ProposeFailure::NotLeader));
        assert!(
            here.try_recv().is_err(),
            "the local command must stay pending"
        );
        batch.answer(Err(NodeError::Timeout));
        assert_eq!(here.try_recv().unwrap(), Err(NodeError::Timeout));
    }

    #[test]
    fn partitioned_member_rejects_client_commands_but_keeps_internal_ones() {
        let mut batch = Batch::new(Instant::now());
        let mut client = push(&mut batch, 1, 5);
        let (reply, mut internal) = oneshot::channel();
        let deadline = batch.deadline;
        batch.push(
            &Caller::Nobody,
            &compact(2),
            deadline,
            reply,
            IfCutOff::Wait,
            Tracking::default(),
        );
        assert!(batch.close());
        batch.reject_clients();
        assert_eq!(commands(&mut batch), [2]);
        assert_eq!(client.try_recv().unwrap(), Err(NodeError::NoQuorum));
        assert!(internal.try_recv().is_err());
    }

    #[test]
    fn renewed_batch_drops_the_leaders_decisions_and_rejects_no_client() {
        let mut batch = Batch::new(Instant::now());
        let _client = push(&mut batch, 1, 5);
        let (reply, mut leader) = oneshot::channel();
        let command = Command::RaiseLevel { level: 1 };
        batch.push(
            &Caller::Nobody,
            &command,
            batch.deadline,
            reply,
            IfCutOff::Wait,
            Tracking::default(),
        );
        assert!(batch.close());
        batch.renew();
        batch.reject_clients();
        assert_eq!(
            leader.try_recv().unwrap(),
            Err(NodeError::TimeoutLeaderFail)
        );
        let left = decode_batch(batch.encode(None)).unwrap();
        assert_eq!(
            Vec::from_iter(left.into_iter().map(|it| it.command)),
            [compact(1)]
        );
    }

    #[test]
    fn a_lost_batch_has_an_unknown_outcome() {
        let mut batch = Batch::new(Instant::now());
        let mut there = splice(&mut batch, &[1]);
        assert!(batch.close());
        batch.answer(Err(NodeError::TimeoutLeaderFail));
        assert_eq!(there.try_recv().unwrap(), Err(ProposeFailure::Unknown));
    }
}
