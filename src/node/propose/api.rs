//! [`Writes`]: checks a command and takes it through the log.

use super::alarms::AlarmGuard;
use super::batch::IfCutOff;
use super::proposer::{Proposer, Requester};
use crate::NodeError;
use crate::read::Reads;
use quorate_store::state_machine::{Caller, Command, Reply};
use std::sync::Arc;
use tokio::time::Instant;

pub struct Writes {
    pub(crate) reads: Arc<Reads>,
    pub(crate) proposer: Proposer,
    pub(crate) alarms: AlarmGuard,
}

impl Writes {
    pub(crate) fn new(reads: Arc<Reads>, proposer: Proposer) -> Self {
        Self {
            alarms: AlarmGuard::new(reads.clone(), proposer.clone()),
            reads,
            proposer,
        }
    }

    /// The total size of the commands that are queued for a batch.
    pub fn queued_bytes(&self) -> usize {
        self.proposer.queued_bytes()
    }

    /// Executes a validated command, unless the caller's permissions, an alarm or the quota forbid it.
    ///
    /// After an error for which [`NodeError::is_unknown_outcome`] is true, the command may or may not take effect.
    pub fn propose(
        &self,
        caller: &Caller,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, NodeError>> {
        self.propose_from(Requester::default(), caller, command, deadline)
    }

    /// Like [`Self::propose`], for a client's command.
    pub fn propose_from(
        &self,
        requester: Requester<'_>,
        caller: &Caller,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, NodeError>> {
        self.submit(requester, caller, command, deadline, None, IfCutOff::Reject)
    }

    /// Like [`Self::propose`], but for a command that no client would retry on another member. The command waits for a
    /// leader until the deadline, and is forwarded even if this member's disk is full.
    pub async fn propose_and_wait(
        &self,
        caller: &Caller,
        command: Command,
        deadline: Instant,
    ) -> Result<Reply, NodeError> {
        let requester = Requester::default();
        self.submit(requester, caller, command, deadline, None, IfCutOff::Wait)
            .await
    }
}
