//! What is made of files, and made anew when they have changed.

use super::files::Files;
use anyhow::Context;
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

type Make<T> = dyn Fn(&Files) -> anyhow::Result<T> + Send + Sync;

/// The files are looked at before each use, so a new certificate counts for the next connection. While they do not fit
/// together, because only one of a pair has been replaced yet, what was made before goes on.
pub(super) struct Live<T> {
    /// For the log.
    what: String,
    paths: Vec<PathBuf>,
    make: Box<Make<T>>,
    /// None until the first use.
    files: Mutex<Option<Followed>>,
    made: ArcSwapOption<T>,
    /// How often it has been made.
    version: AtomicU64,
}

struct Followed {
    files: Files,
    /// What is wrong with them now, and has been told.
    told: Option<String>,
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
        }
    }

    /// Another number once the files have changed, as far as somebody has looked.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// As the files were at the last look.
    pub(super) fn latest(&self) -> Option<Arc<T>> {
        self.made.load_full()
    }

    /// As the files are now. It may read them: not for a thread that serves.
    ///
    /// # Errors
    /// There has never been anything to be made of them.
    pub(super) fn current(&self) -> anyhow::Result<Arc<T>> {
        let mut followed = self.files.lock();
        if let (Some(followed), Some(made)) = (followed.as_mut(), self.made.load_full()) {
            return Ok(self.renewed(followed, made));
        }
        let files = Files::open(&self.paths)?;
        let made = Arc::new((self.make)(&files)?);
        self.made.store(Some(made.clone()));
        *followed = Some(Followed { files, told: None });
        Ok(made)
    }

    fn renewed(&self, followed: &mut Followed, made: Arc<T>) -> Arc<T> {
        let what = &self.what;
        let renewed = match followed.files.look() {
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
                followed.told = None;
                let renewed = Arc::new(renewed);
                self.made.store(Some(renewed.clone()));
                self.version.fetch_add(1, Ordering::Release);
                renewed
            }
            Err(error) => {
                let error = format!("{error:#}");
                if followed.told.as_ref() != Some(&error) {
                    tracing::warn!(
                        error,
                        certificates = what,
                        "cannot reload certificates; still using the previous ones"
                    );
                    followed.told = Some(error);
                }
                made
            }
        }
    }
}
