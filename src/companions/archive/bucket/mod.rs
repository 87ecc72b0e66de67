//! Reads and writes objects, in stores that fail, stall and lose responses. Paths are relative to the archive's prefix.
//!
//! | file | what |
//! |---|---|
//! | [`client`] [`error`] | retries and time limits; which errors are worth a retry |
//! | [`listing`] | listings that are complete or fail |
//! | [`upload`] | large objects |

mod client;
mod error;
mod listing;
mod upload;

pub use error::BucketError;
#[cfg(test)]
pub(super) use error::explained;
pub use upload::Upload;

use super::keys::Keys;
use super::object::LogObject;
use super::stores::{self, Recipe, Store};
use anyhow::Context;
use bytes::Bytes;
use client::{Client, Patience};
use error::{Kind, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use listing::Listing;
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStoreExt};
use parking_lot::Mutex;
use quorate_base::config::{BucketKind, BucketUrl};
use quorate_base::env::Env;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// A range that keeps failing is requested in smaller pieces, down to this size.
const PIECE_BYTES_MIN: u64 = 256 << 10;

pub struct Bucket {
    pub url: BucketUrl,
    client: Client,
    patience: Patience,
    keys: Mutex<Keys>,
}

/// An object in a listing.
#[derive(Clone, Debug)]
pub struct Listed {
    pub path: String,
    pub bytes: u64,
    /// The modification time, by the bucket's clock.
    pub modified_ms: u64,
}

impl Listed {
    pub fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

impl From<ObjectMeta> for Listed {
    fn from(meta: ObjectMeta) -> Self {
        Self {
            path: meta.location.into(),
            bytes: meta.size,
            modified_ms: meta
                .last_modified
                .timestamp_millis()
                .try_into()
                .unwrap_or(0),
        }
    }
}

impl Bucket {
    /// Finds the credentials in the process's environment. Makes no request.
    pub fn open(url: &BucketUrl, uses_machine_role: bool, env: &Env) -> anyhow::Result<Self> {
        let variables = std::env::vars_os();
        let variables = variables.filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Self::open_with(url, uses_machine_role, variables, env)
    }

    pub fn open_with(
        url: &BucketUrl,
        uses_machine_role: bool,
        variables: impl IntoIterator<Item = (String, String)>,
        env: &Env,
    ) -> anyhow::Result<Self> {
        let (store, recipe) = match &env.bucket {
            Some(objects) => {
                let store = Store {
                    objects: objects.clone(),
                    parts: None,
                };
                (Some(store), None)
            }
            None => {
                let variables = stores::tidy(variables);
                let recipe = Recipe {
                    url: url.clone(),
                    uses_machine_role,
                    network: stores::network(url, &variables, env)?,
                    variables,
                };
                // Build a directory's client on first use, so that a network share that isn't mounted yet can't block
                // startup.
                let store = (url.kind != BucketKind::Directory)
                    .then(|| recipe.build())
                    .transpose();
                (
                    store.with_context(|| format!("cannot use the archive {url}"))?,
                    Some(recipe),
                )
            }
        };
        Ok(Self {
            url: url.clone(),
            client: Client::new(store, recipe),
            patience: Patience::Brief,
            keys: Mutex::default(),
        })
    }

    /// Retries every request for minutes. Otherwise requests are retried only briefly, so that a member can report an
    /// outage. A wrong setting fails quickly either way.
    #[must_use]
    pub fn patient(self) -> Self {
        Self {
            patience: Patience::Long,
            ..self
        }
    }

    /// Stores the keys for the archive's readers and writers. The bucket itself encrypts nothing.
    pub fn set_keys(&self, keys: Keys) {
        *self.keys.lock() = keys;
    }

    pub fn keys(&self) -> Keys {
        self.keys.lock().clone()
    }

    /// This write is unconditional, because half of all object stores lack conditional writes. That is safe, because a
    /// second write to the same name stores the same entries. It also succeeds if the response is lost or the store
    /// refuses to overwrite, as long as the object is there.
    pub async fn put(&self, path: &str, bytes: Bytes) -> Result<()> {
        self.put_with(self.patience, path, bytes).await
    }

    /// Like [`Self::put`], but always retries for minutes.
    pub async fn put_patiently(&self, path: &str, bytes: Bytes) -> Result<()> {
        self.put_with(Patience::Long, path, bytes).await
    }

