//! The queue of keys that implements locks and elections. It uses the same keys as etcd's `client/v3/concurrency`, so
//! users of that package and of these services share one queue.
//!
//! To wait for a lock or for leadership, a client puts the key `NAME/LEASE` (the lease ID in hexadecimal), attached to
//! its lease. Keys are ordered by create revision, and the first one holds the lock. Every other client waits for the
//! key before its own to be deleted, so each event wakes only one waiter. A holder's create revision is greater than
//! that of every earlier holder, which makes it a fencing token (`docs/guarantees.md`). [`super::queued_key`] does the
//! waiting, and this module has the queue's reads and writes.
//!
//! Errors have the code `Unknown` and keep their text. In etcd, these services are clients of the other services, and
//! pass on only the text of their errors.

use crate::api::calls::Call;
use crate::api::calls::rpc::Rule;
use crate::api::grpc::deadline::Deadline;
use crate::api::messages::convert::queue_range;
use crate::api::messages::status;
use crate::api::messages::written;
use bytes::Bytes;
use quorate_base::lock_claim::{Entry, View};
use quorate_base::types::{
    KeyRange, KeyValue, LeaseId, RangeQuery, Revision, SortOrder, SortTarget,
};
use quorate_node::{Node, NodeError, ReadLimits};
use quorate_store::state_machine::command::{
    Compare, CompareTarget, DeleteRange, Operation, Put, Relation, Txn, WaiterChange, WaiterStep,
};
use quorate_store::state_machine::outcome::{OperationResult, TxnOutcome};
use quorate_store::state_machine::{Caller, Command, Outcome, Refusal, Reply};
use std::sync::Arc;
use tokio::sync::watch;
use tonic::Status;

