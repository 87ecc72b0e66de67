//! Token expiry: members report which tokens are in use, and the leader expires the rest.
//!
//! The state can hold hundreds of thousands of tokens, and applying a command must be quick. So each command names a
//! limited number, and the search for expired ones runs on another thread.

use super::tokens::InUse;
use crate::propose::Proposer;
use quorate_base::env::Worker;
use quorate_raft::{Consensus, Role};
use quorate_store::mvcc::{TokenId, TokenRounds};
use quorate_store::state_machine::{Caller, Command};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of tokens per command and per read. Processing them takes a few milliseconds in an unoptimized build.
const TOKENS_PER_STEP: usize = 200;

pub(super) struct TokenExpiry {
    pub(super) in_use: Arc<InUse>,
    pub(super) consensus: Consensus,
    pub(super) proposer: Proposer,
    pub(super) reader: Worker,
}

impl TokenExpiry {
    /// Runs three rounds per `ttl`, the time for which an unused token stays valid. An idle round writes nothing.
    pub(super) async fn run(self, ttl: Duration) {
        let mut begun = Instant::now();
        loop {
            let left = (ttl / 3).saturating_sub(begun.elapsed());
            let is_time = timeout(left, self.in_use.full()).await.is_err();
            if is_time {
                begun = Instant::now();
            }
            // The next round reports whatever this one could not.
            if let Err(error) = self.turn(is_time).await {
                tracing::debug!(%error, "cannot report token usage");
            }
        }
    }

    /// Reports the tokens that were used on this member. If `is_time` is set, the leader also starts the next expiry
    /// round.
    async fn turn(&self, is_time: bool) -> anyhow::Result<()> {
        let TokenRounds { round, tokens } = self.consensus.store().load().token_rounds();
        for used in self.in_use.unreported(round).chunks(TOKENS_PER_STEP) {
            self.propose_aging(used.to_vec(), None).await?;
            self.in_use.mark_reported(used);
        }
        if !is_time || !self.leads() || tokens == 0 {
            return Ok(());
        }
        self.propose_aging(Vec::new(), Some(round + 1)).await?;
        self.sweep().await
    }

    fn leads(&self) -> bool {
        self.consensus.status().role == Role::Leader
    }

    async fn propose_aging(
        &self,
        used: Vec<(TokenId, u64)>,
        next: Option<u64>,
    ) -> anyhow::Result<()> {
        let command = Command::AgeTokens { used, next };
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        self.proposer
            .propose(Caller::Nobody, command, deadline)
            .await?;
        Ok(())
    }

    /// Removes expired tokens. If leadership moves meanwhile, the new leader finishes in its next round.
    async fn sweep(&self) -> anyhow::Result<()> {
        let mut after = None;
        while self.leads() {
            let store = self.consensus.store().load_full();
            let round = store.token_rounds().round;
            let page = self
                .reader
                .run(move || store.tokens(after.as_ref(), TOKENS_PER_STEP))
                .await??;
            let over = page.iter().filter(|(_, token)| token.is_over(round));
            let over: Vec<_> = over.map(|(id, token)| (*id, token.round)).collect();
            if !over.is_empty() {
                self.propose_aging(over, None).await?;
            }
            match page.last() {
                Some((id, _)) => after = Some(*id),
                None => break,
            }
        }
        Ok(())
    }
}
