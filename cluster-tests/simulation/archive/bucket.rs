//! An in-memory bucket with delays, failures, outages, lost responses and [quirks](super::quirks). Object timestamps
//! come from the simulated clock.

use super::ArchiveSettings;
use crate::disk::Now;
use crate::env::EPOCH_S;
use crate::trace::Trace;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};
use parking_lot::Mutex;
use quorate_archive::names;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

/// The tag that identifies the bucket's events in the trace.
const TRACED: u64 = 0xb0c4e7;
const STALL_MS: Range<u64> = 2000..12_000;

/// Clones share the same bucket.
#[derive(Clone, Debug)]
pub(crate) struct SimBucket {
    pub(super) settings: ArchiveSettings,
    /// The contents, without faults.
    pub(super) objects: Arc<InMemory>,
    state: Arc<Mutex<State>>,
    now: Now,
    pub(super) trace: Trace,
}

#[derive(Debug)]
struct State {
    random: StdRng,
    /// Quirks have their own random stream, so that they don't change a seed's delays and outages.
    quirks_random: StdRng,
    is_healed: bool,
    refuses_bases: bool,
    /// The current or next outage.
    outage: Range<u64>,
    /// Every write, with its time.
    written: Vec<(u64, Path)>,
}

/// The delay and loss of one request or response.
struct Transit {
    delay: Duration,
    is_lost: bool,
}

impl SimBucket {
    pub(crate) fn new(settings: ArchiveSettings, seed: u64, now: Now, trace: Trace) -> Self {
        let state = State {
            random: StdRng::seed_from_u64(seed ^ TRACED),
            quirks_random: StdRng::seed_from_u64(!seed ^ TRACED),
            is_healed: false,
            refuses_bases: false,
            outage: 0..0,
            written: Vec::new(),
        };
        Self {
            settings,
            objects: Arc::default(),
            state: Arc::new(Mutex::new(state)),
            now,
            trace,
        }
    }

    /// A handle for restores, with the same objects and faults. Its requests aren't traced. It has no outages, because
    /// the simulated time stands still during a restore, so an outage would never end.
    pub(crate) fn for_operator(&self, seed: u64) -> Self {
        let own = Self::new(self.settings, seed, self.now.clone(), Trace::default());
        own.state.lock().outage = u64::MAX..u64::MAX;
        Self {
            objects: self.objects.clone(),
            ..own
        }
    }

    pub(super) fn unix_ms(&self) -> u64 {
        EPOCH_S * 1000 + self.now.load(Ordering::Relaxed) / 1000
    }

    /// Starts one last outage of `outage_ms`, and disables all random faults.
    pub(super) fn heal_after(&self, outage_ms: u64) {
        let mut state = self.state.lock();
        (state.is_healed, state.outage) = (true, 0..self.unix_ms() + outage_ms);
    }

    /// Enables the random faults again.
    pub(super) fn worsen(&self) {
        self.state.lock().is_healed = false;
    }

    /// Makes uploads of bases fail, while smaller objects still arrive.
    pub(super) fn refuse_bases(&self, refuses: bool) {
        self.state.lock().refuses_bases = refuses;
    }

    pub(super) fn written(&self) -> Vec<(u64, Path)> {
        self.state.lock().written.clone()
    }

    fn transit(&self) -> Transit {
        let (now, state) = (self.unix_ms(), &mut *self.state.lock());
        let random = &mut state.random;
        let has_faults = !state.is_healed;
        if has_faults && now >= state.outage.end {
            let start = now + random.random_range(1000..20_000);
            state.outage = start..start + random.random_range(500..6000);
        }
        let is_slow = has_faults && random.random_ratio(1, 50);
        let fails = has_faults && random.random_ratio(self.settings.failures_percent, 100);
        let delay_ms = random.random_range(1..if is_slow { 2000 } else { 20 });
        let random = &mut state.quirks_random;
        let stalls = has_faults && self.settings.quirks.stalls && random.random_ratio(1, 100);
        let stall_ms = stalls.then(|| random.random_range(STALL_MS));
        Transit {
            delay: Duration::from_millis(stall_ms.unwrap_or(delay_ms)),
            is_lost: fails || stalls || state.outage.contains(&now),
        }
    }

    /// How many of a listing's items arrive. A cut listing keeps at least one item. The client sees only the items, not
    /// the HTTP response, so it couldn't tell a listing cut to nothing from an empty one.
    fn listed_of(&self, items: usize) -> usize {
        let random = &mut self.state.lock().quirks_random;
        match self.settings.quirks.cuts_listings && items > 1 && random.random_ratio(1, 3) {
            true => random.random_range(1..items),
            false => items,
        }
    }

