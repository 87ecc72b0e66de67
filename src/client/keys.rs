//! Convenience methods for a single key, which need no request struct. Keys and values are strings or bytes.

use super::error::{ClientError, WriteError};
use super::fields::{copy, revision_of, span};
use super::kv::Kv;
use super::prefix::Prefix;
use super::retry::{Client, Repeat};
use super::transaction::{Check, Is, Op};
use bytes::Bytes;
use quorate_base::types::{LeaseId, Revision};
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse};
use quorate_proto::mvccpb::KeyValue;
use tonic::Status;

impl Client {
    /// A view of the keys under `prefix`. It is a client that adds the prefix to every key that it sends, and removes it
    /// from every key that it returns. Views share their client's connections, and can be nested.
    ///
    /// Calls that manage the cluster, such as those for permissions, quotas and compactions, ignore the prefix.
    #[must_use]
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Self {
        let mut view = self.clone();
        view.prefix = Prefix(self.prefix.join(prefix));
        view
    }

    /// Puts a key, and returns the write's revision. [`Self::put`] takes a whole request instead.
    pub async fn set(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Revision, WriteError> {
        self.set_leased(key, value, 0).await
    }

    pub(super) async fn set_leased(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<Revision, WriteError> {
        let request = PutRequest {
            key: copy(key),
            value: copy(value),
            lease,
            ..PutRequest::default()
        };
        let send = async |mut kv: Kv, request| kv.put(request).await;
        let response = self.persist(Repeat::UnlessSent, request, send).await?;
        Ok(revision_of(response.header))
    }

    /// Reads a key's latest value, or `None` if it doesn't exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, ClientError> {
        Ok(self.read_key(copy(key)).await?.kvs.pop())
    }

    pub(super) async fn read_key(&self, key: Bytes) -> Result<RangeResponse, ClientError> {
        let request = RangeRequest {
            key,
            ..RangeRequest::default()
        };
        self.hedged(|| self.read(request.clone())).await
    }

    /// Deletes a key, and returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, WriteError> {
        Ok(self.delete_span((copy(key), Bytes::new())).await? > 0)
    }

    /// Deletes all keys with a prefix, and returns their number. An empty prefix is rejected, because it is usually a
    /// setting that is missing.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<i64, WriteError> {
        if prefix.as_ref().is_empty() {
            let text = "the prefix is empty. To delete every key, call delete_all";
            return Err(WriteError::NotApplied(
                Status::invalid_argument(text).into(),
            ));
        }
        self.delete_span(span(prefix)).await
    }

    /// Deletes every key in the cluster, or in the view, and returns their number.
    pub async fn delete_all(&self) -> Result<i64, WriteError> {
        self.delete_span(span("")).await
    }

    async fn delete_span(&self, (key, range_end): (Bytes, Bytes)) -> Result<i64, WriteError> {
        let request = DeleteRangeRequest {
            key,
            range_end,
            ..DeleteRangeRequest::default()
        };
        let send = async |mut kv: Kv, request| kv.delete_range(request).await;
        Ok(self
            .persist(Repeat::UnlessSent, request, send)
            .await?
            .deleted)
    }

    /// Puts a key unless it exists, and returns whether it did.
    pub async fn create(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, WriteError> {
        let create = self.transaction().when(Check::missing(&key));
        Ok(create.then(Op::put(key, value)).commit().await?.succeeded)
    }

    /// Replaces a key's value if it is `old`, and returns whether it did. The key keeps its lease.
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        old: impl AsRef<[u8]>,
        new: impl AsRef<[u8]>,
    ) -> Result<bool, WriteError> {
        let swap = self.transaction().when(Check::value(&key, Is::Equal, old));
        Ok(swap.then(Op::replace(key, new)).commit().await?.succeeded)
    }
}
