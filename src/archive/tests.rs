use super::bucket::explained;
use super::choice::{Goal, Span, line_for};
use super::coverage::stretches;
use super::object::{self, LogObject, ObjectError};
use super::retention::delete_old;
use super::transport::Transport;
use super::{Bucket, CHAPTER_MS_MAX, Line, LogName, Point, names, stores};
use crate::config::BucketUrl;
use crate::env::network::BoxFuture;
use crate::env::{Env, Listener, Network, Stream};
use crate::mvcc::feature_level;
use futures_util::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as Stored,
};
use parking_lot::Mutex;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// One revision and one second for each entry.
fn point(index: u64) -> Point {
    Point {
        index,
        revision: index.cast_signed(),
        unix_ms: index * 1000,
    }
}

fn span(from: u64, to: u64) -> Span {
    let line = Line {
        started_ms: from * 1000,
        random: to,
    };
    Span {
        line,
        from: point(from),
        to: point(to),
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

/// Replaces the checksum after a change.
fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.truncate(bytes.len() - 4);
    bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
    bytes
}

/// Records every address, and connects to none.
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

/// The error of a first request, and the addresses that it dialled on a network that leads nowhere.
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
async fn without_credentials_nothing_is_dialled() {
    for url in ["s3://b/p", "gs://b/p", "az://b/p"] {
        let (error, dialled) = attempt(url, &[]).await;
        assert!(error.contains("no credentials: set "), "{error}");
        assert!(dialled.is_empty(), "{dialled:?}");
    }
    // Half a setting makes object_store fall back to the machine's role.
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
async fn each_cloud_is_dialled_at_its_own_address_and_mistakes_are_named() {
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
async fn retention_keeps_the_base_that_covers_its_start_and_counts_leftovers() {
    let memory = Arc::new(InMemory::new());
    let open = |store: Arc<dyn ObjectStore>| {
        let env = Env {
            bucket: Some(store),
            ..Env::real()
        };
        Bucket::open(&"s3://b".parse().unwrap(), false, &env).unwrap()
    };
    let (bucket, hoarder) = (open(memory.clone()), open(Arc::new(Hoarder(memory))));
    let own = span(2, 2).line;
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
        "no new base"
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

/// A base: its revision, and how many days ago it was written.
type Base = (i64, u64);

/// Writes lines to a directory, and applies a retention of `keep_days` on behalf of the last one. Returns the bases that remain.
#[allow(clippy::disallowed_methods, reason = "the test sets the age of files")]
async fn after_retention(lines: &[&[Base]], keep_days: u64) -> Vec<Vec<Base>> {
    const TODAY: u64 = 20_000;
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}", dir.path().display());
    let bucket = Bucket::open(&url.parse().unwrap(), false, &Env::real()).unwrap();
    let chapter = |&(revision, age): &Base| Point {
        index: TODAY - age,
        revision,
        unix_ms: (TODAY - age) * CHAPTER_MS_MAX,
    };
    let named = lines.iter().zip(0..).map(|(bases, random)| {
        let started_ms = chapter(&bases[0]).unix_ms;
        (Line { started_ms, random }, *bases)
    });
    let named: Vec<_> = named.collect();
    for &(line, bases) in &named {
        for base in bases.iter().map(chapter) {
            let path = names::base(line, base);
            bucket.put(&path, "base".into()).await.unwrap();
            let written = std::time::UNIX_EPOCH + Duration::from_millis(base.unix_ms);
            let file = std::fs::File::open(dir.path().join(path)).unwrap();
            file.set_modified(written).unwrap();
        }
    }
    let &(own, bases) = named.last().unwrap();
    let keep = Duration::from_millis(keep_days * CHAPTER_MS_MAX);
    let left = delete_old(&bucket, own, chapter(bases.last().unwrap()), keep).await;
    assert_eq!(left.unwrap(), 0);
    let mut remaining = Vec::new();
    for (line, bases) in named {
        let chapters = bucket.chapters(line).await.unwrap();
        let bases = bases.iter().filter(|it| chapters.contains(&chapter(it)));
        remaining.push(bases.copied().collect());
    }
    remaining
}

#[tokio::test]
async fn the_last_backup_of_a_line_stays_until_another_line_replaces_it() {
    let old: &[Base] = &[(400, 101), (500, 100)];
    let cases: [(&str, &[&[Base]]); 6] = [
        ("an empty start", &[&[(1, 0)]]),
        ("more writes than the old line", &[&[(1, 1), (900, 0)]]),
        ("a restore", &[&[(500, 0)]]),
        ("months nearly empty", &[&[(1, 90), (7, 50), (9, 0)]]),
        ("many empty starts", &[&[(1, 90)], &[(1, 50)], &[(1, 0)]]),
        ("a drill that outlives it", &[&[(9000, 101), (9001, 0)]]),
    ];
    for (case, later) in cases {
        let remaining = after_retention(&[&[old], later].concat(), 30).await;
        assert_eq!(remaining[0], [(500, 100)], "{case}");
    }
    let restored: &[Base] = &[(500, 40), (600, 35), (700, 0)];
    let remaining = after_retention(&[old, restored], 30).await;
    assert_eq!(remaining, [&[], &restored[1..]]);
}

#[tokio::test]
async fn a_drill_with_a_short_retention_leaves_a_running_cluster_alone() {
    let production: &[Base] = &[(100, 20), (200, 10), (300, 1)];
    let drill: &[Base] = &[(9000, 5), (9001, 0)];
    let remaining = after_retention(&[production, drill], 1).await;
    assert_eq!(remaining, [production, drill]);
}

#[test]
fn metadata_addresses_need_a_setting() {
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
fn a_credentials_file_is_read_as_people_save_it() {
    let file = "\u{feff}[other]\r\naws_access_key_id=no\r\n\r\n [ prod ] \r\n# a = b\r\nAWS_Access_Key_Id = \"k\"\r\n\
                aws_secret_access_key=s=\r\n[last]\r\naws_session_token=no";
    let keys = Vec::from_iter(stores::keys_in(file, "prod"));
    let expected = [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s=")];
    assert_eq!(keys, expected.map(|it| (it.0.to_owned(), it.1.to_owned())));
    assert_eq!(stores::keys_in(file, "other").len(), 1);
}

#[test]
fn urls_are_checked() {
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
fn a_skewed_clock_is_called_that() {
    let xml = "403: <?xml?>\n<Error><Code>RequestTimeTooSkewed</Code><Message>Too\nlarge.</Message></Error>";
    assert_eq!(
        explained(xml),
        "this machine's clock is wrong: RequestTimeTooSkewed: Too large."
    );
}

#[test]
fn an_object_of_a_newer_program_is_refused_as_that() {
    let packed = object().pack().unwrap().to_vec();
    assert_eq!(LogObject::unpack(&packed), Ok(object()));
    let raised = |byte: usize| {
        let mut bytes = packed.clone();
        bytes[byte] += 1;
        sealed(bytes)
    };
    let level = feature_level::KNOWN + 1;
    let leveled = LogObject { level, ..object() }.pack().unwrap().to_vec();
    for newer in [raised(8), raised(9), leveled] {
        assert!(matches!(
            LogObject::unpack(&newer),
            Err(ObjectError::Newer(_))
        ));
    }
}

#[test]
fn the_line_is_chosen_unless_two_clusters_have_the_moment() {
    let time = |seconds: u64| Goal::Time(seconds * 1000);
    let (old, new) = (span(10, 20), span(30, 40));
    for (goal, line) in [
        (Goal::Newest, new),
        (time(15), old),
        (time(99), new),
        (Goal::Revision(20), old),
    ] {
        assert_eq!(line_for(goal, &[old, new]), Ok(line.line), "{goal}");
    }
    for goal in [time(5), time(25), Goal::Revision(41)] {
        assert!(
            line_for(goal, &[old, new])
                .unwrap_err()
                .contains("doesn't have"),
            "{goal}"
        );
    }
    let (busy, idle) = (span(10, 99), span(20, 50));
    for goal in [time(30), time(60), Goal::Newest] {
        assert!(
            line_for(goal, &[busy, idle])
                .unwrap_err()
                .contains("--line"),
            "{goal}"
        );
    }
    // Even an idle cluster writes a base every day.
    let much_later = span(10, 3 * CHAPTER_MS_MAX / 1000);
    assert_eq!(
        line_for(Goal::Newest, &[much_later, idle]),
        Ok(much_later.line)
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn stretches_have_exactly_the_entries_that_follow_a_base_without_a_hole(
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
    fn names_come_back_and_sort_like_the_log(numbers in any::<[u32; 4]>(), random in any::<u64>(), junk in "[-0-9rTZ.]{0,50}") {
        let [first, more, other, started] = numbers.map(u64::from);
        let line = Line { started_ms: started, random };
        let [one, other] = [more, other].map(|more| LogName { first, end: point(first + more), chapter: point(first) });
        let path = one.path(line);
        let parts: Vec<_> = path.split('/').collect();
        prop_assert_eq!(parts[0].parse(), Ok(line));
        prop_assert_eq!(LogName::parse(names::parse_chapter(parts[1]).unwrap(), parts[2]), Some(one));
        prop_assert_eq!(path.cmp(&other.path(line)), one.cmp(&other));
        prop_assert!(LogName::parse(point(0), &junk).is_none_or(|name| name.first <= name.end.index));
    }

    #[test]
    fn damage_is_noticed_and_never_panics(place in any::<prop::sample::Index>(), flip in 1..=255_u8) {
        let mut bytes = object().pack().unwrap().to_vec();
        let cut = place.index(bytes.len());
        prop_assert!(LogObject::unpack(&bytes[..cut]).is_err());
        bytes[cut] ^= flip;
        prop_assert!(matches!(LogObject::unpack(&bytes), Err(ObjectError::Damaged(_))));
        LogObject::unpack(&sealed(bytes)).ok();
    }
}