    /// Like [`Self::put`], but never retries for long.
    pub(super) async fn put_briefly(&self, path: &str, bytes: Bytes) -> Result<()> {
        self.put_with(Patience::Brief, path, bytes).await
    }

    async fn put_with(&self, patience: Patience, path: &str, bytes: Bytes) -> Result<()> {
        let path = Path::from(path);
        let attempt = |store| self.put_once(store, &path, &bytes);
        self.client.retry(patience, attempt).await
    }

    async fn put_once(&self, store: Store, path: &Path, bytes: &Bytes) -> Result<()> {
        let _handover = self.client.prepare(path.as_ref()).await;
        let request = store.objects.put(path, bytes.clone().into());
        let Err(error) = self.client.send(bytes.len(), request).await else {
            return Ok(());
        };
        // After an I/O error, a file may be visible without being durable, so reading it back would prove nothing.
        if self.client.is_directory() && error.kind.is_temporary() {
            return Err(error);
        }
        match self.read(store, path, None).await {
            Ok(stored) if stored == *bytes || self.have_same_entries(&stored, bytes) => Ok(()),
            Ok(_) => Err(error.kind.error(format!(
                "cannot replace {path}, which has different contents: {error}"
            ))),
            // The store may have refused the write only because the object already exists. The read failed to show
            // whether it does, so make the error temporary.
            Err(unknown) if unknown.kind.is_temporary() && !error.kind.is_temporary() => {
                Err(unknown.kind.error(error.text))
            }
            Err(_) => Err(error),
        }
    }

    /// Whether both are log objects with the same entries. Their bytes can still differ, because each leader adds its
    /// member name, and encryption is randomized.
    ///
    /// Finding an object at the same path isn't enough. It may be damaged, or come from a copy of the cluster, and the
    /// log is purged once we report success.
    fn have_same_entries(&self, stored: &[u8], own: &[u8]) -> bool {
        let keys = self.keys();
        let entries = |bytes: &[u8]| {
            let object = LogObject::unpack(bytes, &keys).ok()?;
            Some((object.line, object.first, object.entries))
        };
        entries(own).is_some_and(|own| entries(stored) == Some(own))
    }

    pub async fn upload(&self, path: &str) -> Result<Upload<'_>> {
        Upload::begin(&self.client, path.into()).await
    }

