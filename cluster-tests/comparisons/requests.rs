//! Shorthand for building requests and checking their errors.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use lab_runs::member_client::{Answer, MemberClient};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, WatchCreateRequest,
};
use tonic::{Code, Status};

/// Applies `change` to a request and returns it.
pub fn with<T>(mut request: T, change: impl FnOnce(&mut T)) -> T {
    change(&mut request);
    request
}

pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    with(PutRequest::default(), |put| {
        (put.key, put.value) = (key.into(), value.into());
    })
}

pub fn leased(key: &'static str, lease: i64) -> PutRequest {
    with(put(key, "x"), |put| put.lease = lease)
}

pub fn range(key: impl Into<Bytes>, end: impl Into<Bytes>) -> RangeRequest {
    with(RangeRequest::default(), |range| {
        (range.key, range.range_end) = (key.into(), end.into());
    })
}

pub fn get(key: impl Into<Bytes>) -> RangeRequest {
    range(key, "")
}

/// The first key after all keys that begin with `prefix`.
pub(crate) fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => Bytes::from_static(b"\0"),
    }
}

/// A range over all keys.
pub(crate) fn all() -> RangeRequest {
    range("\0", "\0")
}

pub fn delete(key: impl Into<Bytes>, end: impl Into<Bytes>) -> DeleteRangeRequest {
    with(DeleteRangeRequest::default(), |delete| {
        (delete.key, delete.range_end) = (key.into(), end.into());
    })
}

pub fn compact(revision: i64) -> CompactionRequest {
    CompactionRequest {
        revision,
        physical: false,
    }
}

pub fn grant(id: i64, ttl: i64) -> LeaseGrantRequest {
    LeaseGrantRequest { ttl, id }
}

/// A watch from revision `start`, or from now if it is 0.
pub fn watch(key: &'static str, end: &'static str, start: i64) -> WatchCreateRequest {
    with(WatchCreateRequest::default(), |watch| {
        (watch.key, watch.range_end) = (key.into(), end.into());
        watch.start_revision = start;
    })
}

/// A request that can be part of a transaction.
pub trait Operation {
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
pub fn just(operations: impl Into<Vec<RequestOp>>) -> TxnRequest {
    with(TxnRequest::default(), |txn| txn.success = operations.into())
}

/// A comparison of a key's value.
pub fn value_is(key: &'static str, result: CompareResult, value: &'static str) -> Compare {
    Compare {
        result: result as i32,
        target: CompareTarget::Value as i32,
        key: key.into(),
        target_union: Some(TargetUnion::Value(value.into())),
        ..Compare::default()
    }
}

/// Checks that a call failed with this code and text.
pub(crate) fn refused<T>(answer: Answer<T>, code: Code, text: &str) -> Result<()> {
    match answer {
        Ok(_) => {
            // Derive the RPC's name from its response type, such as `tonic::Response<etcdserverpb::TxnResponse>`.
            let response = std::any::type_name::<T>().trim_end_matches('>');
            let name = response.rsplit("::").next().unwrap_or_default();
            let name = name.trim_end_matches("Response");
            bail!("the {name} request succeeded, but etcd rejects it with {code:?}: {text}")
        }
        Err(status) => is_status(&status, code, text),
    }
}

/// Checks that a status has this code and text.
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
pub(crate) async fn revision(client: &mut MemberClient) -> Answer<i64> {
    client.get("trap").await.map(|(revision, _)| revision)
}
