//! This member's commands that wait for a batch: their order, and which one is rejected when there are too many.

use super::batch::IfCutOff;
use super::command_size::is_urgent;
use crate::NodeError;
use quorate_base::fair_queue::{FairQueue, Flow, PROTECTED};
use quorate_store::state_machine::{Caller, Command, Reply};
use std::collections::VecDeque;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(super) const COMMANDS_MAX: usize = 16_384;
pub(super) const BYTES_MAX: usize = 64 << 20;
/// Extra room for revocations from connections that have none queued.
const REVOCATION_HEADROOM: usize = 1024;

pub(super) struct Proposal {
    pub(super) caller: Caller,
    pub(super) command: Command,
    pub(super) bytes: usize,
    /// The same as `bytes` if its connection is busy, and otherwise 0.
    pub(super) busy_cost: usize,
    pub(super) deadline: Instant,
    pub(super) if_cut_off: IfCutOff,
    pub(super) reply: oneshot::Sender<Result<Reply, NodeError>>,
}

impl Proposal {
    fn reject(self) {
        // The caller may have left.
        self.reply.send(Err(NodeError::TooManyRequests)).ok();
    }
}

#[derive(Default)]
pub(super) struct Backlog {
    /// The cluster's own commands. Lease checkpoints rely on their order.
    pub(super) internal: VecDeque<Proposal>,
    /// Boxed, because most flows are short-lived, and each allocates room for several.
    pub(super) clients: FairQueue<Box<Proposal>>,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.internal.len() + self.clients.len()
    }

    /// Queues a command. If that exceeds a limit, one of the clients with the most gets "too many requests".
    pub(super) fn admit(&mut self, flow: Flow, proposal: Proposal, bytes_max: usize) {
        let is_urgent = is_urgent(&proposal.command);
        if is_urgent && !matches!(proposal.command, Command::LeaseRevoke { fence: None, .. }) {
            return match self.internal.len() < COMMANDS_MAX {
                true => self.internal.push_back(proposal),
                false => proposal.reject(),
            };
        }
        // An overloaded cluster must still be able to free resources, so revocations have their own limit.
        if is_urgent {
            let revocations = self.clients.len() - self.sheddable().0;
            let path = [PROTECTED, flow[0], flow[1], flow[2]];
            let has_room = revocations < COMMANDS_MAX
                || (revocations < COMMANDS_MAX + REVOCATION_HEADROOM
                    && !self.clients.contains(&path));
            return match has_room {
                true => self.clients.push(&path, proposal.bytes, Box::new(proposal)),
                false => proposal.reject(),
            };
        }
        // Commands that were admitted under a higher limit can stay.
        let bytes_max = bytes_max.max(self.sheddable().1);
        self.clients.push(&flow, proposal.bytes, Box::new(proposal));
        while let Some((_, shed)) = match self.sheddable() {
            (commands, _) if commands > COMMANDS_MAX => self.clients.shed(&flow, FairQueue::len),
            (2.., bytes) if bytes > bytes_max => self.clients.shed(&flow, FairQueue::cost),
            _ => None,
        } {
            shed.reject();
        }
    }

    /// The number and the size of the clients' commands, without revocations.
    fn sheddable(&self) -> (usize, usize) {
        (
            self.clients.sheddable(FairQueue::len),
            self.clients.sheddable(FairQueue::cost),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queued_revocations_are_not_shed_and_leave_room_for_other_commands() {
        let mut backlog = Backlog::default();
        let mut admit = |flow, command| {
            let (reply, outcome) = oneshot::channel();
            let proposal = Proposal {
                busy_cost: 0,
                caller: Caller::Nobody,
                command,
                bytes: 100,
                deadline: Instant::now(),
                if_cut_off: IfCutOff::Wait,
                reply,
            };
            backlog.admit(flow, proposal, 300);
            outcome
        };
        let revoke = Command::LeaseRevoke { id: 1, fence: None };
        let revokes = Vec::from_iter((0..=COMMANDS_MAX).map(|_| admit([1; 3], revoke.clone())));
        let grants =
            Vec::from_iter((0..5).map(|_| admit([2; 3], Command::LeaseGrant { id: 1, ttl: 5 })));
        // Another connection from the same address has room for one.
        let neighbor = Vec::from_iter((0..2).map(|_| admit([1, 1, 2], revoke.clone())));
        let rejected = [revokes, grants, neighbor].map(|all| {
            all.into_iter()
                .filter_map(|mut it| it.try_recv().ok())
                .count()
        });
        assert_eq!(rejected, [1, 2, 1]);
    }
}
