use super::client::{Client, LONG, REFUSED_MAX, UNREACHED_MAX};
use super::error::{BucketError, Kind};
use super::{Bucket, PIECE_BYTES_MIN};
use crate::keys::Keys;
use crate::object::{Entry, LogObject};
use crate::stores::Store;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartId,
    MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions,
    PutPayload, PutResult, Result,
};
use parking_lot::Mutex;
use proptest::prelude::*;
use quorate_base::env::Env;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// What happens to one request.
#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    Status(u16),
    Unreachable,
    Stall,
    LostResponse,
}

#[derive(Debug, Default)]
struct Habits {
    /// The faults of the next requests.
    next: VecDeque<Fault>,
    /// The fault of all later requests.
    always: Option<Fault>,
    is_write_once: bool,
    denies_missing: bool,
    ignores_ranges: bool,
    ignores_offsets: bool,
    /// Listings and bodies end after this many names or bytes.
    names_max: Option<usize>,
    bytes_max: Option<usize>,
    /// A listing that is cut short ends with an error.
    breaks_listings: bool,
    lists_backward: bool,
    /// Each listing takes a second, in which an object is added to the directory `l/c`.
    keeps_growing: bool,
    /// The time that each byte of a body takes.
    byte_time: Option<Duration>,
    requests: usize,
    names_listed: usize,
}

/// An in-memory store that misbehaves.
#[derive(Clone, Debug, Default)]
struct BadStore {
    objects: Arc<InMemory>,
    habits: Arc<Mutex<Habits>>,
}

fn generic(text: &str) -> Error {
    Error::Generic {
        store: "bad",
        source: text.into(),
    }
}

fn status(code: u16) -> Error {
    let text = format!("Server returned non-2xx status code: {code} Reason: ");
    let (path, source) = (String::new(), text.clone().into());
    match code {
        403 => Error::PermissionDenied { path, source },
        404 => Error::NotFound { path, source },
        _ => generic(&text),
    }
}

impl BadStore {
    async fn with(paths: &[impl AsRef<str>]) -> Self {
        let store = Self::default();
        for path in paths {
            let path = Path::parse(path).unwrap();
            store.objects.put(&path, "contents".into()).await.unwrap();
        }
        store
    }

    fn bucket(&self) -> Bucket {
        let env = Env {
            bucket: Some(Arc::new(self.clone())),
            ..Env::real()
        };
        Bucket::open_with(&"s3://b".parse().unwrap(), false, [], &env).unwrap()
    }

    fn bucket_with_parts(&self) -> Bucket {
        let store = Store {
            objects: Arc::new(self.clone()),
            parts: Some(Arc::new(self.clone())),
        };
        Bucket {
            client: Client::new(Some(store), None),
            ..self.bucket()
        }
    }

    fn plan(&self, faults: &[Fault]) {
        self.habits.lock().next = faults.iter().copied().collect();
    }

    async fn request<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let fault = {
            let mut habits = self.habits.lock();
            habits.requests += 1;
            habits.next.pop_front().or(habits.always)
        };
        match fault.unwrap_or(Fault::None) {
            Fault::None => work.await,
            Fault::Status(code) => Err(status(code)),
            Fault::Unreachable => Err(generic("connection refused")),
            Fault::Stall => std::future::pending().await,
            Fault::LostResponse => work.await.and(Err(generic("connection reset"))),
        }
    }

    async fn names(self, prefix: Option<Path>, after: Path) -> Result<Vec<Result<ObjectMeta>>> {
        let (keeps_growing, number) = {
            let habits = self.habits.lock();
            (habits.keeps_growing, habits.requests)
        };
        if keeps_growing {
            sleep(Duration::from_secs(1)).await;
            let path = Path::from(format!("l/c/new-{number:05}"));
            self.objects.put(&path, "contents".into()).await?;
        }
        let all = self.objects.list(prefix.as_ref()).try_collect();
        let mut names: Vec<ObjectMeta> = self.request(all).await?;
        let mut habits = self.habits.lock();
        names.retain(|it| habits.ignores_offsets || it.location > after);
        if habits.lists_backward {
            names.reverse();
        }
        let count = names.len().min(habits.names_max.unwrap_or(usize::MAX));
        let breaks = habits.breaks_listings && count < names.len();
        habits.names_listed += count;
        let error = breaks.then(|| Err(generic("connection reset")));
        Ok(names.into_iter().take(count).map(Ok).chain(error).collect())
    }
}

