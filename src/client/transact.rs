//! Transactions that are written as a function, and counters, which are the simplest of them.

use super::backoff::Backoff;
use super::error::{ClientError, WriteError};
use super::fields::{copy, revision_of};
use super::json::{decode, encode};
use super::retry::Client;
use super::transaction::{Check, Is, Op};
use super::turns::Turn;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::types::{LeaseId, Revision};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::sleep;

/// One attempt of [`Client::transact`]. Its reads see one revision and the attempt's own writes. Its writes stay in
/// memory until the function returns.
#[derive(Clone)]
pub struct Tx {
    pub(super) client: Client,
    draft: Arc<Mutex<Draft>>,
}

#[derive(Default)]
struct Draft {
    /// The revision of all reads, or 0 before the first.
    revision: Revision,
    reads: BTreeMap<Bytes, Option<KeyValue>>,
    /// `None` deletes the key.
    writes: BTreeMap<Bytes, Option<(Bytes, LeaseId)>>,
    /// A read that has failed. The attempt must not commit, even if the function has ignored the error.
    failure: Option<ClientError>,
}

impl Draft {
    fn value(&self, key: &[u8]) -> Option<(Bytes, LeaseId)> {
        match self.writes.get(key) {
            Some(written) => written.clone(),
            None => (self.reads.get(key)?.as_ref()).map(|it| (it.value.clone(), it.lease)),
        }
    }
}

/// The key of a lock or a claim, which must still exist for a transaction to commit.
pub(super) struct Fence {
    pub(super) key: Bytes,
    pub(super) token: Revision,
}

impl Fence {
    pub(super) fn check(&self) -> Check {
        Check::create_revision(&self.key, Is::Equal, self.token)
    }
}

impl Client {
    /// Runs `work`, and applies its writes exactly once, at a moment when everything that it has read is still current.
    ///
    /// If another caller changes one of those keys first, `work` runs again, so it should have no other effects. The
    /// callers of one client then take turns: `work` runs at most twice, unless it moves on to other keys or loses to
    /// another client. If it returns an error, nothing is written.
    ///
    /// If a response is lost, this method finds out whether the writes were applied. The outcome stays
    /// [unknown](WriteError::Unknown) only if the cluster can't be reached for five minutes, or stops accepting this
    /// user, or the receipt is deleted meanwhile. Receipts are short-lived keys under `.receipts/` in this
    /// [view](Self::prefix). If you cancel the call, the writes are applied once or not at all.
    pub async fn transact<T>(
        &self,
        work: impl AsyncFnOnce(Tx) -> Result<T, ClientError> + Clone,
    ) -> Result<T, WriteError> {
        self.run_attempts(None, Turn::default(), work).await
    }

    /// Adds to a counter exactly once, and returns its new value. A counter is a decimal number, and a missing key counts
    /// as 0. The key keeps its lease. In other respects this works like [`Self::transact`].
    pub async fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64, WriteError> {
        let key = copy(key);
        let turn = self.turn(&key).await;
        self.run_attempts(None, turn, async move |t| t.add(key, amount).await)
            .await
    }

    /// Waits for this caller's turn on a key.
    pub(super) async fn turn(&self, key: &[u8]) -> Turn {
        let keys = [self.prefix.join(key)].into();
        self.turns.take(keys, self.timeout).await
    }

    pub(super) async fn run_attempts<T>(
        &self,
        fence: Option<&Fence>,
        mut turn: Turn,
        work: impl AsyncFnOnce(Tx) -> Result<T, ClientError> + Clone,
    ) -> Result<T, WriteError> {
        let mut backoff = Backoff::of_conflicts();
        loop {
            let tx = Tx {
                client: self.clone(),
                draft: Arc::default(),
            };
            let result = Box::pin(work.clone()(tx.clone())).await;
            let mut draft = std::mem::take(&mut *tx.draft.lock());
            let value = match draft.failure.take() {
                Some(error) if error.is_compacted() => {
                    sleep(backoff.next(self.randomness())).await;
                    continue;
                }
                Some(error) => Err(error),
                None => result,
            };
            let value = value.map_err(WriteError::NotApplied)?;
            if Box::pin(self.commit_draft(&draft, fence, &mut turn, &mut backoff)).await? {
                return Ok(value);
            }
        }
    }

