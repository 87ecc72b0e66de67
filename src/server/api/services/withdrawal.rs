//! Removes the key of a Lock or Campaign that has given up. A leftover key would block its queue for as long as its lease
//! is renewed, so this keeps trying until it succeeds. A member that stops waits a few seconds for that.
//!
//! The member acts under its own name, because the caller's token or permissions may be gone by now. It only undoes what
//! the caller was allowed to write.

use crate::api::services::lock_queue::{self, Spot};
use quorate_base::canary::{Canary, planted};
use quorate_base::lock_claim::{Claim, Company, Entry, Leaver, Seen, View, leave};
use quorate_base::types::Revision;
use quorate_node::{NodeError, ReadLimits};
use quorate_store::state_machine::command::{CompareTarget, Operation, Txn};
use quorate_store::state_machine::{Caller, Command, Outcome, Refusal, Reply};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time for one step of a withdrawal, and the pause after a failure.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_secs(1);

/// Withdraws what the claim has recorded.
pub(super) async fn now(spot: Spot, claim: Claim) {
    let leaving = Leaving {
        spot: &spot,
        claim,
        behind: None,
    };
    persist(&spot, || leave(claim, &leaving)).await;
}

/// Waits for the outcome of a write that its call has given up on, and withdraws it. `before` is the key that the write
/// expects.
pub(super) async fn after_doubt(
    spot: Spot,
    mut claim: Claim,
    before: Option<Seen>,
    outcome: impl Future<Output = Result<Reply, NodeError>>,
) {
    let Some(outcome) = unless_stopped(&spot, outcome).await else {
        return;
    };
    match outcome {
        Ok(Reply {
            revision,
            result: Ok(outcome),
        }) => {
            let finished = spot
                .node
                .reads
                .finish_without_deadline(outcome, &Caller::Member, "");
            if let Ok(Outcome::Txn(outcome)) = finished.await
                && outcome.succeeded
                && let Some(after) = spot.view(revision, outcome).own
            {
                claim.wrote(before, after);
                now(spot, claim).await;
            }
        }
        Err(NodeError::TimeoutLeaderFail) => {
            persist(&spot, || unless_first(&spot, claim, before)).await;
        }
        Ok(_) | Err(_) => {}
    }
}

/// Withdraws a write that this member may have received in a snapshot, which doesn't show who wrote the key.
async fn unless_first(
    spot: &Spot,
    mut claim: Claim,
    before: Option<Seen>,
) -> Result<(), NodeError> {
    let Some(found) = look(spot, None).await?.own else {
        return Ok(());
    };
    loop {
        let view = look(spot, Some(found.create_revision)).await?;
        let Some(seen) = view.own.filter(|it| it.mod_revision == found.mod_revision) else {
            return Ok(());
        };
        claim.may_have_written(before, seen);
        if claim.withdrawal(Company::Unknown).is_none() {
            return Ok(());
        }
        let leaving = Leaving {
            spot,
            claim,
            behind: view.ahead,
        };
        leave(claim, &leaving).await?;
    }
}

async fn look(spot: &Spot, create_revision: Option<Revision>) -> Result<View, NodeError> {
    let txn = Txn {
        compare: Vec::new(),
        success: spot.reads(create_revision),
        failure: Vec::new(),
        join: None,
    };
    let limits = ReadLimits::until(Instant::now() + STEP_TIMEOUT);
    let read = spot
        .node
        .reads
        .read_only_txn(&Caller::Member, txn, false, limits);
    let (reply, _) = read.await?;
    Ok(match reply.result? {
        Outcome::Txn(outcome) => spot.view(reply.revision, outcome),
        _ => View::default(),
    })
}

async fn persist<F>(spot: &Spot, attempt: impl Fn() -> F)
where
    F: Future<Output = Result<(), NodeError>>,
{
    let repeat = async {
        while let Err(error) = attempt().await {
            if matches!(error, NodeError::Stopped) {
                return warn_of_leftover();
            }
            sleep(PAUSE).await;
        }
    };
    unless_stopped(spot, repeat).await;
}

async fn unless_stopped<T>(spot: &Spot, work: impl Future<Output = T>) -> Option<T> {
    let mut cleanup = spot.cleanup.clone();
    tokio::select! {
        biased;
        done = work => return Some(done),
        _ = cleanup.wait_for(|is_over| *is_over) => warn_of_leftover(),
    }
    None
}

fn warn_of_leftover() {
    tracing::warn!("cannot leave lock queue before stopping; the key stays until its lease ends");
}

struct Leaving<'a> {
    spot: &'a Spot,
    claim: Claim,
    /// A key that must still be in the queue.
    behind: Option<Entry>,
}

impl Leaving<'_> {
    async fn execute(&self, command: Command) -> Result<Outcome, NodeError> {
        let (writes, deadline) = (&self.spot.node.writes, Instant::now() + STEP_TIMEOUT);
        let reply = writes.propose_and_wait(&Caller::Member, command, deadline);
        Ok(reply.await?.result?)
    }

    /// Returns whether the key was unchanged.
    async fn if_unchanged(&self, at: Revision, mut then: Operation) -> Result<bool, NodeError> {
        let (key, mut unchanged) = (&self.spot.key, CompareTarget::Mod(at));
        if planted(Canary::CleanupHitsRetry) {
            unchanged = CompareTarget::Create(self.claim.create_revision().unwrap_or(0));
            then = lock_queue::delete(key);
        }
        let mut txn = lock_queue::if_equal(key, unchanged, vec![then]);
        if let Some(ahead) = &self.behind {
            let exists = CompareTarget::Create(ahead.create_revision);
            txn.compare
                .extend(lock_queue::if_equal(&ahead.key, exists, Vec::new()).compare);
        }
        let outcome = self.execute(Command::Txn(txn)).await?;
        Ok(matches!(outcome, Outcome::Txn(it) if it.succeeded))
    }
}

impl Leaver for Leaving<'_> {
    type Error = NodeError;

    async fn company(&self) -> Result<Company, NodeError> {
        Ok(Company::Unknown)
    }

    async fn delete(&self, at: Revision) -> Result<bool, NodeError> {
        self.if_unchanged(at, lock_queue::delete(&self.spot.key))
            .await
    }

    async fn let_expire(&self, at: Revision) -> Result<bool, NodeError> {
        let (lease, grant) = self.spot.node.leases.shortest_grant();
        let moved = async {
            self.execute(grant).await?;
            self.if_unchanged(at, lock_queue::put(&self.spot.key, None, lease))
                .await
        };
        match moved.await {
            Ok(_) => Ok(true),
            Err(NodeError::Refused(Refusal::NoSpace | Refusal::OverQuota { .. })) => Ok(false),
            // The member's own state shows no room, and it can't catch up to confirm that.
            Err(NodeError::DiskFull | NodeError::Behind) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
