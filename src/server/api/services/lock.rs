//! `v3lockpb.Lock`: mutual exclusion for clients with a lease. See [`super::lock_queue`].
//!
//! A client can lose its lock without noticing, because its lease can expire while it is paused. To fence off a former
//! holder, guard writes with the key's create revision.

use crate::api::calls::Call;
use crate::api::grpc::stream::Replies;
use crate::api::messages::{header, status, validate};
use crate::api::services::kv;
use crate::api::services::lock_queue::{self, QueuedKey};
use bytes::Bytes;
use quorate_base::types::KeyRange;
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use quorate_store::state_machine::command::DeleteRange;
use quorate_store::state_machine::{Command, Outcome};
use tonic::Status;

/// Waits until the lock is acquired or the client gives up. The call is unary, but runs in its own task, which ends
/// when the client disconnects.
pub(in crate::api) async fn lock(
    call: Call,
    request: LockRequest,
    replies: Replies,
) -> Result<(), Status> {
    let lease = lock_queue::session(&call, request.lease).await?;
    let mut queued = QueuedKey::put(&call, request.name, lease, Bytes::new()).await?;
    call.audit_allowed();
    let mut revision = queued.queued_at;
    if queued.wait(&call).await? {
        let (seen_at, is_there) = queued.is_there(&call).await?;
        if !is_there {
            return Err(Status::unknown("mutex: session is expired"));
        }
        revision = seen_at;
    }
    let answer = LockResponse {
        header: Some(header::at(call.node(), revision)),
        key: queued.key.clone(),
    };
    if replies.send(&answer).await.is_ok() {
        queued.keep();
    }
    Ok(())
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
    let command = Command::DeleteRange(DeleteRange {
        range: KeyRange::single(request.key),
        prev_kv: false,
    });
    match lock_queue::execute(&call, command).await? {
        (revision, Outcome::DeleteRange { .. }) => Ok(UnlockResponse {
            header: Some(header::at(call.node(), revision)),
        }),
        (_, other) => Err(kv::wrong_outcome(&other)),
    }
}
