//! A Lock or Campaign call's key in the [queue](super::lock_queue), from joining until the call wins or gives up.
//! [`quorate_base::lock_claim`] makes the decisions.

use crate::api::calls::Call;
use crate::api::grpc::stream::Replies;
use crate::api::messages::status;
use crate::api::services::lock_queue::{self, passed_on};
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_base::canary::{Canary, planted};
use quorate_base::env::tasks::{spawn, spawn_on};
use quorate_base::lock_claim::{Claim, SESSION_EXPIRED, Seen, Step, Withdrawal};
use quorate_base::types::{KeyRange, LeaseId, RangeQuery, Revision};
use quorate_node::{Node, NodeError};
use quorate_store::state_machine::command::{CompareTarget, Operation, Txn};
use quorate_store::state_machine::outcome::TxnOutcome;
use quorate_store::state_machine::{Caller, Command, Refusal};
use quorate_store::watch::Interest;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Status;

/// The time for one attempt to withdraw a key, and the pause before the next.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(10);
const WITHDRAW_PAUSE: Duration = Duration::from_secs(1);

/// A call whose key is first in the queue.
pub(in crate::api) struct Winner {
    pub(in crate::api) key: Bytes,
    pub(in crate::api) lease: LeaseId,
    pub(in crate::api) create_revision: Revision,
    /// The store's revision when the key was put or found.
    pub(in crate::api) queued_at: Revision,
    /// The revision at which the key was seen to be first.
    pub(in crate::api) won_at: Revision,
}

/// Joins the queue `name`, waits for the call's turn, and sends the response. Fails as soon as the key is gone. If the
/// key already exists and `value` is set, the key's value is replaced.
pub(in crate::api) async fn acquire<Response: Message>(
    call: &Call,
    name: Bytes,
    lease: LeaseId,
    value: Option<Bytes>,
    replies: &Replies,
    respond: impl FnOnce(Winner) -> Response,
) -> Result<(), Status> {
    let lease = lock_queue::session(call, lease).await?;
    let queued = Arc::new(QueuedKey {
        node: call.node().clone(),
        caller: call.caller.clone(),
        key: lock_queue::key(&name, lease),
        name,
        lease,
        claim: Mutex::new(Claim::new(lease)),
    });
    // The first write succeeds only if the key doesn't exist. Otherwise a delayed first write could overwrite the key
    // of the client's retry, and this call would count as the key's last writer.
    let mut view = queued.write(call, View::default(), value.clone()).await?;
    call.audit_allowed();
    let found_at = view.revision;
    loop {
        let claim = *queued.claim.lock();
        let mut step = claim.next(view.own);
        if planted(Canary::WinsWithoutKey) && value.is_some() && step == Step::Lost {
            step = view.ahead.as_ref().map_or(Step::Won, |_| Step::Wait);
        }
        view = match (step, claim.create_revision()) {
            (Step::Write(_), None) => queued.write(call, view, value.clone()).await,
            (Step::Write(_), Some(_)) => queued.write(call, view, None).await,
            (Step::Wait, Some(create_revision)) => queued.wait(call, view, create_revision).await,
            (Step::Won, Some(create_revision)) => {
                let response = respond(Winner {
                    key: queued.key.clone(),
                    lease,
                    create_revision,
                    queued_at: found_at.max(create_revision),
                    won_at: view.revision,
                });
                if replies.send(&response).await.is_ok() {
                    queued.claim.lock().end();
                }
                return Ok(());
            }
            (Step::Lost, _) | (_, None) => {
                queued.claim.lock().end();
                return Err(Status::unknown(SESSION_EXPIRED));
            }
        }
        .map_err(after_joining)?;
    }
}

/// Rewords a "not served" error. Such an error promises that the call had no effect, which is no longer true once the
/// call's key is in the queue.
fn after_joining(error: Status) -> Status {
    let reason = status::reason(&error);
    if !reason.is_unserved() {
        return error;
    }
    let text = "quorate: this member stopped serving after the call had joined the queue: retry with the same lease";
    status::because(reason, Status::unavailable(text))
}

/// A call's key and the key ahead of it in the queue, at one revision.
#[derive(Clone, Default)]
struct View {
    revision: Revision,
    own: Option<Seen>,
    ahead: Option<Bytes>,
}

impl View {
    /// Reads the responses to [`QueuedKey::reads`].
    fn of(revision: Revision, outcome: TxnOutcome) -> Self {
        let mut pairs = lock_queue::pairs(outcome);
        let ahead = pairs.next().flatten().map(|it| it.key);
        let own = pairs.next().flatten().map(|it| Seen {
            create_revision: it.create_revision,
            mod_revision: it.mod_revision,
            lease: it.lease,
            is_first: ahead.is_none(),
        });
        Self {
            revision,
            own,
            ahead,
        }
    }
}

/// A call's key in the queue. If the client disconnects or gets an error, this value is dropped early. Dropping it
/// withdraws the key, if `claim` allows that.
struct QueuedKey {
    node: Arc<Node>,
    caller: Caller,
    name: Bytes,
    key: Bytes,
    lease: LeaseId,
    claim: Mutex<Claim>,
}

