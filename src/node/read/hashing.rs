//! Hashes of the whole state. They can take minutes, so they run one at a time on their own thread, and are canceled as
//! soon as their caller leaves.

use super::api::Reads;
use crate::NodeError;
use quorate_base::env::Worker;
use quorate_base::types::Revision;
use quorate_store::mvcc::hash::deep_hash::{DeepHash, deep_hash};
use quorate_store::mvcc::hash::hash_kv::{Abandoned, KvHash, Waiting, hash_kv};
use quorate_store::mvcc::hash::state_hash::state_hash_unless;
use quorate_store::mvcc::{ReadView, RequestError};
use std::sync::Arc;

#[derive(Clone)]
pub struct Hashes {
    pub(crate) reads: Arc<Reads>,
    pub(crate) hasher: Worker,
}

impl Hashes {
    /// etcd's `HashKV` of this member's state at the time the hash starts.
    pub async fn hash_kv(&self, revision: Revision) -> Result<KvHash, NodeError> {
        self.hash(move |view, abandoned| hash_kv(view, revision, abandoned))
            .await
    }

    /// A hash of this member's logical state, and its revision. It is equal on members that applied the same log, but
    /// does not match any hash of etcd's.
    pub async fn state_hash(&self) -> Result<(Revision, u32), NodeError> {
        self.hash(|view, abandoned| {
            let hash = state_hash_unless(view, abandoned)?;
            Ok(hash.map(|[.., a, b, c, d]| (view.revision(), u32::from_be_bytes([a, b, c, d]))))
        })
        .await
    }

    /// A hash of every row at the time the hash starts, for comparison with other members.
    pub(crate) async fn deep_hash(&self) -> Result<DeepHash, NodeError> {
        self.hash(|view, abandoned| deep_hash(view, 0, abandoned))
            .await
    }

    pub(crate) async fn hash<T: Send + 'static>(
        &self,
        hash: impl FnOnce(&ReadView<'_>, &Abandoned) -> Result<Option<T>, RequestError> + Send + 'static,
    ) -> Result<T, NodeError> {
        self.reads.availability.readable().await?;
        let waiting = Waiting::default();
        let abandoned = waiting.abandoned();
        let store = self.reads.replica.store();
        let hash = move || hash(&store.view()?, &abandoned);
        let hashed = self.hasher.run(hash).await;
        drop(waiting);
        match hashed {
            Ok(Ok(Some(hash))) => Ok(hash),
            Ok(Ok(None)) | Err(_) => Err(NodeError::Stopped),
            Ok(Err(RequestError::Refused(refusal))) => Err(NodeError::Refused(refusal)),
            Ok(Err(RequestError::Failed(error))) => {
                tracing::error!(%error, "cannot hash the store");
                Err(NodeError::Corrupt)
            }
        }
    }
}
