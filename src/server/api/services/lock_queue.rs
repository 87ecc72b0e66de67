//! The queue of keys that implements locks and elections. It uses the same keys as etcd's `client/v3/concurrency`, so
//! users of that package and of these services share one queue.
//!
//! To wait for a lock or for leadership, a client puts the key `NAME/LEASE` (the lease ID in hexadecimal), attached to
//! its lease. Keys are ordered by create revision, and the first one holds the lock. Every other client waits for the
//! key before its own to be deleted, so each event wakes only one waiter. A holder's create revision is greater than
//! that of every earlier holder, which makes it a fencing token (`docs/guarantees.md`).
//!
//! Errors have the code `Unknown` and keep their text. In etcd, these services are clients of the other services, and
//! pass on only the text of their errors.

use crate::api::calls::Call;
use crate::api::calls::rpc::Rule;
use crate::api::grpc::deadline::Deadline;
use crate::api::messages::convert::queue_range;
use crate::api::messages::status;
use crate::api::services::kv;
use bytes::Bytes;
use quorate_base::types::{
    KeyRange, KeyValue, LeaseId, RangeQuery, Revision, SortOrder, SortTarget,
};
use quorate_node::ReadLimits;
use quorate_node::{Node, NodeError};
use quorate_store::state_machine::command::{
    Compare, CompareTarget, DeleteRange, Operation, Put, Relation, Txn,
};
use quorate_store::state_machine::outcome::{OperationResult, TxnOutcome};
use quorate_store::state_machine::{Caller, Command, Outcome};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// The TTL in seconds of the lease granted to a client that doesn't supply one. That lease is not renewed.
const SESSION_TTL: i64 = 60;
/// How long to keep trying to delete a disconnected client's key. After that, the key expires with its lease.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(10);

/// Converts an error to the form that the lock and election services return.
pub(in crate::api) fn passed_on(status: &Status) -> Status {
    Rule::PassedOn.convert_error(status.clone())
}

/// Renews the client's lease, or grants a new one if `lease` is 0. A lease that doesn't exist is detected later, by the
/// first put.
pub(in crate::api) async fn session(call: &Call, lease: LeaseId) -> Result<LeaseId, Status> {
    call.holding(|| renew_or_grant(call, lease)).await
}

async fn renew_or_grant(call: &Call, lease: LeaseId) -> Result<LeaseId, Status> {
    let deadline = call.next_deadline();
    let node = call.node();
    let failed = |error| passed_on(&status::failed(error, deadline));
    if lease != 0 {
        let renewed = node.leases.renew(&call.caller, lease, deadline.at).await;
        renewed.map_err(failed)?;
        return Ok(lease);
    }
    let granted = node
        .leases
        .grant(
            call.remote().unwrap_or(""),
            &call.caller,
            0,
            SESSION_TTL,
            deadline.at,
        )
        .await;
    let (id, _, reply) = granted.map_err(failed)?;
    match reply.result {
        Ok(_) => Ok(id),
        Err(refusal) => Err(passed_on(&status::refused(refusal))),
    }
}

/// A lease's key in the queue `name`. The ID is formatted like Go's `%x`.
fn key(name: &Bytes, lease: LeaseId) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, lease.as_bytes()].concat().into()
}

/// A query for the first key in the queue.
pub(in crate::api) fn first(name: &Bytes) -> RangeQuery {
    RangeQuery {
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeQuery::latest(queue_range(name))
    }
}

/// A query for the last key created before `create_revision`.
fn before(name: &Bytes, create_revision: Revision) -> RangeQuery {
    RangeQuery {
        sort_order: SortOrder::Descend,
        max_create_revision: create_revision - 1,
        keys_only: true,
        ..first(name)
    }
}

pub(in crate::api) async fn read(
    call: &Call,
    query: RangeQuery,
) -> Result<(Revision, Option<KeyValue>), Status> {
    call.holding(|| read_once(call, query.clone())).await
}

async fn read_once(call: &Call, query: RangeQuery) -> Result<(Revision, Option<KeyValue>), Status> {
    let deadline = call.next_deadline();
    let read = call
        .node()
        .reads
        .range(&call.caller, query, false, ReadLimits::until(deadline.at))
        .await;
    let ((revision, found), _) =
        read.map_err(|error| passed_on(&status::failed(error, deadline)))?;
    Ok((revision, found.kvs.into_iter().next()))
}

