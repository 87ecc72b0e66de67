//! Moves a restored cluster on to the clock at its first start.
//!
//! A restore only sets a minimum, because another recovery can run before the restored directory is started. The first leader
//! proposes a [`Jump`] above that minimum, and no member admits clients before it has applied that entry.

use bytes::Bytes;
use quorate_archive::revisions::first_unused;
use quorate_base::env::Clock;
use quorate_directory::provisional::is_marked;
use quorate_node::Progress;
use quorate_raft::{Consensus, LeaderHint, supported_level};
use quorate_store::mvcc::feature_level;
use quorate_store::state_machine::jump::Jump;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{sleep, timeout};

/// How long a leader waits for a quorum to confirm it, before it tries again.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two looks at the state and the leader.
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Provisional {
    consensus: Consensus,
    clock: Arc<dyn Clock>,
    /// Keeps two callers from proposing a jump each.
    turn: Mutex<()>,
}

impl Provisional {
    pub(crate) fn new(consensus: Consensus, clock: Arc<dyn Clock>) -> Self {
        Self {
            consensus,
            clock,
            turn: Mutex::default(),
        }
    }

    /// Whether this member's state awaits the jump. A cluster that has written keys without it, under an older release,
    /// keeps its history.
    pub(crate) fn is_pending(&self) -> bool {
        let store = self.consensus.store().load();
        let head = store.head();
        head.revision == head.compacted && is_marked(&store)
    }

    /// Like [`Self::leave`], for a member that has a quorum. It reports why it waits.
    pub(crate) async fn ensure_left(&self, progress: &Progress) {
        if self.is_pending() {
            progress.set_stage_with_advice(
                "waiting for the leader to raise the restored revision",
                ". If the leader runs an older release, upgrade it",
            );
            self.leave().await;
        }
    }

    /// Returns once this member has applied the jump, and proposes it whenever this member leads.
    pub(crate) async fn leave(&self) {
        let _turn = self.turn.lock().await;
        let mut leaders = self.consensus.leader_watch();
        while self.is_pending() {
            // A write through the admin socket can get in first, and must not cancel the jump.
            while leaders.hint() == LeaderHint::Me && self.is_marked() {
                self.propose().await;
                sleep(PAUSE).await;
            }
            sleep(PAUSE).await;
        }
    }

    fn is_marked(&self) -> bool {
        is_marked(&self.consensus.store().load())
    }

    /// Makes one attempt. The state shows whether it has worked.
    async fn propose(&self) -> Option<()> {
        // This includes any jump of an earlier leader.
        let at = timeout(CONFIRM_TIMEOUT, self.consensus.read_index()).await;
        let (index, mut applied) = (at.ok()?.ok()?.index, self.consensus.applied());
        applied.wait_for(|applied| *applied >= index).await.ok()?;
        let batch = self.entry()?;
        let (done, outcome) = oneshot::channel();
        let done = move |proposed| drop(done.send(proposed));
        self.consensus.propose(batch, done).await;
        outcome.await.ok()?.ok()?;
        if !self.is_marked() {
            let revision = self.consensus.store().load().revision();
            tracing::info!(revision, "raised the restored revision");
        }
        Some(())
    }

    /// The jump's commands, if the state needs them and can take them.
    fn entry(&self) -> Option<Bytes> {
        let store = self.consensus.store().load();
        if !is_marked(&store) || store.level() < feature_level::FLOOR.min(supported_level()) {
            return None;
        }
        let now_ms = self.clock.unix_ms();
        Jump::after(&store).batch(|known| first_unused(known, now_ms))
    }
}
