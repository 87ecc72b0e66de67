//! The leader's lease task. It starts the lease clock when this member becomes the leader, revokes expired leases,
//! checkpoints the remaining TTLs of long ones, and stops the clock when the term ends. It also runs the quorum rounds
//! that keep the clock running.

use super::shared::Shared;
use futures_util::future::{Fuse, FusedFuture, FutureExt};
use futures_util::poll;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_base::canary::{Canary, planted};
use quorate_base::mark::reached;
use quorate_base::types::{LeaseId, LeaseMark};
use quorate_raft::{LeaderHint, LeaderWatch};
use quorate_store::lease::Ended;
use quorate_store::state_machine::command::{Command, Fence};
use quorate_store::state_machine::{Caller, Refusal};
use quorate_store::storage::from_memory;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

/// Maximum number of revokes of small leases that are in flight. They share the queue and the batches with all writes,
/// so a mass expiry delays a write by the time it takes to apply this many.
pub(super) const REVOKES_MAX: usize = 128;
/// Maximum number of keys that revokes delete at a time, apart from small leases. Other writes get their turn in between.
/// Kubernetes attaches up to this many events to one lease.
const KEYS_MAX: u32 = 1000;
/// A lease with at most this many keys, such as a lock's, doesn't wait for large ones.
const SMALL_LEASE_KEYS: u32 = 16;
/// Maximum number of leases in one checkpoint.
const MARKS_MAX: usize = 1024;
/// Minimum time between quorum rounds. Leases that expire within it are revoked together.
const TICK: Duration = Duration::from_millis(10);
/// Pause before another attempt to revoke a lease, or to start the clock.
const RETRY: Duration = Duration::from_millis(500);

/// How a piece of the lease task's work has ended.
enum Done {
    /// A small lease was revoked, which frees one of the [`REVOKES_MAX`] slots.
    Small,
    /// The lease is large, with this many keys. Its slot is free again, but it must still wait for its turn to be
    /// revoked.
    Weighed(Ended, u32),
    Other,
}

pub(super) struct Expiry {
    pub(super) shared: Arc<Shared>,
}

impl Expiry {
    pub(super) async fn run(self) {
        let mut leaders = self.shared.consensus.leader_watch();
        loop {
            let (hint, term) = leaders.hint_and_term();
            // Planted bug, here and below: every member expires leases by its own clock, and never stops.
            if hint != LeaderHint::Me && !planted(Canary::LeaseExpiryByLocalClock) {
                leaders.changed(Duration::MAX).await;
                continue;
            }
            if !self.wait_until_applied(term, &mut leaders).await {
                continue;
            }
            match self.begin_term(term).await {
                Some(term) => {
                    self.serve(term, &mut leaders).await;
                    self.shared.keeper.end_term();
                }
                None => leaders.changed(RETRY).await,
            }
        }
    }

    /// Waits until this member has applied its log, including an entry of `term`. Returns false if another term begins first.
    ///
    /// A quorum has stored that entry, so everything acknowledged before is applied too. A read barrier would show the same, but
    /// costs up to two more round trips, and renewals have already waited for the whole election.
    async fn wait_until_applied(&self, term: u64, leaders: &mut LeaderWatch) -> bool {
        let consensus = &self.shared.consensus;
        let (last, mut applied) = (consensus.status().last_log_index, consensus.applied());
        while leaders.hint_and_term().1 == term {
            let at = consensus.store().load().applied();
            if at.is_some_and(|at| at.term == term && Some(at.index) >= last) {
                return true;
            }
            tokio::select! {
                biased;
                Ok(()) = applied.changed() => {}
                () = leaders.changed(RETRY) => {}
            }
        }
        false
    }

    /// Starts the clock. TTLs count from now, not from the election. Returns the term, or `None` if the clock was not started.
    async fn begin_term(&self, term: u64) -> Option<u64> {
        let Shared {
            keeper, consensus, ..
        } = &*self.shared;
        if !consensus.leads(term) && !planted(Canary::LeaseExpiryByLocalClock) {
            return None;
        }
        let store = consensus.store().load_full();
        // A weak reference avoids a cycle, because the keeper holds the store during its term.
        let waker = Arc::downgrade(keeper);
        // Subscribe before reading, so that no change is missed. A change in between is seen twice, which is harmless.
        store.lease_feed().listen(Box::new(move || {
            if let Some(keeper) = waker.upgrade() {
                keeper.wake();
            }
        }));
        let read = store.clone();
        let leases = self.shared.reader.run(move || read.view()?.leases()).await;
        match leases.ok()? {
            Ok(leases) => {
                tracing::info!(term, leases = leases.len(), "started tracking lease expiry");
                keeper.begin_term(term, store, &leases, consensus.timers().election);
                Some(term)
            }
            Err(error) => {
                tracing::error!(%error, "cannot read leases; no lease will expire");
                store.lease_feed().stop_listening();
                None
            }
        }
    }

