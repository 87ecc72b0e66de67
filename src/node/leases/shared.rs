//! What the lease tasks share.

use super::keeper::Keeper;
use crate::NodeError;
use crate::barrier::Barrier;
use crate::propose::Proposer;
use quorate_base::env::Worker;
use quorate_base::types::LeaseMark;
use quorate_raft::Consensus;
use quorate_store::state_machine::{Caller, Command};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(super) struct Shared {
    pub(super) keeper: Arc<Keeper>,
    pub(super) consensus: Consensus,
    pub(super) proposer: Proposer,
    pub(super) barrier: Barrier,
    pub(super) reader: Worker,
    /// The timeout for the commands that this member proposes on its own.
    pub(super) time_limit: Duration,
}

impl Shared {
    /// Writes remaining TTLs to the log. Fails if this member no longer leads in `term`.
    pub(super) async fn checkpoint(
        &self,
        term: u64,
        marks: Vec<LeaseMark>,
    ) -> Result<(), NodeError> {
        let deadline = Instant::now() + self.time_limit;
        let command = Command::LeaseCheckpoint { term, marks };
        let reply = self
            .proposer
            .propose(Caller::Nobody, command, deadline)
            .await?;
        match reply.result {
            Ok(_) => Ok(()),
            Err(_) => Err(NodeError::TimeoutLeaderFail),
        }
    }
}
