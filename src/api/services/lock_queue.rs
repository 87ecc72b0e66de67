//! The queue of keys behind locks and elections. The keys are those of etcd's
//! `client/v3/concurrency`, so that its users and ours wait in one queue.
//!
//! A client that wants the lock, or to lead, puts a key `NAME/LEASE` (the lease in hexadecimal), which
//! is deleted with the lease. The keys are served in the order of their create revisions. The first one
//! holds the lock; every other client waits until the key before its own is gone, so one event wakes one
//! waiter. The create revision of a holder's key is larger than that of any holder before it: that makes
//! it a fencing token (`docs/operations.md`).
//!
//! All refusals are `Unknown`, with the text of what went wrong: in etcd these services are clients of
//! the others, and pass on their errors as text.

use crate::api::calls::Call;
use crate::api::calls::rpc::Rule;
use crate::api::grpc::deadline::Deadline;
use crate::api::messages::convert::queue_range;
use crate::api::messages::status;
use crate::api::services::kv;
use crate::node::{Node, NodeError};
use crate::state_machine::command::{
    Compare, CompareTarget, DeleteRange, Operation, Put, Relation, Txn,
};
use crate::state_machine::outcome::{OperationResult, TxnOutcome};
use crate::state_machine::{Caller, Command, Outcome};
use crate::types::{KeyRange, KeyValue, LeaseId, RangeQuery, Revision, SortOrder, SortTarget};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// Seconds of the lease of a client that names none. It is not kept alive.
const SESSION_TTL: i64 = 60;
/// How long to go on trying to delete the key of a client that left; after that its lease does it.
const WITHDRAW_PATIENCE: Duration = Duration::from_secs(10);

/// The same refusal, as these services say it.
pub(in crate::api) fn passed_on(status: &Status) -> Status {
    Rule::PassedOn.said(status.clone())
}

/// The lease of a key: the one that the client named, renewed, or a new one. A lease that does not exist
/// is found out by the first put.
pub(in crate::api) async fn session(call: &Call, lease: LeaseId) -> Result<LeaseId, Status> {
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
        .grant(&call.caller, 0, SESSION_TTL, deadline.at)
        .await;
    let (id, _, reply) = granted.map_err(failed)?;
    match reply.result {
        Ok(_) => Ok(id),
        Err(refusal) => Err(passed_on(&status::refused(refusal))),
    }
}

/// The key of a lease in the queue `name`, as Go's `%x` writes it.
fn key(name: &Bytes, lease: LeaseId) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, lease.as_bytes()].concat().into()
}

/// The first in the queue.
pub(in crate::api) fn first(name: &Bytes) -> RangeQuery {
    RangeQuery {
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeQuery::latest(queue_range(name))
    }
}

/// The last of those before `create_revision`.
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
    let deadline = call.next_deadline();
    let read = call
        .node()
        .reads
        .range(&call.caller, query, false, deadline.at)
        .await;
    let (revision, found) = read.map_err(|error| passed_on(&status::failed(error, deadline)))?;
    Ok((revision, found.kvs.into_iter().next()))
}

pub(in crate::api) async fn carry_out(
    call: &Call,
    command: Command,
) -> Result<(Revision, Outcome), Status> {
    propose(call.node(), &call.caller, command, call.next_deadline()).await
}

async fn propose(
    node: &Node,
    caller: &Caller,
    command: Command,
    deadline: Deadline,
) -> Result<(Revision, Outcome), Status> {
    let proposed = node.writes.propose(caller, command, deadline.at).await;
    let reply = proposed.map_err(|error| passed_on(&status::failed(error, deadline)))?;
    match reply.result {
        Ok(outcome) => Ok((reply.revision, outcome)),
        Err(refusal) => Err(passed_on(&status::refused(refusal))),
    }
}

async fn transact(call: &Call, txn: Txn) -> Result<(Revision, TxnOutcome), Status> {
    of_txn(carry_out(call, Command::Txn(txn)).await?)
}

fn of_txn(done: (Revision, Outcome)) -> Result<(Revision, TxnOutcome), Status> {
    match done {
        (revision, Outcome::Txn(outcome)) => Ok((revision, outcome)),
        (_, other) => Err(kv::wrong_outcome(&other)),
    }
}

/// `then`, if the key was created at `create_revision` (0: if there is none).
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

/// Puts another value at a key, if it is still the one that was created at `create_revision`. Answers the
/// revision, if it is.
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

/// Deletes a key, if it is still the one that was created at `create_revision`.
pub(in crate::api) async fn resign(
    call: &Call,
    key: &Bytes,
    create_revision: Revision,
) -> Result<Revision, Status> {
    let txn = if_created_at(key, create_revision, vec![delete(key)]);
    Ok(transact(call, txn).await?.0)
}

/// A key in the queue. If it is dropped before it is [`Self::keep`]t, it is deleted: its client left, or
/// got an error.
pub(in crate::api) struct QueuedKey {
    node: Arc<Node>,
    caller: Caller,
    name: Bytes,
    pub(in crate::api) key: Bytes,
    pub(in crate::api) create_revision: Revision,
    /// The store's revision when the key was put, or found.
    pub(in crate::api) queued_at: Revision,
    /// What was there already for this lease: a client that asks twice has one key.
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
        let (node, caller) = (call.node().clone(), call.caller.clone());
        // In a task of its own, so that a client that leaves during the put still has its key deleted.
        let put = Self::put_for(node, caller, call.next_deadline(), name, lease, value);
        let stopped = |_| passed_on(&status::failed(NodeError::Stopped, call.deadline));
        tokio::spawn(put).await.map_err(stopped)?
    }

    async fn put_for(
        node: Arc<Node>,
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
            of_txn(propose(&node, &caller, Command::Txn(txn), deadline).await?)?;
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

    /// Waits until it is the first. Whether it had to wait.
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

    /// Whether it is still there, and at which revision of the store. Its lease may have ended.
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
        // Without a runtime the member is ending, and the lease deletes the key.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        if self.kept {
            return;
        }
        let (node, caller) = (self.node.clone(), self.caller.clone());
        let txn = if_created_at(&self.key, self.create_revision, vec![delete(&self.key)]);
        runtime.spawn(async move {
            let deadline = Instant::now() + WITHDRAW_PATIENCE;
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
    fn keys_are_those_of_etcds_clients() {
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
