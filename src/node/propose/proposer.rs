//! The callers' end of the command queue.

use super::backlog::{BYTES_MAX, Backlog, COMMANDS_MAX, Proposal};
use super::batch::IfCutOff;
use super::batcher::Batcher;
use super::command_size::command_bytes;
use super::intake::Intake;
use crate::NodeError;
use crate::availability::AvailabilityWatch;
use crate::pacing::Pacing;
use parking_lot::Mutex;
use quorate_base::fair_queue::flow;
use quorate_base::memory::Memory;
use quorate_raft::{FORWARDS_MAX, Links, PeerService};
use quorate_store::state_machine::{Caller, Command, Reply};
use std::sync::{Arc, Weak};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

#[derive(Clone)]
pub(crate) struct Proposer {
    /// The batcher owns it, so that the callers hear when that stops.
    backlog: Weak<Mutex<Backlog>>,
    arrived: mpsc::Sender<()>,
    memory: Arc<Memory>,
    pacing: Arc<Pacing>,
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
        let (backlog, (arrived, arrivals)) = (Arc::default(), mpsc::channel(1));
        let proposer = Self {
            backlog: Arc::downgrade(&backlog),
            arrived,
            memory: availability.replica.memory.clone(),
            pacing: availability.replica.pacing.clone(),
        };
        let intake = Intake::new(backlog, arrivals, forwarded, proposer.pacing.clone());
        (proposer, Batcher::new(intake, availability, links))
    }

    /// The number of queued commands, and the limit without the slots for urgent ones.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        (
            self.backlog.upgrade().map_or(0, |it| it.lock().len()),
            COMMANDS_MAX,
        )
    }

    /// The total size of the clients' queued commands.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.backlog
            .upgrade()
            .map_or(0, |it| it.lock().clients.cost())
    }

    /// Queues one command and waits for its reply.
    pub(crate) fn propose(
        &self,
        caller: Caller,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, NodeError>> {
        self.submit("", caller, command, deadline, IfCutOff::Wait)
    }

    pub(super) async fn submit(
        &self,
        remote: &str,
        caller: Caller,
        command: Command,
        deadline: Instant,
        if_cut_off: IfCutOff,
    ) -> Result<Reply, NodeError> {
        let bytes = command_bytes(&command);
        let (reply, outcome) = oneshot::channel();
        let flow = flow(caller.name().unwrap_or(""), remote);
        let pending = (!remote.is_empty()).then(|| self.pacing.begin_write(flow[2], bytes));
        let is_busy = pending.as_ref().is_some_and(|it| it.is_busy);
        let proposal = Proposal {
            caller,
            command,
            bytes,
            busy_cost: if is_busy { bytes } else { 0 },
            deadline,
            if_cut_off,
            reply,
        };
        let bytes_max = self.memory.budget().proposals(BYTES_MAX);
        self.backlog
            .upgrade()
            .ok_or(NodeError::Stopped)?
            .lock()
            .admit(flow, proposal, bytes_max);
        // This fails if the batcher has yet to see an earlier signal.
        self.arrived.try_send(()).ok();
        let outcome = timeout_at(deadline, outcome).await?;
        outcome.unwrap_or(Err(NodeError::Stopped))
    }
}
