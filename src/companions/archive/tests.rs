use super::bucket::explained;
use super::coverage::{holds, stretches};
use super::object::{self, LogObject, ObjectError};
use super::retention::delete_old;
use super::transport::Transport;
use super::{ArchiveLine, Bucket, Keys, LogName, Point, names, stores};
use futures_util::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as Stored,
};
use parking_lot::Mutex;
use proptest::prelude::*;
use quorate_base::config::BucketUrl;
use quorate_base::env::network::BoxFuture;
use quorate_base::env::{Env, Listener, Network, Stream};
use quorate_store::mvcc::feature_level;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// A point in a log where each entry takes one revision and one second.
fn point(index: u64) -> Point {
    Point {
        index,
        revision: index.cast_signed(),
        unix_ms: index * 1000,
    }
}

fn object() -> LogObject {
    LogObject {
        line: 7,
        first: 3,
        entries: vec![object::Entry {
            term: 2,
            payload: "payload".into(),
        }],
        notes: vec![point(3).into()],
        ..LogObject::default()
    }
}

/// Recomputes the trailing checksum after the test has modified an object's bytes.
fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.truncate(bytes.len() - 4);
    bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
    bytes
}

/// A fake network that records every dialed address and refuses the connection.
#[derive(Default)]
struct Closed(Mutex<Vec<String>>);

impl Network for Closed {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.0.lock().push(address.to_owned());
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

/// Makes one request on a network that refuses all connections. Returns the error and the addresses that were dialed.
async fn attempt(url: &str, variables: &[(&str, &str)]) -> (String, Vec<String>) {
    let network = Arc::new(Closed::default());
    let env = Env {
        network: network.clone(),
        ..Env::real()
    };
    let variables = variables.iter().map(|it| (it.0.into(), it.1.into()));
    let error = match Bucket::open_with(&url.parse().unwrap(), false, variables, &env) {
        Ok(bucket) => bucket.probe(1).await.unwrap_err().to_string(),
        Err(error) => format!("{error:#}"),
    };
    (error, network.0.lock().clone())
}

#[tokio::test(start_paused = true)]
async fn no_connection_is_attempted_without_credentials() {
    for url in ["s3://b/p", "gs://b/p", "az://b/p"] {
        let (error, dialled) = attempt(url, &[]).await;
        assert!(error.contains("no credentials: set "), "{error}");
        assert!(dialled.is_empty(), "{dialled:?}");
    }
    // Incomplete credentials make object_store fall back to the machine's role.
    let azure = [
        ("AZURE_STORAGE_ACCOUNT_NAME", "a"),
        ("AZURE_CLIENT_SECRET", "s"),
    ];
    for (url, half) in [
        ("s3://b/p", &[("AWS_WEB_IDENTITY_TOKEN_FILE", "/t")][..]),
        ("az://b/p", &azure),
    ] {
        let (error, dialled) = attempt(url, half).await;
        assert!(error.contains("without --archive-machine-role"), "{error}");
        assert!(dialled.is_empty(), "{dialled:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn cloud_settings_select_the_endpoint_or_are_reported_as_invalid() {
    let keys = [
        ("AWS_ACCESS_KEY_ID", "\"k\"\r"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
    ];
    let s3 = |name, value| [&keys[..], &[(name, value)]].concat();
    let azure = vec![
        ("AZURE_STORAGE_ACCOUNT_NAME", "a"),
        ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"),
    ];
    let account =
        r#"{"private_key":"","private_key_id":"","client_email":"","disable_oauth":true}"#;
    let google = vec![("GOOGLE_SERVICE_ACCOUNT_KEY", account)];
    for (url, variables, address) in [
        (
            "s3://b",
            s3("AWS_REGION", "eu-west-1"),
            "s3.eu-west-1.amazonaws.com:443",
        ),
        (
            "s3://b",
            s3("AWS_ENDPOINT_URL_S3", "https://store:9000"),
            "store:9000",
        ),
        ("az://b", azure, "a.blob.core.windows.net:443"),
        ("gs://b", google, "storage.googleapis.com:443"),
    ] {
        let (error, dialled) = attempt(url, &variables).await;
        assert_eq!(
            dialled.first().map(String::as_str),
            Some(address),
            "{error}"
        );
    }
    for (name, value, why) in [
        ("AWS_ENDPOINT_URL_S3", "http://store", "AWS_ALLOW_HTTP=true"),
        ("AWS_ENDPOINT_URL_S3", "store:9000", "must be a URL"),
        ("AWS_SESSION_TOKEN", "a\nb", "contains a line break"),
        ("AWS_REGION", "eu west", "AWS_REGION"),
    ] {
        let (error, dialled) = attempt("s3://b", &s3(name, value)).await;
        assert!(error.contains(why) && dialled.is_empty(), "{error}");
    }
}

/// A store that reports every deletion as done, and keeps the object.
#[derive(Debug)]
struct Hoarder(Arc<InMemory>);

impl std::fmt::Display for Hoarder {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(out)
    }
}

#[async_trait::async_trait]
impl ObjectStore for Hoarder {
    async fn put_opts(&self, at: &Path, bytes: PutPayload, how: PutOptions) -> Stored<PutResult> {
        self.0.put_opts(at, bytes, how).await
    }
    async fn put_multipart_opts(
        &self,
        at: &Path,
        how: PutMultipartOptions,
    ) -> Stored<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(at, how).await
    }
    async fn get_opts(&self, at: &Path, how: GetOptions) -> Stored<GetResult> {
        self.0.get_opts(at, how).await
    }
    fn delete_stream(
        &self,
        paths: BoxStream<'static, Stored<Path>>,
    ) -> BoxStream<'static, Stored<Path>> {
        paths
    }
    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Stored<ObjectMeta>> {
        self.0.list(prefix)
    }
    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Stored<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }
    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Stored<()> {
        self.0.copy_opts(from, to, how).await
    }
}