impl QueuedKey {
    /// Two reads: of the key ahead in the queue, and of this call's own key. `create_revision` is that of the call's
    /// key, or `None` if it doesn't exist yet.
    fn reads(&self, create_revision: Option<Revision>) -> Vec<Operation> {
        let own = RangeQuery::latest(KeyRange::single(self.key.clone()));
        let ahead = lock_queue::before(&self.name, create_revision);
        vec![Operation::Range(ahead), Operation::Range(own)]
    }

    /// Puts the key, unless it has changed since `view`.
    async fn write(
        self: &Arc<Self>,
        call: &Call,
        view: View,
        value: Option<Bytes>,
    ) -> Result<View, Status> {
        let before = view.own;
        let value = value.or_else(|| before.is_none().then(Bytes::new));
        let reads = self.reads(before.map(|it| it.create_revision));
        let mut then = reads.clone();
        // Put the key between the two reads. For a new key, the first read finds the last key in the queue, which must
        // not be the new key itself.
        then.insert(1, lock_queue::put(&self.key, value, self.lease));
        let unchanged = CompareTarget::Mod(before.map_or(0, |it| it.mod_revision));
        let txn = Txn {
            failure: reads,
            ..lock_queue::if_equal(&self.key, unchanged, then)
        };
        call.holding(|| async {
            let (queued, command) = (self.clone(), Command::Txn(txn.clone()));
            let remote = call.remote().unwrap_or("").to_owned();
            let deadline = call.next_deadline();
            // A separate task records the write, so that it is withdrawn even if the client disconnects meanwhile.
            let write = spawn(async move {
                let (node, caller) = (&queued.node, &queued.caller);
                let done = lock_queue::propose(node, &remote, caller, command, deadline).await?;
                let (revision, outcome) = lock_queue::of_txn(done)?;
                let succeeded = outcome.succeeded;
                let view = View::of(revision, outcome);
                if let Some(after) = view.own.filter(|_| succeeded) {
                    queued.claim.lock().wrote(before, after);
                }
                Ok(view)
            });
            let stopped = |_| passed_on(&status::failed(NodeError::Stopped, call.deadline));
            write.await.map_err(stopped)?
        })
        .await
    }

    /// Waits until this key changes or the one before it is deleted, and then reads both again.
    async fn wait(
        &self,
        call: &Call,
        view: View,
        create_revision: Revision,
    ) -> Result<View, Status> {
        let interest = |key: Bytes, puts| Interest {
            range: KeyRange::single(key),
            puts,
            deletes: true,
        };
        let ahead = view.ahead.map(|key| interest(key, false));
        let interests = ahead.into_iter().chain([interest(self.key.clone(), true)]);
        let changed = self.node.watches.changed(interests, view.revision + 1);
        let failed = |error| passed_on(&status::failed(error, call.deadline));
        changed.await.map_err(failed)?;
        let reads = self.reads(Some(create_revision));
        let (revision, outcome) = lock_queue::read_together(call, reads).await?;
        Ok(View::of(revision, outcome))
    }
}

impl Drop for QueuedKey {
    fn drop(&mut self) {
        // Without a runtime, the member is shutting down, and the key will expire with its lease.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        let claim = *self.claim.get_mut();
        let Some(withdrawal) = claim.withdrawal() else {
            return;
        };
        let (node, caller, key) = (self.node.clone(), self.caller.clone(), self.key.clone());
        spawn_on(&runtime, async move {
            // Keep trying, because a leftover key would block the queue for as long as its lease is renewed.
            while let Err(error) = withdraw(&node, &caller, &key, claim, withdrawal).await {
                let is_final =
                    matches!(error, NodeError::Refused(why) if why != Refusal::LeaseNotFound);
                if is_final || timeout(WITHDRAW_PAUSE, node.streams_end()).await.is_ok() {
                    tracing::debug!(%error, "cannot leave lock queue; the key stays until its lease expires");
                    return;
                }
            }
        });
    }
}

/// Withdraws a key from the queue. This is safe to repeat, and safe to apply at any later time.
async fn withdraw(
    node: &Node,
    caller: &Caller,
    key: &Bytes,
    claim: Claim,
    withdrawal: Withdrawal,
) -> Result<(), NodeError> {
    let deadline = Instant::now() + WITHDRAW_TIMEOUT;
    let execute = async |command| {
        let reply = node.writes.propose_and_wait(caller, command, deadline);
        reply.await?.result.map(drop).map_err(NodeError::Refused)
    };
    let (unchanged, then) = match withdrawal {
        _ if planted(Canary::CleanupHitsRetry) => {
            let created_at = claim.create_revision().unwrap_or(0);
            (CompareTarget::Create(created_at), lock_queue::delete(key))
        }
        Withdrawal::Delete(at) => (CompareTarget::Mod(at), lock_queue::delete(key)),
        Withdrawal::LetExpire(at) => {
            let (lease, grant) = node.leases.shortest_grant();
            execute(grant).await?;
            (CompareTarget::Mod(at), lock_queue::put(key, None, lease))
        }
    };
    let txn = lock_queue::if_equal(key, unchanged, vec![then]);
    execute(Command::Txn(txn)).await
}