    /// Runs revokes, checkpoints and quorum rounds until this member no longer leads in `term`.
    async fn serve(&self, term: u64, leaders: &mut LeaderWatch) {
        let Shared {
            keeper, consensus, ..
        } = &*self.shared;
        let keys = Semaphore::new(KEYS_MAX as usize);
        let mut pending_work = FuturesUnordered::new();
        let mut revokes = 0;
        let mut round = pin!(Fuse::terminated());
        let mut earliest_round = Instant::now();
        while (leaders.hint() == LeaderHint::Me && consensus.leads(term))
            || planted(Canary::LeaseExpiryByLocalClock)
        {
            let Ok(due) = keeper.due(term, REVOKES_MAX - revokes, MARKS_MAX) else {
                return;
            };
            revokes += due.ended.len();
            let ended = due.ended.into_iter();
            pending_work.extend(ended.map(|ended| self.revoke_if_small(term, ended).boxed()));
            if !due.marks.is_empty() {
                // Poll once to queue the checkpoint now. A renewal that clears it must be queued after it.
                let mut checkpoint = self.checkpoint(term, due.marks).boxed();
                if poll!(&mut checkpoint).is_pending() {
                    pending_work.push(checkpoint);
                }
            }
            let next_round = due.next_round.map(|next| next.max(earliest_round));
            let is_confirming = !round.is_terminated();
            tokio::select! {
                Some(done) = pending_work.next() => {
                    revokes -= usize::from(!matches!(done, Done::Other));
                    if let Done::Weighed(ended, weight) = done {
                        pending_work.push(self.revoke_in_turn(term, ended, weight, &keys).boxed());
                    }
                }
                () = &mut round, if is_confirming => {}
                () = at(next_round), if !is_confirming => {
                    earliest_round = Instant::now() + TICK;
                    round.set(self.confirm(term).fuse());
                }
                () = keeper.woken() => {}
                () = leaders.changed(Duration::MAX) => {}
            }
        }
    }

    /// Confirms leadership with a quorum. The lease clock must run only while renewals can succeed. So this uses the
    /// same code path as a renewal, unless a quorum has just answered the heartbeats and nothing is unapplied.
    async fn confirm(&self, term: u64) {
        let shared = &*self.shared;
        if shared.consensus.leads(term)
            && let Some(sent) = shared.consensus.current_as_of()
            && shared.keeper.confirm_by_heartbeats(term, sent)
        {
            return;
        }
        let pause = shared.consensus.timers().election / 3;
        // A leader without a quorum must stop sending these rounds, so that the other members can hold an election
        // (invariant 12).
        let quorum_is_lost = async {
            while shared.consensus.status().leader.is_some() {
                sleep(pause).await;
            }
        };
        tokio::select! {
            biased;
            () = quorum_is_lost => {
                reached("lease-clock-stopped");
                shared.keeper.lost_quorum(term);
                sleep(pause).await;
            }
            _ = shared.answer(&[], None) => {}
        }
    }

    async fn revoke_if_small(&self, term: u64, ended: Ended) -> Done {
        reached("lease-expires");
        match self.weight(ended.id).await {
            0 => self.revoke(term, ended).map(|()| Done::Small).await,
            weight => Done::Weighed(ended, weight),
        }
    }

    async fn revoke_in_turn(&self, term: u64, ended: Ended, weight: u32, keys: &Semaphore) -> Done {
        let _turn = keys.acquire_many(weight).await;
        self.revoke(term, ended).await;
        Done::Other
    }

    async fn revoke(&self, term: u64, ended: Ended) {
        let Ended { id, granted_at } = ended;
        let fence =
            (!planted(Canary::LeaseExpiryByLocalClock)).then_some(Fence { term, granted_at });
        let deadline = Instant::now() + self.shared.time_limit;
        let command = Command::LeaseRevoke { id, fence };
        let reply = self
            .shared
            .proposer
            .propose(Caller::Nobody, command, deadline)
            .await;
        let keeper = &self.shared.keeper;
        match reply.map(|reply| reply.result) {
            Ok(Ok(_)) => keeper.revoked(),
            // A client already revoked the lease, or a newer leader is now responsible for it.
            Ok(Err(Refusal::LeaseNotFound | Refusal::Fenced)) => {}
            Ok(Err(_)) | Err(_) => keeper.not_revoked(term, &ended, RETRY),
        }
    }

    /// The number of keys that a lease counts toward [`KEYS_MAX`]. Returns 0 for a small lease. It also returns 0 after
    /// a read error, because applying the revoke will report that error.
    async fn weight(&self, id: LeaseId) -> u32 {
        let store = self.shared.consensus.store();
        let glance = || {
            let store = store.load();
            let view = store.view().ok()?.with_tombstone_limit();
            view.count_keys_of_lease(id, SMALL_LEASE_KEYS + 1).ok()
        };
        let is_small = |keys: u32| keys <= SMALL_LEASE_KEYS;
        if from_memory(glance).flatten().is_some_and(is_small) {
            return 0;
        }
        let store = store.load_full();
        let count = move || store.view().ok()?.count_keys_of_lease(id, KEYS_MAX).ok();
        let keys = self.shared.reader.run(count).await.ok().flatten();
        keys.filter(|it| !is_small(*it)).unwrap_or(0)
    }

    /// Records the remaining TTLs in the log. A lost checkpoint is repeated in five minutes.
    async fn checkpoint(&self, term: u64, marks: Vec<LeaseMark>) -> Done {
        if let Err(error) = self.shared.checkpoint(term, marks).await {
            tracing::debug!(%error, "cannot checkpoint remaining lease TTLs");
        }
        Done::Other
    }
}

async fn at(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}
