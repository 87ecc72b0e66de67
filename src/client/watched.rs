//! A configuration: one key in JSON, whose last good value stays available.

use super::error::ClientError;
use super::fields::copy;
use super::json::decode;
use super::mirror::{Mirror, Snapshot};
use super::retry::Client;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

/// The last good value of a key. It stays current until its last clone is dropped.
pub struct Watched<T> {
    mirror: Mirror,
    latest: watch::Receiver<Latest<T>>,
}

struct Latest<T> {
    good: Arc<T>,
    /// The key's value, good or not.
    stored: Option<Bytes>,
    /// What is wrong with the stored value, and when the good one was last known to be current.
    bad: Option<(ClientError, Instant)>,
}

impl Client {
    /// Follows a key with a value in JSON, and keeps the last value that was a valid `T`. It fails if the key is missing or
    /// invalid now.
    pub async fn json<T>(&self, key: impl AsRef<[u8]>) -> Result<Watched<T>, ClientError>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        Box::pin(self.follow_json(copy(key), None)).await
    }

    /// Like [`Self::json`], but the value is `default` whenever the key doesn't exist.
    pub async fn json_or<T>(
        &self,
        key: impl AsRef<[u8]>,
        default: T,
    ) -> Result<Watched<T>, ClientError>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        Box::pin(self.follow_json(copy(key), Some(Arc::new(default)))).await
    }

    async fn follow_json<T>(
        &self,
        key: Bytes,
        default: Option<Arc<T>>,
    ) -> Result<Watched<T>, ClientError>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let (prefix, name) = (self.prefix.clone(), key.clone());
        let parse = move |stored: Option<&[u8]>| match stored {
            Some(value) => decode(&prefix, &name, value).map(Arc::new),
            None => default.clone().ok_or_else(|| {
                let text = format!("the key {} does not exist", prefix.show(&name));
                ClientError::from(Status::not_found(text))
            }),
        };
        let stored = self.get(&key).await?.map(|it| it.value);
        let (sender, mut latest) = watch::channel(Latest {
            good: parse(stored.as_deref())?,
            stored,
            bad: None,
        });
        let observe = move |snapshot: &Snapshot, confirmed: Instant| {
            let stored = snapshot.iter().next().map(|it| it.value.clone());
            if stored == sender.borrow().stored {
                return;
            }
            let parsed = parse(stored.as_deref());
            sender.send_if_modified(|latest| {
                latest.stored = stored;
                let since = latest.bad.take().map_or(confirmed, |(_, since)| since);
                match parsed {
                    Ok(good) => latest.good = good,
                    Err(error) => latest.bad = Some((error, since)),
                }
                latest.bad.is_none()
            });
        };
        let mirror = self.start_mirror((key, Bytes::new()), true, Box::new(observe));
        let mirror = mirror.await?;
        let bad = latest.borrow_and_update().bad.clone();
        bad.map_or(Ok(Watched { mirror, latest }), |(error, _)| Err(error))
    }
}

impl<T> Watched<T> {
    /// The last good value. This makes no call.
    pub fn get(&self) -> Arc<T> {
        self.latest.borrow().good.clone()
    }

    /// The value reflects every write that was acknowledged this long ago or earlier. The age is normally a few seconds.
    /// It grows while the cluster can't be reached, and while there is an [error](Self::error).
    pub fn age(&self) -> Duration {
        let age = self.mirror.age();
        let latest = self.latest.borrow();
        (latest.bad.as_ref()).map_or(age, |(_, since)| since.elapsed())
    }

    /// Why the value is out of date: the key is invalid or missing, or the cluster rejects this client.
    pub fn error(&self) -> Option<ClientError> {
        let bad = self.latest.borrow().bad.clone();
        self.mirror.current().err().or(bad.map(|(error, _)| error))
    }

    /// Waits for a good value that is newer than the one that this method returned last. An invalid value doesn't end
    /// the wait, so a typo can't stop your program. It fails if the cluster rejects this client. Cancel safe.
    pub async fn changed(&mut self) -> Result<Arc<T>, ClientError> {
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.latest.changed() => return Ok(self.latest.borrow_and_update().good.clone()),
                snapshot = self.mirror.changed() => drop(snapshot?),
            }
        }
    }
}

impl<T> Clone for Watched<T> {
    fn clone(&self) -> Self {
        Self {
            mirror: self.mirror.clone(),
            latest: self.latest.clone(),
        }
    }
}