    /// Returns `false` after a conflict, once it is time for the next attempt.
    async fn commit_draft(
        &self,
        draft: &Draft,
        fence: Option<&Fence>,
        turn: &mut Turn,
        backoff: &mut Backoff,
    ) -> Result<bool, WriteError> {
        turn.moved();
        if draft.writes.is_empty() && fence.is_none() {
            return Ok(true);
        }
        let mut commit = self.transaction();
        if let Some(fence) = fence {
            commit = commit.when(fence.check()).otherwise(Op::get(&fence.key));
        }
        for (key, read) in &draft.reads {
            let revision = read.as_ref().map_or(0, |it| it.mod_revision);
            commit = commit.when(Check::mod_revision(key, Is::Equal, revision));
        }
        let mut keys = BTreeSet::new();
        for (key, write) in &draft.writes {
            keys.insert(self.prefix.join(key));
            commit = commit.then(match write {
                Some((value, lease)) => Op::put_with_lease(key, value, *lease),
                None => Op::delete(key),
            });
        }
        let mut touched = keys.clone();
        touched.extend(draft.reads.keys().map(|key| self.prefix.join(key)));
        let had_turn = turn.covers(&touched);
        // Even a first attempt waits before it writes, so that it can't defeat another caller's second attempt.
        if !turn.covers(&keys) {
            *turn = Turn::default();
            *turn = self.turns.take(keys, self.timeout).await;
        }
        let outcome = commit.commit_once().await?;
        turn.moved();
        if outcome.succeeded {
            return Ok(true);
        }
        if let Some(fence) = fence
            && outcome.get(&fence.key).map(|it| it.create_revision) != Some(fence.token)
        {
            let lost = ClientError::lost(&self.prefix.show(&fence.key));
            return Err(WriteError::NotApplied(lost));
        }
        if had_turn {
            // The rival is another client. Keeping the turn makes all callers of this one back off.
            sleep(backoff.next(self.randomness())).await;
        } else if !turn.covers(&touched) {
            *turn = Turn::default();
            *turn = self.turns.take(touched, self.timeout).await;
        }
        Ok(false)
    }
}

impl Tx {
    /// The key's value, or `None` if it doesn't exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        let key = copy(key);
        self.load(&key).await?;
        Ok(self.draft.lock().value(&key).map(|(value, _)| value))
    }

    /// Like [`Self::get`], for a value in JSON. That includes counters.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, ClientError> {
        let key = copy(key);
        let value = self.get(&key).await?;
        (value.map(|it| decode(&self.client.prefix, &key, &it))).transpose()
    }

    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let write = Some((copy(value), 0));
        self.draft.lock().writes.insert(copy(key), write);
    }

    pub fn set_json(
        &self,
        key: impl AsRef<[u8]>,
        value: &impl Serialize,
    ) -> Result<(), ClientError> {
        let value = encode(&self.client.prefix, key.as_ref(), value)?;
        self.set(key, value);
        Ok(())
    }

    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.draft.lock().writes.insert(copy(key), None);
    }

    /// Adds to a [counter](Client::add), and returns its new value.
    pub async fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64, ClientError> {
        let (key, prefix) = (copy(key), &self.client.prefix);
        self.load(&key).await?;
        let mut draft = self.draft.lock();
        let (old, lease) = match draft.value(&key) {
            Some((value, lease)) => (decode::<i64>(prefix, &key, &value)?, lease),
            None => (0, 0),
        };
        let new = old.checked_add(amount).ok_or_else(|| {
            ClientError::invalid_value(&prefix.show(&key), "the counter would overflow")
        })?;
        let write = Some((new.to_string().into(), lease));
        draft.writes.insert(key, write);
        Ok(new)
    }

    /// Reads a key into the draft, unless the draft already knows its value.
    async fn load(&self, key: &Bytes) -> Result<(), ClientError> {
        loop {
            let request = {
                let draft = self.draft.lock();
                if draft.writes.contains_key(key) || draft.reads.contains_key(key) {
                    return Ok(());
                }
                RangeRequest {
                    key: key.clone(),
                    revision: draft.revision,
                    ..RangeRequest::default()
                }
            };
            let read = Box::pin(self.client.hedged(|| self.client.read(request.clone()))).await;
            let mut draft = self.draft.lock();
            let mut read = read.inspect_err(|error| draft.failure = Some(error.clone()))?;
            let revision = match request.revision {
                0 => revision_of(read.header),
                revision => revision,
            };
            // If several first reads ran at once, the fastest chose the revision, and the others may have to read again.
            if draft.revision == 0 || draft.revision == revision {
                draft.revision = revision;
                draft.reads.insert(key.clone(), read.kvs.pop());
            }
        }
    }
}
