//! Builds transactions: if all checks hold, one list of operations runs, and otherwise another.

use super::error::WriteError;
use super::fields::{copy, revision_of, span};
use super::kv::Kv;
use super::retry::{Client, Repeat};
use bytes::Bytes;
use quorate_base::types::{LeaseId, Revision};
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;

pub use quorate_proto::etcdserverpb::compare::CompareResult as Is;

/// A condition of a transaction.
#[derive(Clone, Debug)]
pub struct Check(pub Compare);

impl Check {
    fn new(key: impl AsRef<[u8]>, is: Is, target: CompareTarget, wanted: TargetUnion) -> Self {
        Self(Compare {
            key: copy(key),
            result: is.into(),
            target: target.into(),
            target_union: Some(wanted),
            ..Compare::default()
        })
    }

    /// It never holds for a key that doesn't exist.
    pub fn value(key: impl AsRef<[u8]>, is: Is, value: impl AsRef<[u8]>) -> Self {
        let value = TargetUnion::Value(copy(value));
        Self::new(key, is, CompareTarget::Value, value)
    }

    /// The revision of the key's latest write, or 0 if it doesn't exist.
    pub fn mod_revision(key: impl AsRef<[u8]>, is: Is, revision: Revision) -> Self {
        let revision = TargetUnion::ModRevision(revision);
        Self::new(key, is, CompareTarget::Mod, revision)
    }

    /// The revision at which the key was created, or 0 if it doesn't exist.
    pub fn create_revision(key: impl AsRef<[u8]>, is: Is, revision: Revision) -> Self {
        let revision = TargetUnion::CreateRevision(revision);
        Self::new(key, is, CompareTarget::Create, revision)
    }

    /// How often the key was written since it was created.
    pub fn version(key: impl AsRef<[u8]>, is: Is, version: i64) -> Self {
        let version = TargetUnion::Version(version);
        Self::new(key, is, CompareTarget::Version, version)
    }

    pub fn exists(key: impl AsRef<[u8]>) -> Self {
        Self::create_revision(key, Is::Greater, 0)
    }

    pub fn missing(key: impl AsRef<[u8]>) -> Self {
        Self::create_revision(key, Is::Equal, 0)
    }

    /// The key hasn't been written or deleted since it was read.
    pub fn unchanged(read: &KeyValue) -> Self {
        Self::mod_revision(&read.key, Is::Equal, read.mod_revision)
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug)]
pub struct Op(pub Request);

impl Op {
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::put_with_lease(key, value, 0)
    }

    /// The key is deleted when the lease ends.
    pub fn put_with_lease(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: LeaseId) -> Self {
        Self(Request::RequestPut(PutRequest {
            key: copy(key),
            value: copy(value),
            lease,
            ..PutRequest::default()
        }))
    }

    /// Changes only the value, so the key keeps its lease. The transaction fails if the key doesn't exist.
    pub fn replace(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self(Request::RequestPut(PutRequest {
            key: copy(key),
            value: copy(value),
            ignore_lease: true,
            ..PutRequest::default()
        }))
    }

    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::range((copy(key), Bytes::new()))
    }

    pub fn get_prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::range(span(prefix))
    }

    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::delete_range((copy(key), Bytes::new()))
    }

    /// With an empty prefix, the cluster rejects the whole transaction, as it does for an empty key.
    pub fn delete_prefix(prefix: impl AsRef<[u8]>) -> Self {
        match prefix.as_ref() {
            [] => Self::delete(""),
            prefix => Self::delete_range(span(prefix)),
        }
    }

    /// Deletes every key in the cluster, or in the view.
    pub fn delete_all() -> Self {
        Self::delete_range(span(""))
    }

    fn range((key, range_end): (Bytes, Bytes)) -> Self {
        Self(Request::RequestRange(RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        }))
    }

    fn delete_range((key, range_end): (Bytes, Bytes)) -> Self {
        Self(Request::RequestDeleteRange(DeleteRangeRequest {
            key,
            range_end,
            ..DeleteRangeRequest::default()
        }))
    }
}

impl From<Op> for RequestOp {
    fn from(op: Op) -> Self {
        Self {
            request: Some(op.0),
        }
    }
}

#[derive(Clone)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction<'c> {
    pub(super) client: &'c Client,
    request: TxnRequest,
}

/// The result of a transaction.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Committed {
    /// Whether all checks held.
    pub succeeded: bool,
    pub revision: Revision,
    /// The pairs that its gets have found, in order.
    pub found: Vec<KeyValue>,
    /// The number of keys that it has deleted.
    pub deleted: i64,
}

impl Client {
    pub fn transaction(&self) -> Transaction<'_> {
        Transaction {
            client: self,
            request: TxnRequest::default(),
        }
    }
}

impl Transaction<'_> {
    pub fn when(mut self, check: Check) -> Self {
        self.request.compare.push(check.0);
        self
    }

    /// Adds an operation that runs if all checks hold.
    pub fn then(mut self, op: Op) -> Self {
        self.request.success.push(op.into());
        self
    }

    /// Adds an operation that runs if a check fails.
    pub fn otherwise(mut self, op: Op) -> Self {
        self.request.failure.push(op.into());
        self
    }

    pub async fn commit(self) -> Result<Committed, WriteError> {
        let send = async |mut kv: Kv, request| kv.txn(request).await;
        let sent = self.client.persist(Repeat::UnlessSent, self.request, send);
        let response = sent.await?;
        let mut committed = Committed {
            succeeded: response.succeeded,
            ..Committed::at(revision_of(response.header))
        };
        let mut left = response.responses;
        left.reverse();
        while let Some(next) = left.pop() {
            match next.response {
                Some(Response::ResponseRange(range)) => committed.found.extend(range.kvs),
                Some(Response::ResponseDeleteRange(range)) => committed.deleted += range.deleted,
                Some(Response::ResponseTxn(inner)) => {
                    left.extend(inner.responses.into_iter().rev());
                }
                Some(Response::ResponsePut(_)) | None => {}
            }
        }
        Ok(committed)
    }
}

impl Committed {
    pub(super) fn at(revision: Revision) -> Self {
        Self {
            succeeded: true,
            revision,
            found: Vec::new(),
            deleted: 0,
        }
    }

    /// The pair that a get has found for this key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&KeyValue> {
        self.found.iter().rfind(|it| it.key == key.as_ref())
    }
}