#[tokio::test]
async fn retention_deletes_only_expired_chapters_and_counts_failed_deletions() {
    let memory = Arc::new(InMemory::new());
    let open = |store: Arc<dyn ObjectStore>| {
        let env = Env {
            bucket: Some(store),
            ..Env::real()
        };
        Bucket::open(&"s3://b".parse().unwrap(), false, &env).unwrap()
    };
    let (bucket, hoarder) = (open(memory.clone()), open(Arc::new(Hoarder(memory))));
    let own = ArchiveLine::default();
    let write = async |line, index| {
        let path = names::base(line, point(index));
        bucket.put(&path, "base".into()).await.unwrap();
        bucket.head(&path).await.unwrap().unwrap().modified_ms
    };
    let mut old = 0;
    for (line, index) in [(own, 1), (own, 2)] {
        old = write(line, index).await;
    }
    let (minute, instant) = (Duration::from_secs(60), Duration::from_millis(1));
    assert_eq!(
        delete_old(&hoarder, own, point(3), instant).await.unwrap(),
        0,
        "nothing is deleted before the new base exists"
    );
    while write(own, 3).await < old + 3 {}
    assert_eq!(
        delete_old(&hoarder, own, point(3), minute).await.unwrap(),
        0
    );
    assert_eq!(
        delete_old(&hoarder, own, point(3), instant).await.unwrap(),
        1
    );
    assert_eq!(
        delete_old(&bucket, own, point(3), instant).await.unwrap(),
        0
    );
    assert_eq!(bucket.lines().await.unwrap(), [own].into());
    assert_eq!(bucket.chapters(own).await.unwrap(), [point(2), point(3)]);
}

#[test]
fn metadata_addresses_are_blocked_unless_a_role_is_enabled() {
    let is_allowed = |host: &str, uses_machine_role, uses_container_role| {
        let transport = Transport {
            network: Arc::new(Closed::default()),
            uses_machine_role,
            uses_container_role,
        };
        transport
            .address(&format!("http://{host}/").parse().unwrap())
            .is_ok()
    };
    for host in [
        "169.254.169.254",
        "[::ffff:169.254.169.254]",
        "[fd00:ec2::254]",
        "Metadata.google.internal.",
    ] {
        assert!(
            !is_allowed(host, false, true) && is_allowed(host, true, false),
            "{host}"
        );
    }
    assert!(
        !is_allowed("169.254.170.23", false, false) && is_allowed("169.254.170.23", false, true)
    );
}