impl fmt::Display for BadStore {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a bad store")
    }
}

#[async_trait::async_trait]
impl ObjectStore for BadStore {
    async fn put_opts(&self, at: &Path, bytes: PutPayload, how: PutOptions) -> Result<PutResult> {
        self.request(async {
            let is_write_once = self.habits.lock().is_write_once;
            if is_write_once && self.objects.head(at).await.is_ok() {
                return Err(status(403));
            }
            self.objects.put_opts(at, bytes, how).await
        })
        .await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.request(self.objects.put_multipart_opts(at, how)).await
    }

    async fn get_opts(&self, at: &Path, mut how: GetOptions) -> Result<GetResult> {
        if self.habits.lock().ignores_ranges {
            how.range = None;
        }
        let mut response = match self.request(self.objects.get_opts(at, how.clone())).await {
            Err(Error::NotFound { .. }) if self.habits.lock().denies_missing => Err(status(403)),
            response => response,
        }?;
        let mut body = self.objects.get_opts(at, how).await?.bytes().await?;
        let habits = self.habits.lock();
        body.truncate(habits.bytes_max.unwrap_or(usize::MAX));
        response.payload = GetResultPayload::Stream(match habits.byte_time {
            Some(time) => stream::iter(body)
                .then(move |byte| async move {
                    sleep(time).await;
                    Ok(Bytes::from(vec![byte]))
                })
                .boxed(),
            None => stream::iter([Ok(body)]).boxed(),
        });
        Ok(response)
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.objects.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(prefix, &Path::default())
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        after: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let names = stream::once(self.clone().names(prefix.cloned(), after.clone()));
        names.map_ok(stream::iter).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let mut listing = self
            .request(self.objects.list_with_delimiter(prefix))
            .await?;
        let names_max = self.habits.lock().names_max;
        listing
            .common_prefixes
            .truncate(names_max.unwrap_or(usize::MAX));
        Ok(listing)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, how).await
    }
}

#[async_trait::async_trait]
impl MultipartStore for BadStore {
    async fn create_multipart(&self, at: &Path) -> Result<MultipartId> {
        self.request(self.objects.create_multipart(at)).await
    }

    async fn put_part(
        &self,
        at: &Path,
        id: &MultipartId,
        number: usize,
        bytes: PutPayload,
    ) -> Result<PartId> {
        self.request(self.objects.put_part(at, id, number, bytes))
            .await
    }

    async fn complete_multipart(
        &self,
        at: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        self.request(self.objects.complete_multipart(at, id, parts))
            .await
    }

    async fn abort_multipart(&self, at: &Path, id: &MultipartId) -> Result<()> {
        self.request(self.objects.abort_multipart(at, id)).await
    }
}

async fn paths(bucket: &Bucket, directory: &str, after: &str) -> Vec<String> {
    let listed = bucket.list(directory, after).await.unwrap();
    let mut paths: Vec<_> = listed.into_iter().map(|it| it.path).collect();
    paths.sort();
    paths
}

fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("d/{number:03}")).collect()
}

