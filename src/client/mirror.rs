//! A local copy of a prefix: a list, then a watch, and a new list whenever the watch can't go on.

use super::error::ClientError;
use super::feed::{Change, Changes, Pages};
use super::fields::{copy, span};
use super::retry::Client;
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_proto::mvccpb::KeyValue;
use rpds::RedBlackTreeMapSync;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;

/// The pause before a mirror lists its prefix again after an error.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The keys under a prefix, at one revision. Cheap to clone, and it never changes.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    revision: Revision,
    pairs: RedBlackTreeMapSync<Bytes, KeyValue>,
}

impl Snapshot {
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// `key` includes the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&KeyValue> {
        self.pairs.get(key.as_ref())
    }

    /// In the order of the keys.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &KeyValue> {
        self.pairs.values()
    }

    pub fn len(&self) -> usize {
        self.pairs.size()
    }

    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Copies the key and the value. Otherwise they would keep the buffer of the whole response in memory.
    fn insert(&mut self, pair: &KeyValue) {
        let (key, value) = (copy(&pair.key), copy(&pair.value));
        let pair = KeyValue {
            key,
            value,
            ..*pair
        };
        self.pairs.insert_mut(pair.key.clone(), pair);
    }

    fn apply(&mut self, change: &Change) {
        let (Change::Put(pair) | Change::Delete(pair)) = change;
        self.revision = pair.mod_revision;
        match change {
            Change::Put(_) => self.insert(pair),
            Change::Delete(_) => drop(self.pairs.remove_mut(&pair.key)),
        }
    }
}

/// Keeps a [`Snapshot`] current through failovers and compactions, until the mirror's last clone is dropped. While the
/// cluster can't be reached, the snapshot stays as it is.
#[derive(Clone)]
pub struct Mirror(watch::Receiver<Result<Snapshot, ClientError>>);

impl Client {
    /// Returns once the prefix has been read.
    pub async fn mirror(&self, prefix: impl AsRef<[u8]>) -> Result<Mirror, ClientError> {
        let (client, span) = (self.clone(), span(prefix));
        let first = Box::pin(load(&client, &span)).await?;
        let (latest, mirror) = watch::channel(Ok(first.clone()));
        tokio::spawn(async move {
            tokio::select! {
                () = Box::pin(follow(&client, &span, first, &latest)) => {}
                () = latest.closed() => {}
            }
        });
        Ok(Mirror(mirror))
    }
}

impl Mirror {
    /// Fails while the cluster refuses the mirror, as when a permission was revoked. The mirror keeps trying.
    pub fn current(&self) -> Result<Snapshot, ClientError> {
        self.0.has_changed().map_err(|_| stopped())?;
        self.0.borrow().clone()
    }

    /// Waits for a snapshot that is newer than the one that this method returned last. It can skip revisions, but never shows a
    /// part of one. Cancel safe.
    pub async fn changed(&mut self) -> Result<Snapshot, ClientError> {
        self.0.changed().await.map_err(|_| stopped())?;
        self.0.borrow_and_update().clone()
    }
}

fn stopped() -> ClientError {
    Status::cancelled("the mirror has stopped, because its runtime was shut down").into()
}

async fn load(client: &Client, span: &(Bytes, Bytes)) -> Result<Snapshot, ClientError> {
    'list: loop {
        let (mut pages, mut snapshot) = (Pages::new(client, span.clone()), Snapshot::default());
        loop {
            match pages.next().await {
                Ok(Some(page)) => page.iter().for_each(|pair| snapshot.insert(pair)),
                Ok(None) => break,
                Err(error) if error.is_compacted() => continue 'list,
                Err(error) => return Err(error),
            }
        }
        snapshot.revision = pages.revision;
        return Ok(snapshot);
    }
}

async fn follow(
    client: &Client,
    span: &(Bytes, Bytes),
    mut snapshot: Snapshot,
    latest: &watch::Sender<Result<Snapshot, ClientError>>,
) {
    let mut changes = Changes::new(client, span.clone(), snapshot.revision);
    loop {
        match changes.next().await {
            Ok(batch) => batch.iter().for_each(|change| snapshot.apply(change)),
            Err(mut error) => {
                snapshot = loop {
                    if !error.is_compacted() {
                        if !error.is_passing() {
                            drop(latest.send_replace(Err(error)));
                        }
                        sleep(RETRY_AFTER).await;
                    }
                    match load(client, span).await {
                        Ok(snapshot) => break snapshot,
                        Err(next) => error = next,
                    }
                };
                changes = Changes::new(client, span.clone(), snapshot.revision);
            }
        }
        drop(latest.send_replace(Ok(snapshot.clone())));
    }
}
