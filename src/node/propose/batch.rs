//! A batch of commands that will become one log entry, and the callers that wait for its replies.

use crate::NodeError;
use bytes::Bytes;
use quorate_raft::{AppliedBatch, ForwardCall, Forwarded, ProposeFailure};
use quorate_store::state_machine::codec::retain_commands;
use quorate_store::state_machine::{BatchBuilder, Caller, Command, Reply};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A batch closes at this many commands or bytes, whichever comes first.
const COMMANDS_MAX: usize = 1024;
const BYTES_MAX: usize = 1 << 20;

/// Invariant: once the batch is closed, `bytes` holds exactly the commands of `waiters`, in the same order.
pub(super) struct Batch {
    builder: BatchBuilder,
    pub(super) bytes: Bytes,
    waiters: Vec<Waiter>,
    /// When the batch was created. Commands whose deadline had passed by then are not admitted.
    begun: Instant,
    /// The latest deadline of any waiter.
    pub(super) deadline: Instant,
}

/// What happens to a command that hasn't been proposed yet when this member loses contact with the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfCutOff {
    /// Reject the command, so that its client can try another member.
    Reject,
    Wait,
}

struct Waiter {
    deadline: Instant,
    reply: ReplyTo,
}

enum ReplyTo {
    /// One command from this member.
    Local(oneshot::Sender<Result<Reply, NodeError>>, IfCutOff),
    /// The given number of commands, which another member forwarded to this one as its leader.
    Remote(usize, oneshot::Sender<Forwarded>),
}

impl Waiter {
    fn commands(&self) -> usize {
        match self.reply {
            ReplyTo::Local(..) => 1,
            ReplyTo::Remote(commands, _) => commands,
        }
    }

    /// Whether a caller still waits for the reply.
    fn waits(&self, now: Instant) -> bool {
        let has_left = match &self.reply {
            ReplyTo::Local(reply, _) => reply.is_closed(),
            ReplyTo::Remote(_, answer) => answer.is_closed(),
        };
        self.deadline > now && !has_left
    }

    /// Sends the error, unless the caller has left.
    fn fail(self, error: NodeError) {
        match self.reply {
            ReplyTo::Local(reply, _) => drop(reply.send(Err(error))),
            ReplyTo::Remote(_, answer) => drop(answer.send(Err(ProposeFailure::Unknown))),
        }
    }
}