#[test]
fn credentials_file_parses_despite_byte_order_mark_and_crlf_and_quotes() {
    let file = "\u{feff}[other]\r\naws_access_key_id=no\r\n\r\n [ prod ] \r\n# a = b\r\nAWS_Access_Key_Id = \"k\"\r\n\
                aws_secret_access_key=s=\r\n[last]\r\naws_session_token=no";
    let keys = Vec::from_iter(stores::keys_in(file, "prod"));
    let expected = [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s=")];
    assert_eq!(keys, expected.map(|it| (it.0.to_owned(), it.1.to_owned())));
    assert_eq!(stores::keys_in(file, "other").len(), 1);
}

#[test]
fn bucket_urls_are_normalized_or_rejected() {
    for (typed, meant) in [
        ("S3://b//a/b/", "s3://b/a/b"),
        ("gs://b", "gs://b/"),
        ("file:///a b", "file:///a b"),
    ] {
        assert_eq!(typed.parse::<BucketUrl>().unwrap().to_string(), meant);
    }
    for wrong in [
        "/mnt/a",
        "file://mnt/a",
        "s3:///p",
        "https://b/p",
        "s3://k:s@b",
        "s3://b/../p",
        "s3://b/p?x",
    ] {
        assert!(wrong.parse::<BucketUrl>().is_err(), "{wrong}");
    }
}

#[test]
fn clock_skew_error_blames_the_local_clock() {
    let xml = "403: <?xml?>\n<Error><Code>RequestTimeTooSkewed</Code><Message>Too\nlarge.</Message></Error>";
    assert_eq!(
        explained(xml),
        "this machine's clock is wrong: RequestTimeTooSkewed: Too large."
    );
}

#[test]
fn object_from_a_newer_version_is_reported_as_newer() {
    let packed = object().pack(&Keys::default()).unwrap().to_vec();
    assert_eq!(LogObject::unpack(&packed, &Keys::default()), Ok(object()));
    let raised = |byte: usize, more: u8| {
        let mut bytes = packed.clone();
        bytes[byte] += more;
        sealed(bytes)
    };
    let level = feature_level::KNOWN + 1;
    let leveled = LogObject { level, ..object() }
        .pack(&Keys::default())
        .unwrap()
        .to_vec();
    for newer in [raised(8, 1), raised(9, 2), leveled] {
        assert!(matches!(
            LogObject::unpack(&newer, &Keys::default()),
            Err(ObjectError::Newer(_))
        ));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn restorable_range_runs_from_a_base_backup_to_the_first_gap(
        bases in prop::collection::btree_set(0..60_u64, 0..4),
        objects in prop::collection::vec((1..60_u64, 0..8_u64), 0..20),
    ) {
        let present: BTreeSet<_> = objects.iter().flat_map(|&(first, more)| first..=first + more).collect();
        let reachable = bases.iter().flat_map(|&base| {
            (base..).take_while(|index| *index == base || present.contains(index)).collect::<Vec<_>>()
        });
        let name = |&(first, more): &(u64, u64)| LogName { first, end: point(first + more), chapter: point(0) };
        let found = stretches(&Vec::from_iter(bases.iter().copied().map(point)), objects.iter().map(name).collect());
        let covered: Vec<_> = found.iter().flat_map(|it| it.from.index..=it.to.index).collect();
        prop_assert_eq!(covered, Vec::from_iter(BTreeSet::from_iter(reachable)));
    }

    #[test]
    fn objects_hold_a_range_only_if_they_have_each_of_its_entries(
        (from, count) in (1..30_u64, 0..12_u64),
        objects in prop::collection::vec((1..40_u64, 0..8_u64), 0..12),
    ) {
        let present: BTreeSet<_> = objects.iter().flat_map(|&(first, more)| first..=first + more).collect();
        let name = |&(first, more): &(u64, u64)| LogName { first, end: point(first + more), chapter: point(0) };
        let expected = (from..=from + count).all(|index| present.contains(&index));
        prop_assert_eq!(holds(objects.iter().map(name).collect(), from, from + count), expected);
    }

    #[test]
    fn object_names_round_trip_and_sort_in_log_order(numbers in any::<[u32; 4]>(), random in any::<u64>(), junk in "[-0-9rTZ.]{0,50}") {
        let [first, more, other, started] = numbers.map(u64::from);
        let line = ArchiveLine { started_ms: started, random };
        let [one, other] = [more, other].map(|more| LogName { first, end: point(first + more), chapter: point(first) });
        let path = one.path(line);
        let parts: Vec<_> = path.split('/').collect();
        prop_assert_eq!(parts[0].parse(), Ok(line));
        prop_assert_eq!(LogName::parse(names::parse_chapter(parts[1]).unwrap(), parts[2]), Some(one));
        prop_assert_eq!(path.cmp(&other.path(line)), one.cmp(&other));
        prop_assert!(LogName::parse(point(0), &junk).is_none_or(|name| name.first <= name.end.index));
    }

    #[test]
    fn corrupt_log_object_is_rejected_without_a_panic(place in any::<prop::sample::Index>(), flip in 1..=255_u8) {
        let mut bytes = object().pack(&Keys::default()).unwrap().to_vec();
        let cut = place.index(bytes.len());
        prop_assert!(LogObject::unpack(&bytes[..cut], &Keys::default()).is_err());
        bytes[cut] ^= flip;
        prop_assert!(matches!(LogObject::unpack(&bytes, &Keys::default()), Err(ObjectError::Damaged(_))));
        LogObject::unpack(&sealed(bytes), &Keys::default()).ok();
    }
}
