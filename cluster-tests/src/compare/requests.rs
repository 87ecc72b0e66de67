//! Short ways to write requests, and to say how they must end.

use crate::door::{Answer, Door};
use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, WatchCreateRequest,
};
use tonic::{Code, Status};

/// A request, with something changed.
pub(crate) fn with<T>(mut request: T, change: impl FnOnce(&mut T)) -> T {
    change(&mut request);
    request
}

pub(crate) fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    with(PutRequest::default(), |put| {
        (put.key, put.value) = (key.into(), value.into());
    })
}

pub(crate) fn leased(key: &'static str, lease: i64) -> PutRequest {
    with(put(key, "x"), |put| put.lease = lease)
}

pub(crate) fn range(key: impl Into<Bytes>, end: impl Into<Bytes>) -> RangeRequest {
    with(RangeRequest::default(), |range| {
        (range.key, range.range_end) = (key.into(), end.into());
    })
}

pub(crate) fn get(key: impl Into<Bytes>) -> RangeRequest {
    range(key, "")
}

/// The first key after all that begin with `prefix`.
pub(crate) fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => Bytes::from_static(b"\0"),
    }
}

/// Every key there is.
pub(crate) fn all() -> RangeRequest {
    range("\0", "\0")
}

pub(crate) fn delete(key: impl Into<Bytes>, end: impl Into<Bytes>) -> DeleteRangeRequest {
    with(DeleteRangeRequest::default(), |delete| {
        (delete.key, delete.range_end) = (key.into(), end.into());
    })
}

pub(crate) fn compact(revision: i64) -> CompactionRequest {
    CompactionRequest {
        revision,
        physical: false,
    }
}

pub(crate) fn grant(id: i64, ttl: i64) -> LeaseGrantRequest {
    LeaseGrantRequest { ttl, id }
}

/// From `start` on; 0: from now on.
pub(crate) fn watch(key: &'static str, end: &'static str, start: i64) -> WatchCreateRequest {
    with(WatchCreateRequest::default(), |watch| {
        (watch.key, watch.range_end) = (key.into(), end.into());
        watch.start_revision = start;
    })
}

/// What can stand in a transaction.
pub(crate) trait Operation {
    fn op(self) -> RequestOp;
}

macro_rules! operations {
    ($($request:ty => $kind:ident,)*) => {
        $(impl Operation for $request {
            fn op(self) -> RequestOp {
                RequestOp { request: Some(Request::$kind(self)) }
            }
        })*
    };
}

operations! {
    PutRequest => RequestPut,
    RangeRequest => RequestRange,
    DeleteRangeRequest => RequestDeleteRange,
    TxnRequest => RequestTxn,
}

/// A transaction without comparisons.
pub(crate) fn just(operations: impl Into<Vec<RequestOp>>) -> TxnRequest {
    with(TxnRequest::default(), |txn| txn.success = operations.into())
}

/// That a key's value compares so.
pub(crate) fn value_is(key: &'static str, result: CompareResult, value: &'static str) -> Compare {
    Compare {
        result: result as i32,
        target: CompareTarget::Value as i32,
        key: key.into(),
        target_union: Some(TargetUnion::Value(value.into())),
        ..Compare::default()
    }
}

/// That a call is refused so.
pub(crate) fn refused<T>(answer: Answer<T>, code: Code, text: &str) -> Result<()> {
    match answer {
        Ok(_) => bail!("it succeeded instead of failing with {code:?}: {text}"),
        Err(status) => is_status(&status, code, text),
    }
}

/// That a status is this one.
pub(crate) fn is_status(status: &Status, code: Code, text: &str) -> Result<()> {
    ensure!(status.code() != Code::Unimplemented, status.clone());
    ensure!(
        status.code() == code && status.message() == text,
        "{:?} {:?} instead of {code:?} {text:?}",
        status.code(),
        status.message()
    );
    Ok(())
}

/// The store's revision, read linearizably.
pub(crate) async fn revision(door: &mut Door) -> Answer<i64> {
    door.get("trap").await.map(|(revision, _)| revision)
}