    pub async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        let path = Path::from(path);
        self.unless_missing(&path, |store| self.read(store, &path, None))
            .await
    }

    /// Returns exactly the bytes in `range`, or fails.
    pub async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        let (path, end) = (&Path::from(path), range.end);
        let piece_bytes = &AtomicU64::new(end.saturating_sub(range.start));
        let mut bytes = Vec::new();
        while range.start + (bytes.len() as u64) < end {
            let start = range.start + bytes.len() as u64;
            let attempt = |store| async move {
                let length = piece_bytes.load(Ordering::Relaxed).min(end - start);
                let piece = self.read(store, path, Some(start..start + length)).await;
                // A link that breaks every few seconds may never deliver a large piece.
                if piece.as_ref().is_err_and(|it| it.kind == Kind::Lost) {
                    piece_bytes.store(PIECE_BYTES_MIN.max(length / 2), Ordering::Relaxed);
                }
                piece
            };
            let piece = self.client.retry(self.patience, attempt).await?;
            if piece.len() as u64 == end - range.start {
                return Ok(piece);
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes.into())
    }

    /// Makes one attempt to read an object or a range of it.
    async fn read(&self, store: Store, path: &Path, range: Option<Range<u64>>) -> Result<Bytes> {
        let options = GetOptions::new().with_range(range.clone());
        let request = store.objects.get_opts(path, options);
        let response = self.client.step(request).await?;
        let size = response.meta.size;
        let range = range.unwrap_or(0..size);
        if size < range.end {
            return Err(Kind::Refused.error(format!(
                "{path} has only {size} bytes instead of at least {}",
                range.end
            )));
        }
        if response.range != range {
            return Err(Kind::Lost.error(format!(
                "asked for bytes {range:?} of {path}, but got {:?}",
                response.range
            )));
        }
        let bytes = match self.client.is_directory() {
            true => self.client.step(response.bytes()).await?,
            false => {
                let (mut pieces, mut bytes) = (response.into_stream(), Vec::new());
                while let Some(piece) = self.client.step(pieces.try_next()).await? {
                    bytes.extend_from_slice(&piece);
                }
                Bytes::from(bytes)
            }
        };
        let (received, expected) = (bytes.len() as u64, range.end - range.start);
        match received == expected {
            true => Ok(bytes),
            false => Err(Kind::Lost.error(format!(
                "received {received} bytes of {path} instead of {expected}"
            ))),
        }
    }

    pub async fn head(&self, path: &str) -> Result<Option<Listed>> {
        let path = &Path::from(path);
        let attempt =
            |store: Store| async move { self.client.step(store.objects.head(path)).await };
        Ok(self.unless_missing(path, attempt).await?.map(Listed::from))
    }

    /// Returns `None` if the object that `attempt` reads doesn't exist. A listing decides that, because some stores
    /// answer 403 for a missing object, and some gateways answer 404 while the store behind them is down.
    async fn unless_missing<T, Attempt: Future<Output = Result<T>>>(
        &self,
        path: &Path,
        attempt: impl Fn(Store) -> Attempt,
    ) -> Result<Option<T>> {
        let is_directory = self.client.is_directory();
        let first = |store| {
            let outcome = attempt(store);
            async move {
                match outcome.await {
                    Err(error) if matches!(error.kind, Kind::Missing | Kind::Denied) => Ok(None),
                    outcome => outcome.map(Some),
                }
            }
        };
        if let Some(found) = self.client.retry(self.patience, first).await? {
            return Ok(Some(found));
        }
        if is_directory || !self.is_listed(path).await? {
            return Ok(None);
        }
        match self.client.retry(self.patience, attempt).await {
            // Listings can lag behind deletions.
            Err(error) if error.kind == Kind::Missing => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    async fn is_listed(&self, path: &Path) -> Result<bool> {
        let text: &str = path.as_ref();
        let (directory, name) = text.rsplit_once('/').unwrap_or(("", text));
        // Start just before the name, so that looking for a base doesn't list the whole log.
        let mut before = name.to_owned();
        before.pop();
        let listed = self.list(directory, &before).await?;
        Ok(listed.iter().any(|it| it.path == text))
    }

    fn listing(&self, directory: &str) -> Listing<'_> {
        Listing {
            client: &self.client,
            patience: self.patience,
            directory: directory.into(),
        }
    }

    /// Lists the subdirectories of a directory.
    pub async fn directories(&self, directory: &str) -> Result<Vec<String>> {
        Ok(Vec::from_iter(self.listing(directory).directories().await?))
    }

    /// Lists the objects in a directory whose names sort after `after`, in no particular order.
    pub async fn list(&self, directory: &str, after: &str) -> Result<Vec<Listed>> {
        let after = (!after.is_empty()).then(|| Path::from(format!("{directory}/{after}")));
        let objects = self.listing(directory).objects(after).await?;
        Ok(objects.into_iter().map(Listed::from).collect())
    }

    /// Deletes objects. Some stores report success without deleting anything, so callers should list again to check.
    pub async fn delete(&self, paths: Vec<String>) -> Result<()> {
        let attempt = |store| self.delete_once(store, paths.clone());
        self.client.retry(self.patience, attempt).await
    }

    async fn delete_once(&self, store: Store, paths: Vec<String>) -> Result<()> {
        let paths = stream::iter(paths).map(|path| Ok(Path::parse(path)?));
        let mut results = store.objects.delete_stream(paths.boxed());
        loop {
            match self.client.step(results.try_next()).await {
                Ok(None) => return Ok(()),
                Err(error) if error.kind != Kind::Missing => return Err(error),
                _ => {}
            }
        }
    }

    /// Writes a small object and reads it back, both whole and in part, as a restore would.
    pub async fn probe(&self, random: u64) -> Result<()> {
        let path = format!("probe-{random:016x}");
        let written = Bytes::from_static(b"A member checked its access. You can delete this.\n");
        self.put(&path, written.clone()).await?;
        let (whole, part) = (self.get(&path).await, self.get_range(&path, 2..8).await);
        // Ignore a failed deletion, because a bucket can be configured to reject all deletions.
        self.delete(vec![path]).await.ok();
        if whole?.as_ref() != Some(&written) {
            return Err(Kind::Refused.error("an object that was just written cannot be read back"));
        }
        let why = match part {
            Ok(part) if part == written.slice(2..8) => return Ok(()),
            Ok(_) => Kind::Refused.error("the store returned the wrong bytes"),
            Err(error) => error,
        };
        Err(why.kind.error(format!(
            "cannot read a range of an object, which every restore needs: {why}"
        )))
    }
}

#[cfg(test)]
mod tests;
