//! A read-modify-write that never applies twice, and never hides an unknown outcome.

use super::backoff::Backoff;
use super::error::WriteError;
use super::feed::Change;
use super::fields::{copy, revision_of};
use super::retry::Client;
use super::transaction::{Check, Op, Transaction};
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_proto::mvccpb::KeyValue;
use tokio::time::timeout_at;

impl Client {
    /// Replaces a key's value with what `change` makes of it, and returns the new value. If another client writes the key first,
    /// `change` is called again. It gets `None` for a missing key, and returns `None` to write nothing. The key keeps its lease.
    /// Unlike [`Self::transact`], it writes no other key.
    ///
    /// If a response is lost, this method finds out whether the write was applied, which can take another timeout. The
    /// outcome stays [unknown](WriteError::Unknown) in two cases: the call was creating the key, or the key's next
    /// value equals the value that was sent, which another client could have written too.
    pub async fn update<V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&KeyValue>) -> Option<V>,
    ) -> Result<Option<Bytes>, WriteError> {
        let (key, mut known) = (copy(key), None);
        let (mut has_lost, mut backoff) = (false, Backoff::of_conflicts());
        let turn = self.turn(&key).await;
        loop {
            let (revision, old) = match known.take() {
                Some(known) => known,
                None => {
                    let read = self.read_key(key.clone()).await;
                    let mut read = read.map_err(WriteError::NotApplied)?;
                    (revision_of(read.header), read.kvs.pop())
                }
            };
            turn.moved();
            let Some(new) = change(old.as_ref()).map(copy) else {
                return Ok(None);
            };
            let (check, write) = match &old {
                Some(old) => (Check::unchanged(old), Op::replace(&key, &new)),
                None => (Check::missing(&key), Op::put(&key, &new)),
            };
            let swap = self.transaction().when(check).then(write);
            let swap = swap.otherwise(Op::get(&key));
            match Box::pin(swap.clone().commit()).await {
                Ok(done) if done.succeeded => return Ok(Some(new)),
                Ok(mut failed) if !has_lost => {
                    has_lost = true;
                    known = Some((failed.revision, failed.found.pop()));
                }
                // Clients that keep colliding spread out. The value is read again, because it ages during the pause.
                Ok(_) => tokio::time::sleep(backoff.next(self.randomness())).await,
                // Only an update of an existing key can be retried. If a creation succeeded and another client then
                // deleted the key, the retry would succeed too.
                Err(unknown @ WriteError::Unknown(_)) if old.is_some() => {
                    let settled = Box::pin(self.settle(swap, &key, &new, revision));
                    match timeout_at(self.deadline(), settled).await {
                        Ok(Some(true)) => return Ok(Some(new)),
                        Ok(Some(false)) => {}
                        Ok(None) | Err(_) => return Err(unknown),
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether `swap` was applied, if that can be known. `swap` compares the key's mod revision, so at most one of its
    /// attempts can succeed, and that attempt would be the key's first change after `revision`.
    async fn settle(
        &self,
        swap: Transaction<'_>,
        key: &Bytes,
        new: &Bytes,
        revision: Revision,
    ) -> Option<bool> {
        loop {
            match swap.clone().commit().await {
                Ok(done) if done.succeeded => return Some(true),
                Ok(_) => break,
                Err(error) if error.cause().is_passing() => self.pause().await,
                Err(_) => return None,
            }
        }
        let mut changes = self.changes_after((key.clone(), Bytes::new()), revision);
        match changes.next().await?.ok()? {
            Change::Put(next) if next.value == new => None,
            Change::Put(_) | Change::Delete(_) => Some(false),
        }
    }
}
