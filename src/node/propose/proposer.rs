//! The callers' end of the command queue.

use super::batch::{IfCutOff, Tracking};
use super::batcher::Batcher;
use super::command_size::command_bytes;
use super::scheduler::{BYTES_MAX, COMMANDS_MAX, Proposal, Scheduler};
use crate::NodeError;
use crate::availability::AvailabilityWatch;
use crate::pacing::Sender;
use crate::replica::Replica;
use parking_lot::Mutex;
use quorate_base::fair_queue::flow;
use quorate_raft::{ForwardCall, Links};
use quorate_store::state_machine::{Caller, Command, Reply};
use std::sync::{Arc, Weak};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// Where a write comes from.
#[derive(Clone, Copy, Default)]
pub struct Requester<'a> {
    /// The client's address. The write counts toward the share of its connection.
    pub remote: &'a str,
    /// The [ticket](super::Ticket) of the member that has relayed the write.
    pub ticket: Option<u64>,
    /// Whether to keep waiting for the outcome of a write that was proposed before its deadline. The write then fails
    /// with [`NodeError::TimeoutLeaderFail`] if its outcome can never be known.
    pub outlasts_deadline: bool,
}

impl<'a> From<&'a str> for Requester<'a> {
    fn from(remote: &'a str) -> Self {
        Self {
            remote,
            ..Self::default()
        }
    }
}

#[derive(Clone)]
pub(crate) struct Proposer {
    /// A weak reference, because the batcher owns the scheduler. When the batcher stops, the queued commands are
    /// dropped and their callers get an error.
    scheduler: Weak<Mutex<Scheduler>>,
    arrived: mpsc::Sender<()>,
    replica: Arc<Replica>,
}

impl Proposer {
    /// Also returns the batcher, which the caller must run. The batcher also receives the batches that other members
    /// have `forwarded`.
    pub(crate) fn new(
        availability: Arc<AvailabilityWatch>,
        links: Links,
        forwarded: mpsc::Receiver<ForwardCall>,
    ) -> (Self, Batcher) {
        let (scheduler, (arrived, arrivals)) = (Arc::default(), mpsc::channel(1));
        let proposer = Self {
            scheduler: Arc::downgrade(&scheduler),
            arrived,
            replica: availability.replica.clone(),
        };
        (
            proposer,
            Batcher::new(scheduler, arrivals, forwarded, availability, links),
        )
    }

    /// The number of queued commands, and the limit without the slots for urgent ones.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        (
            self.scheduler
                .upgrade()
                .map_or(0, |it| it.lock().own_commands()),
            COMMANDS_MAX,
        )
    }

    /// The total size of this member's queued commands.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.scheduler
            .upgrade()
            .map_or(0, |it| it.lock().own_bytes())
    }

    /// Queues one of this member's own commands, which no alarm or quota can forbid, and waits for its reply.
    pub(crate) async fn propose(
        &self,
        caller: Caller,
        command: Command,
        deadline: Instant,
    ) -> Result<Reply, NodeError> {
        self.replica.wait_for_floor(&command, deadline).await?;
        let requester = Requester::default();
        self.enqueue(requester, caller, command, deadline, IfCutOff::Wait)
            .await
    }

    pub(super) async fn enqueue(
        &self,
        requester: Requester<'_>,
        caller: Caller,
        command: Command,
        deadline: Instant,
        if_cut_off: IfCutOff,
    ) -> Result<Reply, NodeError> {
        let (budget, pacing) = (self.replica.memory.budget(), &self.replica.pacing);
        let bytes = command_bytes(&command);
        let (reply, outcome) = oneshot::channel();
        let flow = flow(caller.name().unwrap_or(""), requester.remote);
        let mut pending =
            (!requester.remote.is_empty()).then(|| pacing.begin_write(flow[2], bytes));
        let proposal = Proposal {
            caller,
            command,
            bytes,
            sender: pending.as_ref().map_or(Sender::Quiet, |it| it.sender),
            deadline,
            if_cut_off,
            tracking: Tracking {
                ticket: requester.ticket,
                outlasts_deadline: requester.outlasts_deadline,
            },
            flow,
            reply,
        };
        let bytes_max = budget.proposals(BYTES_MAX);
        self.scheduler
            .upgrade()
            .ok_or(NodeError::Stopped)?
            .lock()
            .admit(proposal, bytes_max);
        // This fails if the batcher has yet to see an earlier signal.
        self.arrived.try_send(()).ok();
        let outcome = match requester.outlasts_deadline {
            true => outcome.await,
            false => timeout_at(deadline, outcome).await?,
        };
        if let Some(pending) = &mut pending {
            pending.is_answered = matches!(outcome, Ok(Ok(_) | Err(NodeError::TooManyRequests)));
        }
        outcome.unwrap_or(Err(NodeError::Stopped))
    }
}
