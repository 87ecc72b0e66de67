//! [`PrefixQuotas`]: sets and removes the quotas of prefixes.

use crate::NodeError;
use crate::propose::Writes;
use crate::read::Hashes;
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_store::mvcc::prefix_quota::table::Conflict;
use quorate_store::mvcc::{Counted, Quota, Quotas, Refusal, feature_level};
use quorate_store::state_machine::{Caller, Command};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

pub struct PrefixQuotas {
    pub(crate) writes: Arc<Writes>,
    /// Counting a prefix's usage can take as long as hashing the state, so it runs on the hashing thread.
    pub(crate) hashes: Hashes,
    /// Whether this member would compact on a schedule if it led.
    pub compacts: bool,
}

#[derive(Debug)]
pub enum QuotaError {
    /// The cluster's feature level is too low.
    Level,
    Conflict(Conflict),
    Node(NodeError),
}

impl<E: Into<NodeError>> From<E> for QuotaError {
    fn from(error: E) -> Self {
        Self::Node(error.into())
    }
}

impl PrefixQuotas {
    /// All quotas, as of a moment during the call.
    pub async fn current(&self, deadline: Instant) -> Result<Quotas, NodeError> {
        let reads = &self.writes.reads;
        reads.barrier(deadline).await?;
        Ok(reads.replica.store().with_quotas(Quotas::clone))
    }

    /// Sets a quota, and returns it with its usage. `timeout` limits each step except counting the usage, which can
    /// take until `deadline`.
    pub async fn set(
        &self,
        caller: &Caller,
        wanted: Quota,
        timeout: Duration,
        deadline: Instant,
    ) -> Result<Quota, QuotaError> {
        let soon = || deadline.min(Instant::now() + timeout);
        loop {
            let quotas = self.current(soon()).await?;
            if self.writes.reads.replica.store().level() < feature_level::QUOTAS {
                return Err(QuotaError::Level);
            }
            if let Some(conflict) = quotas.conflict(&wanted.prefix) {
                return Err(QuotaError::Conflict(conflict));
            }
            let counted = match quotas.get(&wanted.prefix) {
                // No count is needed, because the state machine keeps the usage of an existing quota. If that quota is
                // removed before the command is applied, `Revision::MIN` is too old to count from. The command is then
                // refused, and the loop retries.
                Some(existing) => Ok(Counted {
                    quota: existing.clone(),
                    revision: Revision::MIN,
                }),
                None => timeout_at(deadline, self.count(&wanted)).await?,
            };
            let outcome = match counted {
                Ok(counted) => self.propose(caller, counted, wanted.limit, soon()).await,
                Err(error) => Err(error),
            };
            match outcome {
                // Retry, because a compaction or another quota change came first.
                Err(NodeError::Refused(Refusal::Compacted | Refusal::QuotaConflict)) => {}
                outcome => return Ok(outcome?),
            }
        }
    }

    async fn count(&self, wanted: &Quota) -> Result<Counted, NodeError> {
        let wanted = wanted.clone();
        let hashes = &self.hashes;
        let counting = hashes.hash(move |view, stop| Ok(Counted::of(view, &wanted, stop)?));
        let mut counted = counting.await?;
        // Each pass counts the writes made during the previous pass, so that little is left to count when the command
        // is applied.
        for _ in 0..2 {
            counted = hashes
                .hash(|view, stop| counted.advance(view, stop))
                .await?;
        }
        Ok(counted)
    }

    async fn propose(
        &self,
        caller: &Caller,
        mut counted: Counted,
        limit: u64,
        deadline: Instant,
    ) -> Result<Quota, NodeError> {
        counted.quota.limit = limit;
        let (quota, command) = (counted.quota.clone(), Command::SetQuota(Box::new(counted)));
        self.writes
            .propose(caller, command, deadline)
            .await?
            .result?;
        Ok(quota)
    }

    /// Returns whether the prefix had a quota.
    pub async fn remove(
        &self,
        caller: &Caller,
        prefix: Bytes,
        deadline: Instant,
    ) -> Result<bool, NodeError> {
        // Propose nothing if there is no such quota. This also keeps the command out of the log while the feature level
        // is too low for it.
        if self.current(deadline).await?.get(&prefix).is_none() {
            return Ok(false);
        }
        let command = Command::RemoveQuota { prefix };
        self.writes
            .propose(caller, command, deadline)
            .await?
            .result?;
        Ok(true)
    }
}
