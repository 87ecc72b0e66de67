//! Sends requests to the object store: retries them, limits stalls, and rebuilds the client after a failure.

use super::error::{BucketError, Kind, Result};
use crate::stores::{Recipe, Store, directory};
use parking_lot::Mutex;
use quorate_base::config::BucketKind;
use quorate_base::env::private::Handover;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::subscriber::NoSubscriber;

/// After a failed request, the credential files are reread, but at most once per this interval.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);
/// The pause after the first failure. It doubles after each further one.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long a request is retried with [`Patience::Brief`].
const BRIEF: Duration = Duration::from_millis(300);
/// How long a request is retried with [`Patience::Long`], counted from its first failure.
pub(super) const LONG: Duration = Duration::from_secs(300);
/// How long to try an endpoint that has never answered. Its address is probably wrong. It gets a second attempt
/// even if the first one took longer.
pub(super) const UNREACHED_MAX: Duration = Duration::from_secs(11);
/// How long to retry a refusal from a store that has accepted other requests. Its key may be being rotated.
pub(super) const REFUSED_MAX: Duration = Duration::from_secs(30);
/// A store that is silent for this long has stalled.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The slowest upload rate that the limit on stalls allows for.
const BYTES_PER_SECOND_MIN: usize = 64 << 10;
/// A request is reported once it has been failing for this long.
const WARN_AFTER: Duration = Duration::from_secs(3);
/// The minimum time between two warnings, however many requests are failing.
const WARN_PAUSE: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    /// For callers that report the error and try again themselves.
    Brief,
    /// For callers that would have to start a long job over.
    Long,
}

pub(super) struct Client {
    /// The settings for rebuilding the store. `None` if the store was supplied by the environment.
    recipe: Option<Recipe>,
    /// The store and the time when it was built. `None` if the next request must build it.
    store: Mutex<Option<(Store, Instant)>>,
    /// Whether any request has succeeded.
    is_reached: AtomicBool,
    warned: Mutex<Option<Instant>>,
}

impl Client {
    pub(super) fn new(store: Option<Store>, recipe: Option<Recipe>) -> Self {
        Self {
            recipe,
            store: Mutex::new(store.map(|store| (store, Instant::now()))),
            is_reached: AtomicBool::new(false),
            warned: Mutex::default(),
        }
    }

    /// Whether the store is a file system. Unlike a server, it has no listings to cut short and no responses to lose.
    pub(super) fn is_directory(&self) -> bool {
        let kind = self.recipe.as_ref().map(|it| &it.url.kind);
        kind == Some(&BucketKind::Directory)
    }

    /// Must be called before an object is written. Drop the result once the object is complete.
    pub(super) async fn prepare(&self, object: &str) -> Option<Handover> {
        let root = self.recipe.as_ref().and_then(Recipe::directory);
        directory::prepare(root.as_deref(), object).await
    }

    /// The store for one attempt at a request.
    async fn store(&self) -> Result<Store> {
        if let Some(root) = self.recipe.as_ref().and_then(Recipe::directory)
            && !directory::exists(&root).await
        {
            return Err(Kind::Refused.error(directory::unavailable(&root)));
        }
        let mut store = self.store.lock();
        if let (None, Some(recipe)) = (&*store, &self.recipe) {
            let built = recipe
                .build()
                .map_err(|error| Kind::Refused.error(format!("{error:#}")))?;
            *store = Some((built, Instant::now()));
        }
        let store = store.as_ref().map(|it| it.0.clone());
        store.ok_or_else(|| Kind::Refused.error("there is no bucket"))
    }

    /// Waits for the store's next sign of progress: a response, a piece of a body, or a name in a listing.
    pub(super) async fn step<T>(
        &self,
        work: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        self.send(0, work).await
    }

    /// Like [`Self::step`], for a request that uploads `bytes`.
    pub(super) async fn send<T>(
        &self,
        bytes: usize,
        work: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        let limit = SILENCE_MAX + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
        // The limit applies only to a store that the environment supplied. The HTTP transport has its own limit, which
        // can tell a slow transfer from a stalled one. A directory gets none: a file system call can't be cancelled, so
        // a retry would only block another thread.
        let done = tokio::select! {
            biased;
            done = work => done.map_err(|error| BucketError::of(&error))?,
            () = async { sleep(limit).await }, if self.recipe.is_none() => {
                return Err(Kind::Lost.error(format!("no response in {limit:?}")));
            }
        };
        self.is_reached.store(true, Ordering::Relaxed);
        Ok(done)
    }

    /// Calls `attempt` until it succeeds, or until further attempts are pointless.
    pub(super) async fn retry<T, Attempt: Future<Output = Result<T>>>(
        &self,
        patience: Patience,
        attempt: impl Fn(Store) -> Attempt,
    ) -> Result<T> {
        let (began, mut pause) = (Instant::now(), PAUSE_MIN);
        let (mut failing_since, mut refused_since) = (None, None);
        loop {
            let outcome = match self.store().await {
                Ok(store) => attempt(store).await,
                Err(error) => Err(error),
            };
            let error = match outcome {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            self.store
                .lock()
                .take_if(|(_, built)| self.recipe.is_some() && built.elapsed() >= RELOAD_PAUSE);
            let now = Instant::now();
            refused_since = (!error.kind.is_temporary()).then(|| refused_since.unwrap_or(now));
            let is_reached = self.is_reached.load(Ordering::Relaxed);
            let gives_up = match (patience, refused_since) {
                (Patience::Brief, Some(_)) => true,
                (Patience::Brief, None) => now - began >= BRIEF,
                (Patience::Long, Some(since)) => {
                    !is_reached || self.is_directory() || now - since >= REFUSED_MAX
                }
                (Patience::Long, None) => {
                    let is_silent = !is_reached && error.kind == Kind::Lost;
                    is_silent && failing_since.is_some() && now - began >= UNREACHED_MAX
                }
            };
            if gives_up || now - *failing_since.get_or_insert(now) >= LONG {
                return Err(error);
            }
            // A "busy" response also proves that the endpoint's address is right.
            self.is_reached
                .fetch_or(error.kind == Kind::Busy, Ordering::Relaxed);
            if now - began >= WARN_AFTER {
                self.warn(&error);
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    fn warn(&self, error: &BucketError) {
        let mut warned = self.warned.lock();
        if warned.is_some_and(|at| at.elapsed() < WARN_PAUSE) {
            return;
        }
        *warned = Some(Instant::now());
        // Commands such as `snapshot restore` have no log, so they print the warning.
        let has_log = tracing::dispatcher::get_default(|it| !it.is::<NoSubscriber>());
        if has_log || self.recipe.is_none() {
            tracing::warn!(%error, "retrying a request to the archive");
        } else {
            writeln!(
                io::stderr(),
                "warning: retrying a request to the archive: {error}"
            )
            .ok();
        }
    }
}
