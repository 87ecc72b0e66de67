//! Reads and writes objects. Paths are relative to the archive's prefix.

use super::stores::{self, Recipe};
use crate::config::{BucketKind, BucketUrl};
use crate::env::Env;
use crate::tls::{ClientTls, ClientTlsSettings};
use anyhow::Context;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After a failure, credential files are read again, but not more often than this.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);
/// Of the text of an error.
const ERROR_CHARS_MAX: usize = 500;

pub struct Bucket {
    pub url: BucketUrl,
    /// `None` for a store that the environment provides.
    recipe: Option<Recipe>,
    /// With the time when it was built. `None` if the next request must build it.
    store: Mutex<Option<(Arc<dyn ObjectStore>, Instant)>>,
}

/// One line, with the store's own words.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct BucketError(String);

/// An object in a listing.
#[derive(Clone, Debug)]
pub struct Listed {
    pub path: String,
    pub bytes: u64,
    /// By the bucket's clock.
    pub modified_ms: u64,
}

/// A large object that is being written. It is invisible until it is complete.
pub struct Upload<'b> {
    bucket: &'b Bucket,
    parts: Box<dyn MultipartUpload>,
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
            Some(store) => (Some(store.clone()), None),
            None => {
                let variables = stores::tidy(variables);
                let tls = ClientTlsSettings {
                    trusted_ca_file: variables
                        .get("AWS_CA_BUNDLE")
                        .filter(|_| url.kind == BucketKind::S3)
                        .map(Into::into),
                    ..ClientTlsSettings::default()
                };
                let tls = ClientTls::for_http1(tls, env.threads.worker("archive-tls")?);
                let recipe = Recipe {
                    url: url.clone(),
                    uses_machine_role,
                    variables,
                    network: tls.over(env.network.clone()),
                };
                // A share that isn't mounted yet must not keep a member from starting.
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
            recipe,
            store: Mutex::new(store.map(|store| (store, Instant::now()))),
        })
    }

    fn store(&self) -> Result<Arc<dyn ObjectStore>, BucketError> {
        let mut store = self.store.lock();
        if let (None, Some(recipe)) = (&*store, &self.recipe) {
            let built = recipe
                .build()
                .map_err(|error| BucketError(format!("{error:#}")))?;
            *store = Some((built, Instant::now()));
        }
        let store = store.as_ref().map(|it| it.0.clone());
        store.ok_or_else(|| BucketError("there is no bucket".to_owned()))
    }

    fn checked<T>(&self, result: object_store::Result<T>) -> Result<T, BucketError> {
        result.map_err(|error| {
            let is_due = |(_, built): &mut (_, Instant)| {
                self.recipe.is_some() && built.elapsed() >= RELOAD_PAUSE
            };
            self.store.lock().take_if(is_due);
            BucketError(explained(&error.to_string()))
        })
    }

    fn unless_missing<T>(&self, result: object_store::Result<T>) -> Result<Option<T>, BucketError> {
        match result {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            result => self.checked(result).map(Some),
        }
    }

    /// Not a conditional write, because half of all stores lack those. Writing a name twice stores the same entries twice.
    pub async fn put(&self, path: &str, bytes: Bytes) -> Result<(), BucketError> {
        self.checked(self.store()?.put(&path.into(), bytes.into()).await)
            .map(drop)
    }

    pub async fn upload(&self, path: &str) -> Result<Upload<'_>, BucketError> {
        let parts = self.checked(self.store()?.put_multipart(&path.into()).await)?;
        Ok(Upload {
            bucket: self,
            parts,
        })
    }

    pub async fn get(&self, path: &str) -> Result<Option<Bytes>, BucketError> {
        let (store, path) = (self.store()?, Path::from(path));
        self.unless_missing(async { store.get(&path).await?.bytes().await }.await)
    }

    pub async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        self.checked(self.store()?.get_range(&path.into(), range).await)
    }

    pub async fn head(&self, path: &str) -> Result<Option<Listed>, BucketError> {
        let found = self.unless_missing(self.store()?.head(&path.into()).await)?;
        Ok(found.map(Listed::from))
    }

    /// The names of the folders in a folder.
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>, BucketError> {
        let listing = self.checked(
            self.store()?
                .list_with_delimiter(Some(&folder.into()))
                .await,
        )?;
        let names = listing.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    /// The objects in a folder whose names sort after `after`, in no particular order.
    pub async fn list(&self, folder: &str, after: &str) -> Result<Vec<Listed>, BucketError> {
        let (store, prefix) = (self.store()?, Path::from(folder));
        let listing = match after {
            "" => store.list(Some(&prefix)),
            _ => store.list_with_offset(Some(&prefix), &format!("{folder}/{after}").into()),
        };
        self.checked(listing.map_ok(Listed::from).try_collect().await)
    }

    /// Some stores report success and delete nothing, so list again to be sure.
    pub async fn delete(&self, paths: Vec<String>) -> Result<(), BucketError> {
        let paths = stream::iter(paths).map(|path| Ok(Path::parse(path)?));
        let mut results = self.store()?.delete_stream(paths.boxed());
        while let Some(result) = results.next().await {
            self.unless_missing(result)?;
        }
        Ok(())
    }

    /// Writes a small object and reads it back.
    pub async fn probe(&self, random: u64) -> Result<(), BucketError> {
        let path = format!("probe-{random:016x}");
        let written = Bytes::from_static(b"A member checked its access. You can delete this.\n");
        self.put(&path, written.clone()).await?;
        let read = self.get(&path).await?;
        // A hardened bucket refuses deletions.
        self.delete(vec![path]).await.ok();
        match read == Some(written) {
            true => Ok(()),
            false => Err(BucketError(
                "an object that was just written cannot be read back".to_owned(),
            )),
        }
    }
}

impl Upload<'_> {
    pub async fn add(&mut self, part: Bytes) -> Result<(), BucketError> {
        self.bucket.checked(self.parts.put_part(part.into()).await)
    }

    pub async fn complete(&mut self) -> Result<(), BucketError> {
        self.bucket.checked(self.parts.complete().await).map(drop)
    }

    /// Frees the parts, which would cost money until a lifecycle rule removes them.
    pub async fn abort(&mut self) {
        self.parts.abort().await.ok();
    }
}

/// The code and message of an XML error, or else the text on one line.
pub(super) fn explained(error: &str) -> String {
    let element = |name: &str| {
        let rest = error.split_once(&format!("<{name}>"))?.1;
        Some(rest.split_once('<')?.0)
    };
    let text = match (element("Code"), element("Message").unwrap_or_default()) {
        (Some(code @ "RequestTimeTooSkewed"), message) => {
            format!("this machine's clock is wrong: {code}: {message}")
        }
        (Some(code @ ("SignatureDoesNotMatch" | "InvalidAccessKeyId")), message) => {
            format!("check the access key and its secret: {code}: {message}")
        }
        (Some(code @ "NoSuchBucket"), message) => {
            format!("check the URL and the endpoint: {code}: {message}")
        }
        (Some(code), message) => format!("{code}: {message}"),
        (None, _) => error
            .split_once("Error performing ")
            .map_or(error, |it| it.1)
            .to_owned(),
    };
    let words: Vec<_> = text.split(char::is_control).collect();
    words.join(" ").chars().take(ERROR_CHARS_MAX).collect()
}