pub(in crate::api) async fn execute(
    call: &Call,
    command: Command,
) -> Result<(Revision, Outcome), Status> {
    call.holding(|| {
        propose(
            call.node(),
            call.remote().unwrap_or(""),
            &call.caller,
            command.clone(),
            call.next_deadline(),
        )
    })
    .await
}

async fn propose(
    node: &Node,
    remote: &str,
    caller: &Caller,
    command: Command,
    deadline: Deadline,
) -> Result<(Revision, Outcome), Status> {
    let proposed = node
        .writes
        .propose_from(remote, caller, command, deadline.at)
        .await;
    let reply = proposed.map_err(|error| passed_on(&status::failed(error, deadline)))?;
    match reply.result {
        Ok(outcome) => Ok((reply.revision, outcome)),
        Err(refusal) => Err(passed_on(&status::refused(refusal))),
    }
}

async fn transact(call: &Call, txn: Txn) -> Result<(Revision, TxnOutcome), Status> {
    of_txn(execute(call, Command::Txn(txn)).await?)
}

fn of_txn(done: (Revision, Outcome)) -> Result<(Revision, TxnOutcome), Status> {
    match done {
        (revision, Outcome::Txn(outcome)) => Ok((revision, outcome)),
        (_, other) => Err(kv::wrong_outcome(&other)),
    }
}

/// A transaction that runs `then` if the key was created at `create_revision`. 0 means that the key must not exist.
fn if_created_at(key: &Bytes, create_revision: Revision, then: Vec<Operation>) -> Txn {
    Txn {
        compare: vec![Compare {
            range: KeyRange::single(key.clone()),
            relation: Relation::Equal,
            target: CompareTarget::Create(create_revision),
        }],
        success: then,
        failure: Vec::new(),
    }
}