impl Batch {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            builder: BatchBuilder::new(),
            bytes: Bytes::new(),
            waiters: Vec::new(),
            begun: now,
            deadline: now,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.builder.len() >= COMMANDS_MAX || self.builder.bytes() >= BYTES_MAX
    }

    /// The number of commands.
    pub(super) fn commands(&self) -> usize {
        self.waiters.iter().map(Waiter::commands).sum()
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
    ) {
        let reply = ReplyTo::Local(reply, if_cut_off);
        if self.admit(Waiter { deadline, reply }) {
            self.builder.push_for(caller, command);
        }
    }

    /// Adds all commands of another member's batch.
    ///
    /// Returns the call if it doesn't fit. An empty batch accepts a call of any size.
    pub(super) fn splice(&mut self, call: ForwardCall) -> Result<(), ForwardCall> {
        let fits = self.builder.len() + call.commands <= COMMANDS_MAX
            && self.builder.bytes() + call.batch.len() <= BYTES_MAX;
        if !fits && !self.builder.is_empty() {
            return Err(call);
        }
        let waiter = Waiter {
            deadline: call.deadline,
            reply: ReplyTo::Remote(call.commands, call.answer),
        };
        if self.admit(waiter) {
            self.builder.splice(&call.batch, call.commands);
        }
        Ok(())
    }

    fn admit(&mut self, waiter: Waiter) -> bool {
        let waits = waiter.waits(self.begun);
        if waits {
            self.deadline = self.deadline.max(waiter.deadline);
            self.waiters.push(waiter);
        } else {
            // Send an explicit timeout, in case the caller polls the channel before its own timer.
            waiter.fail(NodeError::Timeout);
        }
        waits
    }

    /// Finishes encoding the batch, and returns whether it holds any commands. Nothing may be added afterward.
    pub(super) fn close(&mut self) -> bool {
        debug_assert_eq!(
            self.builder.len(),
            self.commands(),
            "each command must have a waiter"
        );
        self.bytes = self.builder.finish();
        !self.waiters.is_empty()
    }

    /// Whether any caller is still waiting for this batch.
    pub(super) fn is_awaited(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Removes the commands whose callers have left or timed out. The batch must not be in any log yet.
    pub(super) fn remove_abandoned(&mut self, now: Instant) {
        for late in self.remove_waiters(|waiter| !waiter.waits(now)) {
            late.fail(NodeError::Timeout);
        }
    }

    /// Removes the commands that other members forwarded, because this member is not the leader. Those members resend
    /// them to the new leader. The batch must not be in any log yet.
    pub(super) fn refuse_other_members(&mut self) {
        let refused = self.remove_waiters(|waiter| matches!(waiter.reply, ReplyTo::Remote(..)));
        for waiter in refused {
            if let ReplyTo::Remote(_, answer) = waiter.reply {
                // The other member may have given up.
                answer.send(Err(ProposeFailure::NotLeader)).ok();
            }
        }
    }

    /// Rejects the commands that clients can send to another member. The batch must not be in any log.
    pub(super) fn reject_clients(&mut self) {
        let is_client =
            |waiter: &Waiter| matches!(waiter.reply, ReplyTo::Local(_, IfCutOff::Reject));
        for waiter in self.remove_waiters(is_client) {
            waiter.fail(NodeError::NoQuorum);
        }
    }

    fn remove_waiters(&mut self, goes: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        if !self.waiters.iter().any(&goes) {
            return Vec::new();
        }
        let mut stays = Vec::with_capacity(self.commands());
        let (mut gone, mut left) = (Vec::new(), Vec::new());
        for waiter in std::mem::take(&mut self.waiters) {
            let goes = goes(&waiter);
            stays.extend(std::iter::repeat_n(!goes, waiter.commands()));
            if goes { &mut gone } else { &mut left }.push(waiter);
        }
        self.waiters = left;
        self.bytes = retain_commands(&self.bytes, |at| stays[at]);
        gone
    }

    /// Sends each caller its replies, or the error.
    pub(super) fn answer(self, outcome: Result<AppliedBatch, NodeError>) {
        let AppliedBatch { at, replies } = match outcome {
            Ok(done) => done,
            Err(error) => {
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
        for waiter in self.waiters {
            // The caller may have left.
            match waiter.reply {
                ReplyTo::Local(reply, _) => {
                    let its = replies
                        .next()
                        .expect("the number of replies was checked above");
                    reply.send(Ok(its)).ok();
                }
                ReplyTo::Remote(commands, answer) => {
                    let replies = replies.by_ref().take(commands).collect();
                    answer.send(Ok(AppliedBatch { at, replies })).ok();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::types::Position;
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
            batch: builder.finish(),
            commands: revisions.len(),
            deadline: now + Duration::from_secs(5),
            answer,
        };
        (call, member)
    }

    fn splice(batch: &mut Batch, revisions: &[i64]) -> ForwardReceiver {
        let (call, member) = call(revisions, batch.begun);
        assert!(batch.splice(call).is_ok());
        member
    }

    /// The revisions of the batch's `Compact` commands.
    fn commands(batch: &Batch) -> Vec<i64> {
        assert_eq!(batch.bytes[0], COMMAND_FORMAT_VERSION);
        let commands = decode_batch(batch.bytes.clone()).unwrap();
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
        assert_eq!(commands(&batch), [1, 2, 3, 4, 5, 6]);
        drop((gone, there));
        batch.remove_abandoned(now + Duration::from_secs(1));
        assert_eq!(commands(&batch), [1, 6]);
        assert_eq!(late.try_recv().unwrap(), Err(NodeError::Timeout));
        batch.remove_abandoned(now + Duration::from_secs(6));
        assert!(!batch.is_awaited());
        assert!(commands(&batch).is_empty());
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
        assert_eq!(commands(&batch), [10, 11, 12, 13, 14, 15]);
        let at = Position { term: 3, index: 9 };
        let replies = (10..16).map(reply).collect();
        batch.answer(Ok(AppliedBatch { at, replies }));
        let of = |revisions: std::ops::Range<i64>| AppliedBatch {
            at,
            replies: revisions.map(reply).collect(),
        };
        assert_eq!(two.try_recv().unwrap(), Ok(of(10..12)));
        assert_eq!(here.try_recv().unwrap(), Ok(reply(12)));
        assert_eq!(three.try_recv().unwrap(), Ok(of(13..16)));
    }

    #[test]
    fn non_leader_rejects_forwarded_commands_and_keeps_its_own() {
        let mut batch = Batch::new(Instant::now());
        let mut there = splice(&mut batch, &[1, 2]);
        let mut here = push(&mut batch, 3, 5);
        assert!(batch.close());
        batch.refuse_other_members();
        assert_eq!(commands(&batch), [3]);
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
        );
        assert!(batch.close());
        batch.reject_clients();
        assert_eq!(commands(&batch), [2]);
        assert_eq!(client.try_recv().unwrap(), Err(NodeError::NoQuorum));
        assert!(internal.try_recv().is_err());
    }

    #[test]
    fn a_lost_batch_has_an_unknown_outcome() {
        let mut batch = Batch::new(Instant::now());
        let mut there = splice(&mut batch, &[1]);
        assert!(batch.close());
        batch.answer(Err(NodeError::TimeoutLeaderFail));
        assert_eq!(there.try_recv().unwrap(), Err(ProposeFailure::Unknown));
    }

    #[test]
    fn forwarded_call_that_does_not_fit_goes_into_the_next_batch() {
        let now = Instant::now();
        let mut batch = Batch::new(now);
        let many: Vec<i64> = (0..1000).collect();
        let _there = splice(&mut batch, &many);
        assert!(!batch.is_full());
        let (more, _waits) = call(&many, now);
        let more = batch.splice(more).unwrap_err();
        let mut next = Batch::new(now);
        assert!(next.splice(more).is_ok());
        assert!(next.close());
        assert_eq!(next.commands(), 1000);
    }
}