/// The TTL in seconds of the lease granted to a client that doesn't supply one. That lease is not renewed.
const SESSION_TTL: i64 = 60;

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
        loop {
            match node
                .leases
                .renew(&call.caller, lease, call.next_deadline().at)
                .await
            {
                // A contender has come to wait, so a slow answer is no reason to send it away.
                Err(NodeError::Busy) => {}
                renewed => return renewed.map(|_| lease).map_err(failed),
            }
        }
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
pub(in crate::api) fn key(name: &Bytes, lease: LeaseId) -> Bytes {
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

/// A query for the last key created before `create_revision`, or for the last of all.
fn before(name: &Bytes, create_revision: Option<Revision>) -> RangeQuery {
    RangeQuery {
        sort_order: SortOrder::Descend,
        max_create_revision: create_revision.map_or(0, |it| it - 1),
        keys_only: true,
        ..first(name)
    }
}

/// Where a contender's key is.
#[derive(Clone)]
pub(in crate::api) struct Spot {
    pub(in crate::api) node: Arc<Node>,
    pub(in crate::api) name: Bytes,
    pub(in crate::api) key: Bytes,
    /// Keeps the member from stopping while the key may have to be withdrawn.
    pub(in crate::api) cleanup: watch::Receiver<bool>,
}

impl Spot {
    /// The reads for a [`View`]. `create_revision` is that of the contender's key, or `None` if it doesn't exist yet.
    pub(in crate::api) fn reads(&self, create_revision: Option<Revision>) -> Vec<Operation> {
        let own = RangeQuery::latest(KeyRange::single(self.key.clone()));
        let first = RangeQuery {
            keys_only: true,
            ..first(&self.name)
        };
        let reads = [before(&self.name, create_revision), own, first];
        reads.map(Operation::Range).into()
    }

    /// Takes the responses to [`Self::reads`].
    pub(in crate::api) fn view(&self, revision: Revision, outcome: TxnOutcome) -> View {
        let entry = |pair: KeyValue| Entry {
            key: pair.key,
            create_revision: pair.create_revision,
            mod_revision: pair.mod_revision,
            lease: pair.lease,
        };
        View::new(&self.name, revision, pairs(outcome).map(|it| it.map(entry)))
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

/// Runs several reads at one revision.
pub(in crate::api) async fn read_together(
    call: &Call,
    reads: Vec<Operation>,
) -> Result<(Revision, TxnOutcome), Status> {
    call.holding(|| async {
        let txn = Txn {
            compare: Vec::new(),
            success: reads.clone(),
            failure: Vec::new(),
            join: None,
        };
        let deadline = call.next_deadline();
        let (reads, limits) = (&call.node().reads, ReadLimits::until(deadline.at));
        let read = reads.read_only_txn(&call.caller, txn, false, limits).await;
        let (reply, _) = read.map_err(|error| passed_on(&status::failed(error, deadline)))?;
        of_txn(of_reply(call.node(), reply)?)
    })
    .await
}

pub(in crate::api) async fn execute(
    call: &Call,
    command: Command,
) -> Result<(Revision, Outcome), Status> {
    call.holding(|| async {
        let (remote, deadline) = (call.remote().unwrap_or(""), call.next_deadline());
        let reply = propose(call, command.clone(), deadline).await?;
        finish(call.node(), remote, &call.caller, reply, deadline).await
    })
    .await
}

async fn propose(call: &Call, command: Command, deadline: Deadline) -> Result<Reply, Status> {
    let (writes, remote) = (&call.node().writes, call.remote().unwrap_or(""));
    let proposed = writes.propose_from(remote.into(), &call.caller, command, deadline.at);
    (proposed.await).map_err(|error| passed_on(&status::failed(error, deadline)))
}

/// Removes a waiter's record. Returns false if the waiter was abandoned, or its key has changed since `written`.
pub(in crate::api) async fn win(
    call: &Call,
    key: Bytes,
    written: Revision,
) -> Result<bool, Status> {
    let step = WaiterStep::Win;
    let command = Command::Waiter(WaiterChange { key, written, step });
    let reply = call.holding(|| propose(call, command.clone(), call.next_deadline()));
    match reply.await? {
        Reply {
            result: Err(Refusal::KeyNotFound),
            ..
        } => Ok(false),
        reply => of_reply(call.node(), reply).map(|_| true),
    }
}

/// Completes the reads of a command that was applied.
pub(in crate::api) async fn finish(
    node: &Node,
    remote: &str,
    caller: &Caller,
    reply: Reply,
    deadline: Deadline,
) -> Result<(Revision, Outcome), Status> {
    let failed = |error| passed_on(&status::failed(error, deadline));
    let (revision, outcome) = of_reply(node, reply)?;
    // Wait for the outcome even past the deadline. The command may have put a key into the queue, and without the
    // outcome the caller couldn't withdraw that key.
    let finished = node.reads.finish_without_deadline(outcome, caller, remote);
    Ok((revision, finished.await.map_err(failed)?))
}

fn of_reply(node: &Node, reply: Reply) -> Result<(Revision, Outcome), Status> {
    match reply.result {
        Ok(outcome) => Ok((reply.revision, outcome)),
        Err(refusal) => Err(passed_on(&status::refused_write(node, refusal))),
    }
}

async fn transact(call: &Call, txn: Txn) -> Result<(Revision, TxnOutcome), Status> {
    of_txn(execute(call, Command::Txn(txn)).await?)
}

pub(in crate::api) fn of_txn(done: (Revision, Outcome)) -> Result<(Revision, TxnOutcome), Status> {
    match done {
        (revision, Outcome::Txn(outcome)) => Ok((revision, outcome)),
        (_, other) => Err(written::wrong_outcome(&other)),
    }
}

/// The first pair that each read of a transaction found.
fn pairs(outcome: TxnOutcome) -> impl Iterator<Item = Option<KeyValue>> {
    let responses = outcome.responses.into_iter();
    responses.filter_map(|response| match response.result {
        OperationResult::Range(found) => Some(found.kvs.into_iter().next()),
        OperationResult::Put { .. }
        | OperationResult::DeleteRange { .. }
        | OperationResult::Txn(_) => None,
    })
}

/// A transaction that runs `then` if the key's revision equals the one in `target`. A revision of 0 there means that
/// the key must not exist.
pub(in crate::api) fn if_equal(key: &Bytes, target: CompareTarget, then: Vec<Operation>) -> Txn {
    Txn {
        compare: vec![Compare {
            range: KeyRange::single(key.clone()),
            relation: Relation::Equal,
            target,
        }],
        success: then,
        failure: Vec::new(),
        join: None,
    }
}

/// Without a `value`, the key must exist, and keeps its own.
pub(in crate::api) fn put(key: &Bytes, value: Option<Bytes>, lease: LeaseId) -> Operation {
    Operation::Put(Put {
        key: key.clone(),
        ignore_value: value.is_none(),
        value: value.unwrap_or_default(),
        lease,
        prev_kv: false,
        ignore_lease: false,
    })
}

pub(in crate::api) fn delete(key: &Bytes) -> Operation {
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
    let then = vec![put(key, Some(value), lease)];
    let txn = if_equal(key, CompareTarget::Create(create_revision), then);
    let (revision, outcome) = transact(call, txn).await?;
    Ok(outcome.succeeded.then_some(revision))
}

/// Deletes a key. If `create_revision` is set, the key is deleted only if it was created at that revision.
///
/// The call first reads the key, and makes the delete conditional on its mod revision. So if the client gives up and
/// acquires the lock again, a delete that arrives late leaves the key alone.
pub(in crate::api) async fn release(
    call: &Call,
    key: &Bytes,
    create_revision: Option<Revision>,
) -> Result<Revision, Status> {
    let own = RangeQuery::latest(KeyRange::single(key.clone()));
    let (_, mut found) = read(call, own.clone()).await?;
    let create_revision = create_revision.or(found.as_ref().map(|it| it.create_revision));
    let is_meant = |pair: &KeyValue| Some(pair.create_revision) == create_revision;
    loop {
        // With nothing to delete, the transaction still checks the caller's permission.
        let read_at = found.filter(is_meant).map_or(0, |it| it.mod_revision);
        let txn = Txn {
            failure: vec![Operation::Range(own.clone())],
            ..if_equal(key, CompareTarget::Mod(read_at), vec![delete(key)])
        };
        let (revision, outcome) = transact(call, txn).await?;
        found = pairs(outcome).next().flatten();
        if !found.as_ref().is_some_and(is_meant) {
            return Ok(revision);
        }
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
