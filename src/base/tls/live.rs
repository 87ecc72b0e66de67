//! A value that is built from files, and rebuilt when they change.

use super::failure::NOT_VALID_YET;
use super::files::{Expiries, Files};
use anyhow::Context;
use arc_swap::ArcSwapOption;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use x509_cert::der::DateTime;

type Make<T> = dyn Fn(&Files) -> anyhow::Result<T> + Send + Sync;

/// The files are checked before each use, so a new certificate applies to the next connection. While they are
/// inconsistent, for example because only one of a pair has been replaced, the previous value stays in use.
pub(super) struct Live<T> {
    /// A description for the log.
    what: String,
    paths: Vec<PathBuf>,
    make: Box<Make<T>>,
    /// `None` until the first use.
    files: Mutex<Option<Followed>>,
    made: ArcSwapOption<T>,
    /// How many times the value has been rebuilt.
    version: AtomicU64,
    /// Woken at each rebuild.
    listeners: Mutex<Vec<Weak<AtomicWaker>>>,
}

struct Followed {
    files: Files,
    /// When the certificates in use expire. The files can already hold newer ones.
    expiries: Expiries,
    /// The current error, which has already been logged.
    logged_error: Option<String>,
}

impl<T> Live<T> {
    pub(super) fn new(
        what: impl Into<String>,
        paths: impl IntoIterator<Item = PathBuf>,
        make: impl Fn(&Files) -> anyhow::Result<T> + Send + Sync + 'static,
    ) -> Self {
        Self {
            what: what.into(),
            paths: paths.into_iter().collect(),
            make: Box::new(make),
            files: Mutex::new(None),
            made: ArcSwapOption::empty(),
            version: AtomicU64::new(0),
            listeners: Mutex::default(),
        }
    }

    pub(super) fn has_files(&self) -> bool {
        !self.paths.is_empty()
    }

    /// Changes whenever a check of the files has rebuilt the value.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns a waker slot. The task that registers with it is woken when the version changes.
    pub(super) fn listen(&self) -> Arc<AtomicWaker> {
        let (waker, mut listeners) = (Arc::default(), self.listeners.lock());
        if listeners.len() == listeners.capacity() {
            listeners.retain(|it| it.strong_count() > 0);
            let left = listeners.len();
            listeners.reserve(left);
        }
        listeners.push(Arc::downgrade(&waker));
        waker
    }

    /// The value as of the last check.
    pub(super) fn latest(&self) -> Option<Arc<T>> {
        self.made.load_full()
    }

    /// The value for the files' current contents. This can read the disk, so don't call it on a thread that serves
    /// requests.
    ///
    /// Fails only if the files have never loaded. After that, unusable files leave the previous value in place.
    pub(super) fn current(&self) -> anyhow::Result<Arc<T>> {
        let mut followed = self.files.lock();
        if let (Some(followed), Some(made)) = (followed.as_mut(), self.made.load_full()) {
            return Ok(self.renewed(followed, made));
        }
        let files = Files::open(&self.paths)?;
        let made = Arc::new((self.make)(&files)?);
        self.made.store(Some(made.clone()));
        *followed = Some(Followed {
            expiries: files.expiries.take(),
            files,
            logged_error: None,
        });
        Ok(made)
    }

    /// When the certificates for the next connection expire. Empty before the first use. This can read the disk.
    pub(super) fn expiries(&self) -> Expiries {
        let mut followed = self.files.lock();
        let (Some(followed), Some(made)) = (followed.as_mut(), self.made.load_full()) else {
            return Expiries::new();
        };
        self.renewed(followed, made);
        followed.expiries.clone()
    }

    /// Why the files on disk wouldn't work after a restart. A running process can fall back on the value that it loaded
    /// earlier, but a restarted one can't. This can read the disk.
    pub(super) fn error_on_disk(&self, unix_ms: u64) -> Option<String> {
        let mut guard = self.files.lock();
        let followed = guard.as_mut()?;
        self.renewed(followed, self.made.load_full()?);
        if followed.logged_error.is_some() {
            match Files::open(&self.paths).and_then(|files| (self.make)(&files)) {
                Err(error) => return Some(format!("cannot load {}: {error:#}", self.what)),
                // A missing file has come back unchanged.
                Ok(_) => followed.logged_error = None,
            }
        }
        let (file, seconds) = followed.files.valid_from.get_mut().clone()?;
        (unix_ms / 1000 < seconds).then(|| {
            let from = DateTime::from_unix_duration(Duration::from_secs(seconds));
            let from = from.unwrap_or(DateTime::INFINITY);
            format!("{}: {NOT_VALID_YET} ({from})", file.display())
        })
    }

    /// Builds the value again from the same files, because something else that it depends on has changed.
    pub(super) fn rebuild(&self) -> anyhow::Result<()> {
        if let Some(followed) = self.files.lock().as_ref() {
            self.publish((self.make)(&followed.files)?);
        }
        Ok(())
    }

    fn publish(&self, value: T) -> Arc<T> {
        let value = Arc::new(value);
        self.made.store(Some(value.clone()));
        self.version.fetch_add(1, Ordering::Release);
        self.listeners
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|it| it.wake());
        value
    }

    fn renewed(&self, followed: &mut Followed, made: Arc<T>) -> Arc<T> {
        let what = &self.what;
        let renewed = match followed.files.reload() {
            Ok(false) => return made,
            Ok(true) => (self.make)(&followed.files).context("cannot load the changed files"),
            Err(error) => Err(error),
        };
        match renewed {
            Ok(renewed) => {
                tracing::info!(
                    certificates = what,
                    "reloaded certificates for new connections"
                );
                followed.logged_error = None;
                followed.expiries = followed.files.expiries.take();
                self.publish(renewed)
            }
            Err(error) => {
                let error = format!("{error:#}");
                if followed.logged_error.as_ref() != Some(&error) {
                    tracing::warn!(
                        error,
                        certificates = what,
                        "cannot reload certificates; still using the previous ones"
                    );
                    followed.logged_error = Some(error);
                }
                made
            }
        }
    }
}
