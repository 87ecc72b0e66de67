//! The callers' end of the command queue, and the queue's limits.

use super::batch::IfCutOff;
use super::batcher::Batcher;
use super::command_size::{command_bytes, is_urgent};
use super::intake::{Intake, Proposal};
use crate::NodeError;
use crate::availability::AvailabilityWatch;
use quorate_raft::{FORWARDS_MAX, Links, PeerService};
use quorate_store::state_machine::{Caller, Command, Reply};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// Maximum number of queued commands. Further ones are rejected with "too many requests".
const QUEUE_COMMANDS_MAX: usize = 16_384;
/// Extra slots for urgent commands, which free resources or report a problem.
const QUEUE_URGENT_MAX: usize = 1024;
/// Maximum total size of the queued commands.
const QUEUE_BYTES_MAX: usize = 64 << 20;

#[derive(Clone)]
pub(crate) struct Proposer {
    queue: mpsc::Sender<Proposal>,
    queued_bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl Proposer {
    /// Also returns the batcher, which the caller must run. The batcher also receives the batches that other members
    /// forward to `peers`.
    pub(crate) fn new(
        availability: Arc<AvailabilityWatch>,
        links: Links,
        peers: &PeerService,
    ) -> (Self, Batcher) {
        let (forward, forwarded) = mpsc::channel(FORWARDS_MAX);
        peers.set_forward_calls(forward);
        let (queue, waiting) = mpsc::channel(QUEUE_COMMANDS_MAX + QUEUE_URGENT_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let intake = Intake::new(waiting, queued_bytes.clone(), forwarded);
        let proposer = Self {
            queue,
            queued_bytes,
            bytes_max: availability
                .replica
                .memory
                .budget
                .proposals(QUEUE_BYTES_MAX),
        };
        (proposer, Batcher::new(intake, availability, links))
    }

    /// The number of queued commands, and the limit without the slots for urgent ones.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let waiting = self.queue.max_capacity() - self.queue.capacity();
        (waiting, QUEUE_COMMANDS_MAX)
    }

    /// The total size of the queued commands.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Whether a command of size `bytes` must be rejected while `queued` bytes are waiting. Urgent commands are exempt,
    /// because an overloaded cluster must still be able to free resources.
    fn is_full_for(&self, command: &Command, bytes: usize, queued: usize) -> bool {
        if is_urgent(command) {
            return false;
        }
        let (waiting, _) = self.waiting();
        waiting >= QUEUE_COMMANDS_MAX || (queued + bytes > self.bytes_max && queued > 0)
    }

    /// Queues one command and waits for its reply.
    pub(crate) fn propose(
        &self,
        caller: Caller,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, NodeError>> {
        self.submit(caller, command, deadline, IfCutOff::Wait)
    }

    pub(super) async fn submit(
        &self,
        caller: Caller,
        command: Command,
        deadline: Instant,
        if_cut_off: IfCutOff,
    ) -> Result<Reply, NodeError> {
        let bytes = command_bytes(&command);
        let (reply, outcome) = oneshot::channel();
        let queued = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let is_full = self.is_full_for(&command, bytes, queued);
        let proposal = Proposal {
            caller,
            command,
            bytes,
            deadline,
            if_cut_off,
            reply,
        };
        let sent = if is_full {
            Err(NodeError::TooManyRequests)
        } else {
            self.queue.try_send(proposal).map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => NodeError::TooManyRequests,
                mpsc::error::TrySendError::Closed(_) => NodeError::Stopped,
            })
        };
        if let Err(error) = sent {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(error);
        }
        let outcome = timeout_at(deadline, outcome).await?;
        outcome.unwrap_or(Err(NodeError::Stopped))
    }
}
