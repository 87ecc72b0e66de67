//! A local copy of a prefix: a list, then a watch, and a new list whenever the watch can't go on.

use super::backoff::Backoff;
use super::error::ClientError;
use super::feed::{Change, Changes, Pages};
use super::fields::{copy, span};
use super::retry::Client;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::types::Revision;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::mvccpb::KeyValue;
use rpds::RedBlackTreeMapSync;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The range of the pauses before a mirror lists its prefix again after an error.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(500);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(2);
/// The longest pause between the reads that keep a mirror's age low.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);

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

/// Keeps a [`Snapshot`] current through failovers, compactions and restores, until the mirror's last clone is dropped.
/// While the cluster can't be reached, the snapshot stays as it is, and its [age](Self::age) grows.
#[derive(Clone)]
pub struct Mirror {
    latest: watch::Receiver<Result<Snapshot, ClientError>>,
    confirmed: Arc<Mutex<Instant>>,
}

/// Sees a mirror's snapshot after each change and each list, before the mirror's users do. It also gets the time at which the
/// previous snapshot was last known to be current.
pub(super) type Observe = Box<dyn Fn(&Snapshot, Instant) + Send + Sync>;

/// The task behind a [`Mirror`].
struct Follower {
    client: Client,
    span: (Bytes, Bytes),
    latest: watch::Sender<Result<Snapshot, ClientError>>,
    /// Whether the mirror's user can ask for its age.
    tracks_age: bool,
    observe: Observe,
    confirmed: Arc<Mutex<Instant>>,
}

impl Client {
    /// Returns once the prefix has been read.
    pub async fn mirror(&self, prefix: impl AsRef<[u8]>) -> Result<Mirror, ClientError> {
        self.start_mirror(span(prefix), true, Box::new(|_, _| ()))
            .await
    }

    pub(super) async fn start_mirror(
        &self,
        span: (Bytes, Bytes),
        tracks_age: bool,
        observe: Observe,
    ) -> Result<Mirror, ClientError> {
        let client = self.clone();
        let first = Box::pin(load(&client, &span)).await?;
        observe(&first.snapshot, first.at);
        let (sender, latest) = watch::channel(Ok(first.snapshot.clone()));
        let confirmed = Arc::new(Mutex::new(first.at));
        let follower = Follower {
            client,
            span,
            latest: sender,
            tracks_age,
            observe,
            confirmed: confirmed.clone(),
        };
        tokio::spawn(async move {
            tokio::select! {
                () = Box::pin(follower.follow(first)) => {}
                () = follower.latest.closed() => {}
            }
        });
        Ok(Mirror { latest, confirmed })
    }
}

impl Mirror {
    /// Fails while the cluster refuses the mirror, as when a permission or the certificate was revoked. The mirror keeps
    /// trying.
    pub fn current(&self) -> Result<Snapshot, ClientError> {
        self.latest
            .has_changed()
            .map_err(|_| ClientError::stopped())?;
        self.latest.borrow().clone()
    }

    /// The snapshot has every write that was acknowledged this long ago or earlier. The age stays at a few seconds while
    /// the mirror works.
    pub fn age(&self) -> Duration {
        self.confirmed.lock().elapsed()
    }

    /// Waits for a snapshot that is newer than the one that this method returned last. It can skip revisions, but never shows a
    /// part of one. Cancel safe.
    pub async fn changed(&mut self) -> Result<Snapshot, ClientError> {
        self.latest
            .changed()
            .await
            .map_err(|_| ClientError::stopped())?;
        self.latest.borrow_and_update().clone()
    }
}

/// The result of a list.
struct Loaded {
    snapshot: Snapshot,
    header: ResponseHeader,
    /// When the list began.
    at: Instant,
}

async fn load(client: &Client, span: &(Bytes, Bytes)) -> Result<Loaded, ClientError> {
    'list: loop {
        let (mut pages, mut snapshot) = (Pages::new(client, span.clone()), Snapshot::default());
        let at = Instant::now();
        loop {
            match pages.next().await {
                Ok(Some(page)) => page.iter().for_each(|pair| snapshot.insert(pair)),
                Ok(None) => break,
                Err(error) if error.is_compacted() => continue 'list,
                Err(error) => return Err(error),
            }
        }
        let header = pages.header;
        snapshot.revision = header.revision;
        return Ok(Loaded {
            snapshot,
            header,
            at,
        });
    }
}

impl Follower {
    async fn follow(&self, mut loaded: Loaded) {
        let mut backoff = Backoff::between(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
        let mut was_working = true;
        loop {
            let mut changes = Changes::new(&self.client, self.span.clone(), &loaded.header);
            let reached = watch::Sender::new(loaded.header.revision);
            let applying = async {
                loop {
                    match changes.next().await {
                        Ok((batch, revision)) => {
                            self.apply(&mut loaded.snapshot, &batch);
                            reached.send_modify(|it| *it = revision.max(*it));
                        }
                        Err(error) => return error,
                    }
                    was_working = true;
                    backoff.reset();
                }
            };
            let mut error = tokio::select! {
                biased;
                error = applying => error,
                never = Box::pin(self.confirm(loaded.header.cluster_id, reached.subscribe())), if self.tracks_age => match never {},
            };
            loaded = loop {
                let is_urgent = std::mem::take(&mut was_working) && error.is_compacted();
                if !error.is_compacted() && !error.is_passing() {
                    drop(self.latest.send_replace(Err(error)));
                }
                if !is_urgent {
                    sleep(backoff.next(self.client.randomness())).await;
                }
                match load(&self.client, &self.span).await {
                    Ok(loaded) => break loaded,
                    Err(next) => error = next,
                }
            };
            self.show(&loaded.snapshot);
            drop(self.latest.send_replace(Ok(loaded.snapshot.clone())));
            *self.confirmed.lock() = loaded.at;
        }
    }

    fn show(&self, snapshot: &Snapshot) {
        let confirmed = *self.confirmed.lock();
        (self.observe)(snapshot, confirmed);
    }

    fn apply(&self, snapshot: &mut Snapshot, batch: &[Change]) {
        if !batch.is_empty() {
            for change in batch {
                snapshot.apply(change);
                self.show(snapshot);
            }
            drop(self.latest.send_replace(Ok(snapshot.clone())));
        }
    }

    /// Keeps the age up to date with linearizable reads. The watch alone proves nothing, because its member may be cut off
    /// from the others.
    async fn confirm(&self, cluster_id: u64, mut reached: watch::Receiver<Revision>) -> Infallible {
        let mut pauses = Backoff::between(CONFIRM_AFTER, CONFIRM_AFTER);
        loop {
            sleep(pauses.next(self.client.randomness())).await;
            let (asked, before) = (Instant::now(), *reached.borrow());
            // The watch reports errors, and a history that was replaced.
            if let Ok(now) = self.client.current_header(&self.span.0).await
                && now.cluster_id == cluster_id
                && now.revision >= before
                && reached.wait_for(|it| *it >= now.revision).await.is_ok()
            {
                *self.confirmed.lock() = asked;
            }
        }
    }
}
