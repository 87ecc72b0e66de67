//! The lives of tokens: the members tell the cluster which are in use, and the leader ends the others.
//!
//! The state may hold hundreds of thousands, and no command may take long where it is applied. So each names a part of
//! them, and those that are over are looked for beside, on the readers' thread.

use super::Doorkeeper;
use crate::env::Worker;
use crate::mvcc::{TokenId, TokenRounds, feature_level};
use crate::node::propose::Proposer;
use crate::raft::{Consensus, Role};
use crate::state_machine::{Caller, Command};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// For a command of this member's own.
const PATIENCE: Duration = Duration::from_secs(5);
/// Tokens that one command names, or one look reads: some milliseconds in a build without optimisations.
const PART: usize = 200;

/// Once each third of a token's time, and none where there is nothing to say.
pub(in crate::node) async fn age_tokens(
    doorkeeper: Arc<Doorkeeper>,
    consensus: Consensus,
    proposer: Proposer,
    readers: Worker,
) {
    let aging = Aging {
        doorkeeper,
        consensus,
        proposer,
        readers,
    };
    let third = aging.doorkeeper.token_ttl / 3;
    let mut begun = Instant::now();
    loop {
        let early = timeout(
            third.saturating_sub(begun.elapsed()),
            aging.doorkeeper.in_use.full(),
        );
        let is_time = early.await.is_err();
        if is_time {
            begun = Instant::now();
        }
        // The next third says what was not heard.
        if let Err(error) = aging.turn(is_time).await {
            tracing::debug!(%error, "cannot report token usage");
        }
    }
}

struct Aging {
    doorkeeper: Arc<Doorkeeper>,
    consensus: Consensus,
    proposer: Proposer,
    readers: Worker,
}

impl Aging {
    /// Tells which tokens were used here. If it `is_time`, and this member leads, it begins the next round of all lives.
    async fn turn(&self, is_time: bool) -> anyhow::Result<()> {
        let TokenRounds { round, tokens } = self.consensus.store().load().token_rounds();
        let in_use = &self.doorkeeper.in_use;
        for used in in_use.untold(round).chunks(PART) {
            self.tell(used.to_vec(), None).await?;
            in_use.were_told(used);
        }
        if !is_time || !self.leads() || tokens == 0 {
            return Ok(());
        }
        self.tell(Vec::new(), Some(round + 1)).await?;
        self.sweep().await
    }

    fn leads(&self) -> bool {
        self.consensus.status().role == Role::Leader
    }

    async fn tell(&self, used: Vec<(TokenId, u64)>, next: Option<u64>) -> anyhow::Result<()> {
        let command = Command::AgeTokens { used, next };
        let deadline = Instant::now() + PATIENCE;
        self.proposer
            .propose(Caller::Nobody, command, deadline)
            .await?;
        Ok(())
    }

    /// Names the tokens that are over, which ends them. If somebody else leads before that is done, his next round does it.
    async fn sweep(&self) -> anyhow::Result<()> {
        let mut after = None;
        while self.leads() {
            let store = self.consensus.store().load_full();
            if store.level() < feature_level::SWEPT_TOKENS {
                break;
            }
            let round = store.token_rounds().round;
            let page = self
                .readers
                .run(move || store.tokens(after.as_ref(), PART))
                .await??;
            let over = page.iter().filter(|(_, token)| token.is_over(round));
            let over: Vec<_> = over.map(|(id, token)| (*id, token.round)).collect();
            if !over.is_empty() {
                self.tell(over, None).await?;
            }
            match page.last() {
                Some((id, _)) => after = Some(*id),
                None => break,
            }
        }
        Ok(())
    }
}
