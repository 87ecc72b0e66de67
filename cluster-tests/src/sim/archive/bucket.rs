//! A bucket in memory that is slow, fails, goes away and loses responses. Objects get their times from the simulator's libc.

use super::Archiving;
use crate::sim::disk::Now;
use crate::sim::env::EPOCH_S;
use crate::sim::trace::Trace;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;
use quorate::archive::names;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

/// Marks the bucket's events in the trace.
const TRACED: u64 = 0xb0c4e7;

/// Clones are the same bucket.
#[derive(Clone, Debug)]
pub(in crate::sim) struct SimBucket {
    pub(super) settings: Archiving,
    /// The contents, without faults.
    pub(super) objects: Arc<InMemory>,
    state: Arc<Mutex<State>>,
    now: Now,
    pub(super) trace: Trace,
}

#[derive(Debug)]
struct State {
    random: StdRng,
    is_healed: bool,
    /// The current or next outage.
    away: Range<u64>,
    /// Every write, with its time.
    written: Vec<(u64, Path)>,
}

/// What happens to a request on its way there, or on its way back.
struct Way {
    delay: Duration,
    is_lost: bool,
}

impl SimBucket {
    pub(in crate::sim) fn new(settings: Archiving, seed: u64, now: Now, trace: Trace) -> Self {
        let state = State {
            random: StdRng::seed_from_u64(seed ^ TRACED),
            is_healed: false,
            away: 0..0,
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

    pub(super) fn unix_ms(&self) -> u64 {
        EPOCH_S * 1000 + self.now.load(Ordering::Relaxed) / 1000
    }

    /// Ends the random faults, after one last outage of this length.
    pub(super) fn heal_after(&self, outage_ms: u64) {
        let mut state = self.state.lock();
        (state.is_healed, state.away) = (true, 0..self.unix_ms() + outage_ms);
    }

    pub(super) fn written(&self) -> Vec<(u64, Path)> {
        self.state.lock().written.clone()
    }

    fn way(&self) -> Way {
        let (now, state) = (self.unix_ms(), &mut *self.state.lock());
        let random = &mut state.random;
        let has_faults = !state.is_healed;
        if has_faults && now >= state.away.end {
            let start = now + random.random_range(1000..20_000);
            state.away = start..start + random.random_range(500..6000);
        }
        let is_slow = has_faults && random.random_ratio(1, 50);
        let fails = has_faults && random.random_ratio(self.settings.failures_percent, 100);
        let delay_ms = random.random_range(1..if is_slow { 2000 } else { 20 });
        Way {
            delay: Duration::from_millis(delay_ms),
            is_lost: fails || state.away.contains(&now),
        }
    }

    async fn travel(&self, what: &str) -> Result<()> {
        let way = self.way();
        sleep(way.delay).await;
        match way.is_lost {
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

impl fmt::Display for SimBucket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a simulated bucket")
    }
}

#[tonic::async_trait]
impl ObjectStore for SimBucket {
    async fn put_opts(&self, path: &Path, bytes: PutPayload, how: PutOptions) -> Result<PutResult> {
        self.request(async {
            self.trace(path.as_ref().as_bytes());
            // A base has the random name that RocksDB gave itself.
            if path.filename() != Some(names::BASE) {
                bytes.iter().for_each(|piece| self.trace(piece));
            }
            let write = (self.unix_ms(), path.clone());
            self.state.lock().written.push(write);
            self.objects.put_opts(path, bytes, how).await
        })
        .await
    }

    /// The parts have no faults, because no simulated base is large enough to need them.
    async fn put_multipart_opts(
        &self,
        path: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.request(self.objects.put_multipart_opts(path, how))
            .await
    }

    async fn get_opts(&self, path: &Path, how: GetOptions) -> Result<GetResult> {
        self.request(self.objects.get_opts(path, how)).await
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
        let (bucket, prefix) = (self.clone(), prefix.cloned());
        let listing = async move {
            let list = async { Ok(bucket.objects.list(prefix.as_ref())) };
            bucket.request(list).await
        };
        stream::once(listing).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.request(self.objects.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(failure("the archive never copies objects"))
    }
}
