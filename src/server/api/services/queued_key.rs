//! A Lock or Campaign call's key in the [queue](super::lock_queue), from joining until the call wins or gives up.
//! [`quorate_base::lock_claim`] makes the decisions. A call that has to wait is recorded among the
//! [waiters](quorate_store::mvcc::waiters), in case this member can't withdraw its key.

use crate::api::calls::Call;
use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::stream::Replies;
use crate::api::messages::convert::queue_range;
use crate::api::messages::status;
use crate::api::services::lock_queue::{self, Spot, passed_on};
use crate::api::services::withdrawal;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_base::canary::{Canary, planted};
use quorate_base::env::tasks::{spawn, spawn_on};
use quorate_base::lock_claim::{Claim, Company, Obstacle, SESSION_EXPIRED, Seen, Step, View};
use quorate_base::types::{KeyRange, LeaseId, Revision};
use quorate_node::{NodeError, Requester};
use quorate_store::state_machine::command::{CompareTarget, Host, Join, Txn};
use quorate_store::state_machine::{Caller, Command};
use quorate_store::watch::Interest;
use std::future::ready;
use std::sync::Arc;
use tokio::time::{timeout, timeout_at};
use tonic::Status;

const GIVEN_UP: &str = "quorate: the key has left the queue, because a member that served it stopped responding: retry with the \
                        same lease";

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
        spot: Spot {
            node: call.node().clone(),
            key: lock_queue::key(&name, lease),
            name,
            cleanup: call.node().pending_cleanup(),
        },
        caller: call.caller.clone(),
        lease,
        host: call.node().waiters_host(),
        claim: Mutex::new(Claim::new(lease)),
    });
    // The first write succeeds only if the key doesn't exist. Otherwise a delayed first write could overwrite the key
    // of the client's retry, and this call would count as the key's last writer.
    let mut view = queued.write(call, View::default(), value.clone()).await?;
    call.audit_allowed();
    let found_at = view.revision;
    loop {
        let claim = *queued.claim.lock();
        let step = queued.next(call, claim, view.own).await;
        let mut step = step.map_err(after_joining)?;
        if planted(Canary::WinsWithoutKey) && value.is_some() && step == Step::Lost {
            step = view.ahead.as_ref().map_or(Step::Won, |_| Step::Wait);
        }
        view = match (step, claim.create_revision()) {
            (Step::Write(_), None) => queued.write(call, view, value.clone()).await,
            (Step::Write(_), Some(_)) => queued.write(call, view, None).await,
            (Step::Wait, Some(create_revision)) => queued.wait(call, view, create_revision).await,
            (Step::Won, Some(create_revision)) => {
                let response = respond(Winner {
                    key: queued.spot.key.clone(),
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
                let (key, created) = (queued.spot.key.clone(), claim.create_revision());
                return Err(
                    match call.node().was_given_up(key, created.unwrap_or(0)).await {
                        true => Status::unavailable(GIVEN_UP),
                        false => Status::unknown(SESSION_EXPIRED),
                    },
                );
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

/// A call's key in the queue. If the client disconnects or gets an error, this value is dropped early. Dropping it
/// withdraws the key, if `claim` allows that.
struct QueuedKey {
    spot: Spot,
    caller: Caller,
    lease: LeaseId,
    /// `None` if the call's writes don't record it as a waiter.
    host: Option<Host>,
    claim: Mutex<Claim>,
}

impl QueuedKey {
    /// Returns the next step. A recorded waiter can only win once its record is gone.
    async fn next(&self, call: &Call, claim: Claim, own: Option<Seen>) -> Result<Step, Status> {
        let step = claim.next(own);
        // The leader may have given this member up. A rewrite saves the key, unless it is already gone.
        if step == Step::Won
            && self.host.is_some()
            && let Some(written) = claim.waited_since()
            && !lock_queue::win(call, self.spot.key.clone(), written).await?
        {
            return Ok(Step::Write(written));
        }
        Ok(step)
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
        let reads = self.spot.reads(before.map(|it| it.create_revision));
        let mut then = reads.clone();
        // Put the key after the first read. For a new key, that read finds the last key in the queue, which must not be
        // the new key itself.
        then.insert(1, lock_queue::put(&self.spot.key, value, self.lease));
        let unchanged = CompareTarget::Mod(before.map_or(0, |it| it.mod_revision));
        let join = self.host.map(|host| Join {
            key: self.spot.key.clone(),
            queue: queue_range(&self.spot.name),
            host,
        });
        let txn = Txn {
            failure: reads,
            join: join.map(Box::new),
            ..lock_queue::if_equal(&self.spot.key, unchanged, then)
        };
        call.holding(|| async {
            let remote = call.remote().unwrap_or("").to_owned();
            let deadline = call.next_deadline();
            // A separate task records the write, so that it is withdrawn even if the client disconnects meanwhile.
            let write = spawn(self.clone().propose(txn.clone(), before, remote, deadline));
            let stopped = |_| passed_on(&status::failed(NodeError::Stopped, call.deadline));
            write.await.map_err(stopped)?
        })
        .await
    }

    /// Proposes a write, and records it in the claim. If its outcome is still unknown at the deadline, the call fails,
    /// and the write is withdrawn whenever it takes effect.
    async fn propose(
        self: Arc<Self>,
        txn: Txn,
        before: Option<Seen>,
        remote: String,
        deadline: Deadline,
    ) -> Result<View, Status> {
        let (node, caller, from) = (self.spot.node.clone(), self.caller.clone(), remote.clone());
        let mut proposed = Box::pin(async move {
            let requester = Requester {
                outlasts_deadline: true,
                ..Requester::from(from.as_str())
            };
            let command = Command::Txn(txn);
            (node
                .writes
                .propose_from(requester, &caller, command, deadline.at))
            .await
        });
        let failed = |error| passed_on(&status::failed(error, deadline));
        let (spot, claim) = (self.spot.clone(), *self.claim.lock());
        let reply = match timeout_at(deadline.at, &mut proposed).await {
            Ok(Err(error @ NodeError::TimeoutLeaderFail)) => {
                spawn(withdrawal::after_doubt(
                    spot,
                    claim,
                    before,
                    ready(Err(error)),
                ));
                return Err(failed(error));
            }
            Err(_) => {
                spawn(withdrawal::after_doubt(spot, claim, before, proposed));
                return Err(failed(NodeError::Timeout));
            }
            Ok(reply) => reply.map_err(failed)?,
        };
        let done = lock_queue::finish(&spot.node, &remote, &self.caller, reply, deadline).await?;
        let (revision, outcome) = lock_queue::of_txn(done)?;
        let succeeded = outcome.succeeded;
        let view = spot.view(revision, outcome);
        if let Some(after) = view.own.filter(|_| succeeded) {
            self.claim.lock().wrote(before, after);
        }
        Ok(view)
    }

    /// Waits until this key changes or the one before it is deleted, and then reads the queue again. Fails if a key that
    /// isn't a contender's stays in the way.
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
        let ahead = view.ahead.map(|it| interest(it.key, false));
        let interests = ahead
            .into_iter()
            .chain([interest(self.spot.key.clone(), true)]);
        let changed = self.spot.node.watches.changed(interests, view.revision + 1);
        if let Some(obstacle) = &view.obstacle {
            tracing::warn!(%obstacle, "lock or election waits for a key without a lease");
        }
        let patience = view.obstacle.as_ref().and_then(Obstacle::patience);
        let woken = match patience {
            Some(patience) => timeout(patience, changed).await.ok(),
            None => Some(changed.await),
        };
        let failed = |error| passed_on(&status::failed(error, call.deadline));
        let is_woken = woken.transpose().map_err(failed)?.is_some();
        let reads = self.spot.reads(Some(create_revision));
        let (revision, outcome) = lock_queue::read_together(call, reads).await?;
        let now = self.spot.view(revision, outcome);
        match view.obstacle {
            Some(it) if !is_woken && now.obstacle.as_ref() == Some(&it) => {
                Err(Status::unknown(format!("quorate: {it}")))
            }
            _ => Ok(now),
        }
    }
}

impl Drop for QueuedKey {
    fn drop(&mut self) {
        let claim = *self.claim.get_mut();
        // Without a runtime, the member is shutting down, and the key will expire with its lease.
        if claim.withdrawal(Company::Unknown).is_some()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            spawn_on(&runtime, withdrawal::now(self.spot.clone(), claim));
        }
    }
}