#[tokio::test(start_paused = true)]
async fn patient_requests_outlast_minutes_of_errors_and_stalls() {
    let store = BadStore::with(&["d/a"]).await;
    let bucket = store.bucket().patient();
    let trouble = [
        Fault::Status(503),
        Fault::Stall,
        Fault::Unreachable,
        Fault::Status(429),
    ];
    let trouble = trouble.repeat(6);
    store.plan(&trouble);
    assert_eq!(bucket.get("d/a").await.unwrap().unwrap(), "contents");
    store.plan(&trouble);
    assert_eq!(bucket.get_range("d/a", 1..3).await.unwrap(), "on");
    store.plan(&trouble);
    assert_eq!(bucket.head("d/a").await.unwrap().unwrap().bytes, 8);
    store.plan(&trouble);
    bucket.put("d/b", "b".into()).await.unwrap();
    store.plan(&trouble);
    assert_eq!(paths(&bucket, "d", "").await, ["d/a", "d/b"]);
    store.plan(&trouble);
    assert_eq!(bucket.directories("").await.unwrap(), ["d"]);
}

#[tokio::test(start_paused = true)]
async fn how_long_a_request_is_retried_depends_on_the_error_and_on_earlier_success() {
    for (fault, is_patient, has_worked, limit) in [
        (Fault::Status(503), false, true, Duration::ZERO),
        (Fault::Status(503), true, false, LONG),
        (Fault::Unreachable, true, false, UNREACHED_MAX),
        (Fault::Unreachable, true, true, LONG),
        (Fault::Status(403), true, false, Duration::ZERO),
        (Fault::Status(404), true, false, Duration::ZERO),
        (Fault::Status(301), true, false, Duration::ZERO),
        (Fault::Status(403), true, true, REFUSED_MAX),
    ] {
        let store = BadStore::with(&["a"]).await;
        let bucket = if is_patient {
            store.bucket().patient()
        } else {
            store.bucket()
        };
        if has_worked {
            bucket.head("a").await.unwrap();
        }
        store.habits.lock().always = Some(fault);
        // The clock is paused, so this measures only the pauses between attempts.
        let began = Instant::now();
        bucket.get("a").await.unwrap_err();
        let waited = began.elapsed();
        let expected = limit..limit + Duration::from_secs(6);
        assert!(expected.contains(&waited), "{fault:?}: {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn first_request_is_retried_after_a_stall_and_a_slow_body_is_not_a_stall() {
    let store = BadStore::with(&["a"]).await;
    store.plan(&[Fault::Stall]);
    store.habits.lock().byte_time = Some(Duration::from_secs(9));
    let read = store.bucket().patient().get("a").await;
    assert_eq!(read.unwrap().unwrap(), "contents");
    assert_eq!(store.habits.lock().requests, 2);
}

#[tokio::test(start_paused = true)]
async fn short_body_or_truncated_object_is_an_error() {
    let store = BadStore::with(&["a"]).await;
    let bucket = store.bucket();
    let error = bucket.get_range("a", 4..20).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "a has only 8 bytes instead of at least 20"
    );
    store.habits.lock().bytes_max = Some(3);
    let error = bucket.get("a").await.unwrap_err();
    assert_eq!(error.to_string(), "received 3 bytes of a instead of 8");
    bucket.get_range("a", 1..6).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn range_that_is_always_cut_short_is_read_in_smaller_pieces() {
    let store = BadStore::default();
    let bucket = store.bucket().patient();
    let bytes = Bytes::from_iter((0..=250).cycle().take(1 << 20));
    bucket.put("a", bytes.clone()).await.unwrap();
    store.habits.lock().bytes_max = Some(PIECE_BYTES_MIN.try_into().unwrap());
    let read = bucket.get_range("a", 7..1_000_000).await.unwrap();
    assert!(read == bytes.slice(7..1_000_000));
}

#[tokio::test(start_paused = true)]
async fn short_listing_is_continued_without_listing_a_name_twice() {
    for breaks_listings in [false, true] {
        let all = numbered(95);
        let store = BadStore::with(&all).await;
        *store.habits.lock() = Habits {
            names_max: Some(10),
            breaks_listings,
            ..Habits::default()
        };
        assert_eq!(paths(&store.bucket(), "d", "").await, all);
        assert_eq!(store.habits.lock().names_listed, 95);
        assert_eq!(paths(&store.bucket(), "d", "041").await, all[42..]);
    }
}

#[tokio::test(start_paused = true)]
async fn listing_of_a_growing_directory_is_complete_or_fails_but_always_ends() {
    let old: Vec<_> = (0..35).map(|number| format!("l/c/{number:03}")).collect();
    let store = BadStore::with(&[old.clone(), vec!["l/origin.json".to_owned()]].concat()).await;
    *store.habits.lock() = Habits {
        keeps_growing: true,
        names_max: Some(10),
        ..Habits::default()
    };
    let found = paths(&store.bucket(), "l/c", "").await;
    assert_eq!(found[..35], old);
    assert!(found.iter().all(|it| it.starts_with("l/c/")), "{found:?}");
    assert_eq!(store.habits.lock().requests, 4);

    let store = BadStore::default();
    store.habits.lock().keeps_growing = true;
    let error = store.bucket().list("l/c", "").await.unwrap_err();
    assert!(error.to_string().contains("still incomplete"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn listing_in_another_order_is_complete_or_fails() {
    let all = numbered(20);
    let store = BadStore::with(&all).await;
    *store.habits.lock() = Habits {
        lists_backward: true,
        ignores_offsets: true,
        breaks_listings: true,
        ..Habits::default()
    };
    assert_eq!(paths(&store.bucket(), "d", "004").await, all[5..]);
    store.habits.lock().names_max = Some(10);
    store.bucket().list("d", "").await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn short_listing_of_directories_is_continued_without_listing_their_contents() {
    let mut all = numbered(50);
    all.extend(
        [
            "a/1", "b/1", "c1", "c2", "c3", "e%ü/x/1", "e%ü/y/1", "f/1", "g",
        ]
        .map(String::from),
    );
    let store = BadStore::with(&all).await;
    store.habits.lock().names_max = Some(2);
    let found = store.bucket().directories("").await.unwrap();
    assert_eq!(found, ["a", "b", "d", "e%ü", "f"]);
    assert!(store.habits.lock().names_listed < 20);

    let store = BadStore::with(&["l/a/1", "l/b/1", "l/c/1", "m/d/1"]).await;
    store.habits.lock().names_max = Some(1);
    assert_eq!(
        store.bucket().directories("l").await.unwrap(),
        ["a", "b", "c"]
    );
}

#[tokio::test(start_paused = true)]
async fn object_is_missing_only_if_a_listing_agrees() {
    let store = BadStore::with(&["d/001", "d/base", "d/based", "e/001"]).await;
    let bucket = store.bucket();
    store.plan(&[Fault::Status(404)]);
    assert!(bucket.get("d/base").await.unwrap().is_some());
    store.habits.lock().denies_missing = true;
    for missing in ["e/base", "d/bas", "d/000", "top"] {
        assert!(bucket.head(missing).await.unwrap().is_none());
        assert!(bucket.get(missing).await.unwrap().is_none());
    }
    // The two requests in the middle are the listing.
    store.plan(&[
        Fault::Status(403),
        Fault::None,
        Fault::None,
        Fault::Status(403),
    ]);
    assert_eq!(bucket.get("d/base").await.unwrap_err().kind, Kind::Denied);
}

#[tokio::test(start_paused = true)]
async fn put_to_a_write_once_store_succeeds_only_if_the_same_contents_are_there() {
    let store = BadStore::default();
    store.habits.lock().is_write_once = true;
    let bucket = store.bucket();
    // The first check for the object fails too.
    store.plan(&[Fault::LostResponse, Fault::Unreachable]);
    bucket.put("a", "one".into()).await.unwrap();
    let error = bucket.put("a", "two".into()).await.unwrap_err();
    assert!(error.to_string().contains("different contents"), "{error}");

    let log = |member: &str, payload: &'static str| {
        let object = LogObject {
            member: member.to_owned(),
            first: 3,
            entries: vec![Entry {
                term: 2,
                payload: payload.into(),
            }],
            ..LogObject::default()
        };
        object.pack(&Keys::default()).unwrap()
    };
    bucket.put("log", log("n1", "same")).await.unwrap();
    bucket.put("log", log("n2", "same")).await.unwrap();
    bucket.put("log", log("n2", "other")).await.unwrap_err();
    bucket.put("a", log("n2", "same")).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn small_base_is_retried_even_if_the_bucket_is_not_patient() {
    let store = BadStore::default();
    store.plan(&[Fault::Status(503); 40]);
    let bucket = store.bucket();
    bucket.put("base", "b".into()).await.unwrap_err();
    bucket.put_patiently("base", "b".into()).await.unwrap();
    assert_eq!(bucket.get("base").await.unwrap().unwrap(), "b");
}

#[tokio::test(start_paused = true)]
async fn upload_repeats_only_the_failed_part_and_survives_a_lost_final_response() {
    let store = BadStore::default();
    let bucket = store.bucket_with_parts();
    store.plan(&[Fault::Status(503); 10]);
    let mut upload = bucket.upload("base").await.unwrap();
    for part in ["one ", "two ", "three"] {
        store.plan(&[Fault::LostResponse, Fault::Stall, Fault::Status(503)].repeat(3));
        upload.add(part.into()).await.unwrap();
    }
    store.plan(&[
        Fault::Status(500),
        Fault::None,
        Fault::LostResponse,
        Fault::Stall,
    ]);
    upload.complete().await.unwrap();
    assert_eq!(bucket.get("base").await.unwrap().unwrap(), "one two three");
}

#[tokio::test(start_paused = true)]
async fn upload_with_a_failed_part_cannot_be_completed() {
    let store = BadStore::default();
    let bucket = store.bucket_with_parts();
    let mut upload = bucket.upload("base").await.unwrap();
    upload.add("one".into()).await.unwrap();
    store.habits.lock().always = Some(Fault::Status(503));
    upload.add("two".into()).await.unwrap_err();
    store.habits.lock().always = None;
    upload.complete().await.unwrap_err();
    upload.abort().await;
    assert!(bucket.head("base").await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn probe_accepts_a_write_once_store_but_not_one_that_ignores_ranges() {
    let store = BadStore::default();
    store.habits.lock().is_write_once = true;
    store.plan(&[Fault::LostResponse, Fault::Unreachable]);
    store.bucket().probe(1).await.unwrap();
    store.habits.lock().ignores_ranges = true;
    let error = store.bucket().probe(1).await.unwrap_err();
    assert!(error.to_string().contains("cannot read a range"), "{error}");
    assert!(paths(&store.bucket(), "", "").await.is_empty());
}

#[test]
fn errors_are_classified_by_their_status_or_code_or_cause() {
    for (text, kind) in [
        (
            "status code: 400 Bad Request: <Code>RequestTimeout</Code>",
            Kind::Busy,
        ),
        (
            "status code: 404 Not Found: <Code>NoSuchBucket</Code>",
            Kind::Refused,
        ),
        ("status code: 501 Not Implemented: ", Kind::Refused),
        (
            "status code: 502 Bad Gateway: Permission denied",
            Kind::Busy,
        ),
        (
            "tls: failed to verify certificate: x509: certificate signed by unknown authority",
            Kind::Refused,
        ),
        ("the response stalled", Kind::Lost),
    ] {
        assert_eq!(BucketError::of(&generic(text)).kind, kind, "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_error_text_becomes_one_line(text in "(status code: |<Code>|<Message>|<|[0-9é€\n]){0,12}") {
        prop_assert!(!BucketError::of(&generic(&text)).to_string().contains('\n'));
    }
}
