//! What [`Node`] offers: a command, carried out.

use crate::node::{Node, NodeError};
use crate::state_machine::{Caller, Command, Reply};
use tokio::time::Instant;

impl Node {
    /// Carries out one command through the log, unless the caller has no right to it, or an alarm or the quota
    /// forbids it. It has been validated.
    ///
    /// # Errors
    /// After [`NodeError::is_unknown_outcome`] errors the command may or may not take effect.
    pub fn propose(
        &self,
        caller: &Caller,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, NodeError>> {
        self.submit(caller, command, deadline, false)
    }

    /// Like [`Self::propose`], for a command that no client would repeat elsewhere: it waits for a leader until the deadline,
    /// and is forwarded even if this member's disk is full.
    pub async fn propose_and_wait(
        &self,
        caller: &Caller,
        command: Command,
        deadline: Instant,
    ) -> Result<Reply, NodeError> {
        self.submit(caller, command, deadline, true).await
    }

    async fn submit(
        &self,
        caller: &Caller,
        command: Command,
        deadline: Instant,
        waits: bool,
    ) -> Result<Reply, NodeError> {
        if !waits {
            self.can_serve().await?;
        }
        let meters = &self.inner.meters;
        let _pending = meters.proposals_pending.raised();
        let proposed = match self.refused(caller, &command, deadline).await {
            Ok(Some(refusal)) => Ok(Reply {
                revision: self.revision(),
                result: Err(refusal),
            }),
            Ok(None) => {
                let proposed = self
                    .inner
                    .proposer
                    .propose(caller.clone(), command, deadline)
                    .await;
                proposed.inspect_err(|error| meters.count_turned_away(*error))
            }
            Err(error) => Err(error),
        };
        if proposed.is_err() {
            meters.proposals_failed.increment();
        }
        proposed
    }
}