fn put(key: &Bytes, value: Bytes, lease: LeaseId) -> Operation {
    Operation::Put(Put {
        key: key.clone(),
        value,
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn delete(key: &Bytes) -> Operation {
    Operation::DeleteRange(DeleteRange {
        range: KeyRange::single(key.clone()),
        prev_kv: false,
    })
}

/// Updates a key if its create revision is still `create_revision`. Returns the new revision, or `None` if the check
/// failed.
pub(in crate::api) async fn proclaim(
    call: &Call,
    key: &Bytes,
    create_revision: Revision,
    value: Bytes,
    lease: LeaseId,
) -> Result<Option<Revision>, Status> {
    let then = vec![put(key, value, lease)];
    let (revision, outcome) = transact(call, if_created_at(key, create_revision, then)).await?;
    Ok(outcome.succeeded.then_some(revision))
}

/// Deletes a key if its create revision is still `create_revision`.
pub(in crate::api) async fn resign(
    call: &Call,
    key: &Bytes,
    create_revision: Revision,
) -> Result<Revision, Status> {
    let txn = if_created_at(key, create_revision, vec![delete(key)]);
    Ok(transact(call, txn).await?.0)
}

/// A key in the queue. Dropping it without calling [`Self::keep`] deletes the key, because its client has disconnected
/// or got an error.
pub(in crate::api) struct QueuedKey {
    node: Arc<Node>,
    caller: Caller,
    name: Bytes,
    pub(in crate::api) key: Bytes,
    pub(in crate::api) create_revision: Revision,
    /// The store's revision when the key was put or found.
    pub(in crate::api) queued_at: Revision,
    /// The lease's existing key, if there was one. A client that asks twice keeps its place in the queue.
    pub(in crate::api) found: Option<KeyValue>,
    first: bool,
    kept: bool,
}

impl QueuedKey {
    pub(in crate::api) async fn put(
        call: &Call,
        name: Bytes,
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Self, Status> {
        call.holding(|| Self::put_once(call, name.clone(), lease, value.clone()))
            .await
    }

    async fn put_once(
        call: &Call,
        name: Bytes,
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Self, Status> {
        let (node, caller) = (call.node().clone(), call.caller.clone());
        let remote = call.remote().unwrap_or("").to_owned();
        // Run in a separate task, so that the key is still deleted if the client disconnects during the put.
        let put = Self::put_for(
            node,
            remote,
            caller,
            call.next_deadline(),
            name,
            lease,
            value,
        );
        let stopped = |_| passed_on(&status::failed(NodeError::Stopped, call.deadline));
        tokio::spawn(put).await.map_err(stopped)?
    }

    async fn put_for(
        node: Arc<Node>,
        remote: String,
        caller: Caller,
        deadline: Deadline,
        name: Bytes,
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Self, Status> {
        let key = key(&name, lease);
        let mine = Operation::Range(RangeQuery::latest(KeyRange::single(key.clone())));
        let owner = Operation::Range(first(&name));
        let mut txn = if_created_at(&key, 0, vec![put(&key, value, lease), owner.clone()]);
        txn.failure = vec![mine, owner];
        let (queued_at, outcome) =
            of_txn(propose(&node, &remote, &caller, Command::Txn(txn), deadline).await?)?;
        let mut pairs = outcome
            .responses
            .into_iter()
            .map(|response| match response.result {
                OperationResult::Range(found) => found.kvs.into_iter().next(),
                OperationResult::Put { .. }
                | OperationResult::DeleteRange { .. }
                | OperationResult::Txn(_) => None,
            });
        let found = pairs.next().flatten();
        let owner = pairs.next().flatten();
        let create_revision = found
            .as_ref()
            .map_or(queued_at, |found| found.create_revision);
        Ok(Self {
            node,
            caller,
            name,
            key,
            create_revision,
            queued_at,
            found,
            first: owner.is_some_and(|owner| owner.create_revision == create_revision),
            kept: false,
        })
    }

    /// Waits until this key is first in the queue. Returns whether it had to wait.
    pub(in crate::api) async fn wait(&self, call: &Call) -> Result<bool, Status> {
        if self.first {
            return Ok(false);
        }
        loop {
            let (revision, other) = read(call, before(&self.name, self.create_revision)).await?;
            let Some(other) = other else { return Ok(true) };
            let gone = self.node.watches.deleted(other.key, revision + 1).await;
            gone.map_err(|error| passed_on(&status::failed(error, call.deadline)))?;
        }
    }

    /// Returns the store's revision and whether the key still exists. Its lease may have expired.
    pub(in crate::api) async fn is_there(&self, call: &Call) -> Result<(Revision, bool), Status> {
        let query = RangeQuery::latest(KeyRange::single(self.key.clone()));
        let (revision, found) = read(call, query).await?;
        let is_mine = |found: KeyValue| found.create_revision == self.create_revision;
        Ok((revision, found.is_some_and(is_mine)))
    }

    pub(in crate::api) fn keep(&mut self) {
        self.kept = true;
    }
}

impl Drop for QueuedKey {
    fn drop(&mut self) {
        // Without a runtime, the member is shutting down, and the key will expire with its lease.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        if self.kept {
            return;
        }
        let (node, caller) = (self.node.clone(), self.caller.clone());
        let txn = if_created_at(&self.key, self.create_revision, vec![delete(&self.key)]);
        runtime.spawn(async move {
            let deadline = Instant::now() + WITHDRAW_TIMEOUT;
            let withdrawn = node
                .writes.propose_and_wait(&caller, Command::Txn(txn), deadline)
                .await;
            if let Err(error) = withdrawn {
                tracing::debug!(%error, "cannot leave lock queue; the key stays until its lease expires");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_etcd_concurrency_package() {
        let name = Bytes::from_static(b"my/lock");
        assert_eq!(key(&name, 0x1234), "my/lock/1234");
        assert_eq!(key(&name, -3), "my/lock/-3");
        assert_eq!(key(&name, i64::MIN), "my/lock/-8000000000000000");
        assert!(queue_range(&name).contains(b"my/lock/"));
        assert!(!queue_range(&name).contains(b"my/lock"));
        assert!(!queue_range(&name).contains(b"my/lock0"));
        assert_eq!(key(&Bytes::new(), 7), "/7");
    }
}
