//! This member's commands that wait for a batch: their order, and which one is rejected when there are too many.

use super::batch::IfCutOff;
use super::command_size::is_urgent;
use super::fair_queue::FairQueue;
use crate::NodeError;
use quorate_store::state_machine::{Caller, Command, Reply};
use std::collections::VecDeque;
use tokio::sync::oneshot;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

pub(super) const COMMANDS_MAX: usize = 16_384;
/// Extra slots for urgent commands, which free resources or report a problem.
const URGENT_MAX: usize = 1024;
pub(super) const BYTES_MAX: usize = 64 << 20;

pub(super) struct Proposal {
    pub(super) caller: Caller,
    pub(super) command: Command,
    pub(super) bytes: usize,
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

/// A user, an address and a connection.
pub(super) type Flow = [u64; 3];

pub(super) fn flow(caller: &Caller, remote: &str) -> Flow {
    let address = remote.rsplit_once(':').map_or(remote, |(host, _)| host);
    [caller.name().unwrap_or(""), address, remote].map(|it| xxh3_64(it.as_bytes()))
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
        // An overloaded cluster must still be able to free resources. What such commands add can stay.
        let (commands_max, bytes_max) = match is_urgent {
            true => (COMMANDS_MAX + URGENT_MAX, usize::MAX),
            false => (
                COMMANDS_MAX.max(self.clients.len()),
                bytes_max.max(self.clients.cost()),
            ),
        };
        self.clients.push(&flow, proposal.bytes, Box::new(proposal));
        while let Some((_, shed)) = match (self.clients.len(), self.clients.cost()) {
            (commands, _) if commands > commands_max => self.clients.shed(&flow, FairQueue::len),
            (2.., bytes) if bytes > bytes_max => self.clients.shed(&flow, FairQueue::cost),
            _ => None,
        } {
            shed.reject();
        }
    }
}
