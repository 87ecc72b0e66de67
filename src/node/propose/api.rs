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
        self.submit(
            Requester::default(),
            caller,
            command,
            deadline,
            IfCutOff::Reject,
        )
    }

    /// Like [`Self::propose`], for a client's command.
    pub fn propose_from(
        &self,
        requester: Requester<'_>,
        caller: &Caller,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, NodeError>> {
        self.submit(requester, caller, command, deadline, IfCutOff::Reject)
    }

    /// Like [`Self::propose`], but for a command that no client would retry on another member. The command waits for a
    /// leader until the deadline, and is forwarded even if this member's disk is full.
    pub async fn propose_and_wait(
        &self,
        caller: &Caller,
        command: Command,
        deadline: Instant,
    ) -> Result<Reply, NodeError> {
        self.submit(
            Requester::default(),
            caller,
            command,
            deadline,
            IfCutOff::Wait,
        )
        .await
    }

    async fn submit(
        &self,
        requester: Requester<'_>,
        caller: &Caller,
        command: Command,
        deadline: Instant,
        if_cut_off: IfCutOff,
    ) -> Result<Reply, NodeError> {
        if if_cut_off == IfCutOff::Reject {
            self.reads.availability.can_serve().await?;
        }
        let meters = &self.reads.replica.meters;
        let _pending = meters.proposals_pending.raised();
        let proposed = match self.alarms.refused(caller, &command, deadline).await {
            Ok(Some(refusal)) => Ok(Reply {
                revision: self.reads.replica.revision(),
                result: Err(refusal),
            }),
            Ok(None) => {
                let proposed = self
                    .proposer
                    .submit(requester, caller.clone(), command, deadline, if_cut_off)
                    .await;
                proposed.inspect_err(|error| meters.count_rejected(*error))
            }
            Err(error) => Err(error),
        };
        if proposed.is_err() {
            meters.proposals_failed.increment();
        }
        proposed
    }
}