    /// Lists the objects whose paths sort after `offset`.
    fn listing(
        &self,
        prefix: Option<&Path>,
        offset: Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let (bucket, prefix) = (self.clone(), prefix.cloned());
        let listing = async move {
            let list = async {
                let all = bucket.objects.list_with_offset(prefix.as_ref(), &offset);
                let mut all: Vec<_> = all.try_collect().await?;
                all.truncate(bucket.listed_of(all.len()));
                Ok(stream::iter(all).map(Ok::<_, Error>))
            };
            bucket.request(list).await
        };
        stream::once(listing).try_flatten().boxed()
    }

    /// Sometimes drops the second half of a download. Its metadata still announces all of it.
    async fn cut_download(&self, whole: GetResult) -> Result<GetResult> {
        let (is_cut, is_silent) = {
            let state = &mut *self.state.lock();
            let can_cut = self.settings.quirks.cuts_downloads && !state.is_healed;
            let random = &mut state.quirks_random;
            (
                can_cut && random.random_ratio(1, 8),
                random.random_bool(0.5),
            )
        };
        if !is_cut {
            return Ok(whole);
        }
        let (meta, range) = (whole.meta.clone(), whole.range.clone());
        let bytes = whole.bytes().await?;
        let mut pieces = vec![Ok(bytes.slice(..bytes.len() / 2))];
        pieces.extend((!is_silent).then(|| Err(failure("the connection was reset"))));
        Ok(GetResult {
            payload: GetResultPayload::Stream(stream::iter(pieces).boxed()),
            meta,
            range,
            attributes: Default::default(),
            extensions: Default::default(),
        })
    }

    async fn travel(&self, what: &str) -> Result<()> {
        let transit = self.transit();
        sleep(transit.delay).await;
        match transit.is_lost {
            true => Err(failure(&format!("the {what} was lost"))),
            false => Ok(()),
        }
    }

    async fn request<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.travel("request").await?;
        let response = work.await;
        self.travel("response").await?;
        response
    }

    fn trace(&self, bytes: &[u8]) {
        let now = self.now.load(Ordering::Relaxed);
        self.trace.bytes(now, TRACED, bytes);
    }
}

fn failure(why: &str) -> Error {
    Error::Generic {
        store: "simulated",
        source: why.into(),
    }
}

fn forbidden(path: &Path) -> Error {
    Error::PermissionDenied {
        path: path.to_string(),
        source: "403 Forbidden: <Error><Code>AccessDenied</Code></Error>".into(),
    }
}

impl fmt::Display for SimBucket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a simulated bucket")
    }
}

#[tonic::async_trait]
impl ObjectStore for SimBucket {
    async fn put_opts(&self, path: &Path, bytes: PutPayload, how: PutOptions) -> Result<PutResult> {
        self.request(async {
            let is_base = path.filename() == Some(names::BASE);
            if is_base && self.state.lock().refuses_bases {
                return Err(failure("the upload was interrupted"));
            }
            if self.settings.quirks.refuses_overwrites && self.objects.head(path).await.is_ok() {
                return Err(forbidden(path));
            }
            self.trace(path.as_ref().as_bytes());
            // Don't trace the contents of a base snapshot. They include RocksDB's random database ID, which differs
            // between runs.
            if !is_base {
                bytes.iter().for_each(|piece| self.trace(piece));
            }
            let write = (self.unix_ms(), path.clone());
            self.state.lock().written.push(write);
            self.objects.put_opts(path, bytes, how).await
        })
        .await
    }

    /// No faults are injected into the individual parts, because no simulated base snapshot is large enough to be
    /// split.
    async fn put_multipart_opts(
        &self,
        path: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.request(self.objects.put_multipart_opts(path, how))
            .await
    }

    async fn get_opts(&self, path: &Path, how: GetOptions) -> Result<GetResult> {
        let has_body = !how.head;
        match self.request(self.objects.get_opts(path, how)).await {
            Err(Error::NotFound { .. }) if self.settings.quirks.hides_missing => {
                Err(forbidden(path))
            }
            Ok(whole) if has_body => self.cut_download(whole).await,
            response => response,
        }
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let bucket = self.clone();
        let delete = move |path: Path| {
            let bucket = bucket.clone();
            async move {
                bucket.request(bucket.objects.delete(&path)).await?;
                Ok(path)
            }
        };
        paths.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.listing(prefix, Path::default())
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.listing(prefix, offset.clone())
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let list = self.objects.list_with_delimiter(prefix);
        let mut listing = self.request(list).await?;
        // A store sends directories and objects in one sorted sequence.
        let objects = listing.objects.iter().map(|it| &it.location);
        let mut all: Vec<Path> = objects.chain(&listing.common_prefixes).cloned().collect();
        all.sort();
        all.truncate(self.listed_of(all.len()));
        listing.objects.retain(|it| all.contains(&it.location));
        listing.common_prefixes.retain(|it| all.contains(it));
        Ok(listing)
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(failure("the archive never copies objects"))
    }
}
