//! `v3lockpb.Lock`: mutual exclusion for clients with a lease. See [`super::lock_queue`].
//!
//! A client can lose its lock without noticing, because its lease can expire while it is paused. To fence off a former
//! holder, guard writes with the key's create revision.

use crate::api::calls::Call;
use crate::api::grpc::stream::Replies;
use crate::api::messages::{header, status, validate};
use crate::api::services::lock_queue;
use crate::api::services::queued_key::{Winner, acquire};
use quorate_base::types::KeyRange;
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use quorate_store::state_machine::command::DeleteRange;
use quorate_store::state_machine::{Command, verdict};
use tonic::Status;

/// Waits until the lock is acquired or the client gives up. The call is unary, but runs in its own task, which ends
/// when the client disconnects.
pub(in crate::api) async fn lock(
    call: Call,
    request: LockRequest,
    replies: Replies,
) -> Result<(), Status> {
    let respond = |winner: Winner| LockResponse {
        header: Some(header::at(call.node(), winner.won_at)),
        key: winner.key,
    };
    acquire(&call, request.name, request.lease, None, &replies, respond).await
}

/// Deletes the key, regardless of which client created it. A missing key is not an error.
pub(in crate::api) async fn unlock(
    call: Call,
    request: UnlockRequest,
) -> Result<UnlockResponse, Status> {
    let delete = DeleteRangeRequest {
        key: request.key.clone(),
        ..DeleteRangeRequest::default()
    };
    validate::delete_range(&delete)
        .map_err(|invalid| lock_queue::passed_on(&status::invalid(invalid)))?;
    let range = KeyRange::single(request.key.clone());
    let replica = &call.node().replica;
    let may_read = !replica.is_auth_enabled()
        || verdict::may_read(&replica.auth(), &call.caller, &range).is_ok();
    let revision = if may_read {
        lock_queue::release(&call, &request.key, None).await?
    } else {
        // As in etcd, write permission is enough to unlock. `release` reads the key first, so that a delayed delete
        // can't remove a lock that the caller has acquired again. A caller without read permission can't acquire the
        // lock at all, so a plain delete is safe.
        let prev_kv = false;
        let command = Command::DeleteRange(DeleteRange { range, prev_kv });
        lock_queue::execute(&call, command).await?.0
    };
    Ok(UnlockResponse {
        header: Some(header::at(call.node(), revision)),
    })
}
