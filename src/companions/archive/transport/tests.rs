use super::pages::Page;
use super::proxy::Proxies;
use crate::stores::{self, Recipe, Store, Variables};
use futures_util::TryStreamExt;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use parking_lot::Mutex;
use proptest::prelude::*;
use quorate_base::env::network_memory::MemoryNetwork;
use quorate_base::env::{Env, Network, Stream};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

type Pairs<'p> = &'p [(&'p str, &'p str)];

const S3: Pairs<'static> = &[
    ("AWS_ACCESS_KEY_ID", "k"),
    ("AWS_SECRET_ACCESS_KEY", "s"),
    ("AWS_ENDPOINT_URL_S3", "http://store"),
    ("AWS_ALLOW_HTTP", "true"),
];
const AZURE: Pairs<'static> = &[
    ("AZURE_STORAGE_ACCOUNT_NAME", "a"),
    ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"),
    ("AZURE_STORAGE_ENDPOINT", "http://store"),
    ("AZURE_ALLOW_HTTP", "true"),
];
/// The user `me` with the password `p@ss`.
const PROXY: &str = "http://me:p%40ss@proxy:3128";
const LOGIN: &str = "Basic bWU6cEBzcw==";

/// A server on an in-memory network. It reads 150 kB per second, and is silent after its last reply.
struct Mock {
    network: MemoryNetwork,
    heads: Arc<Mutex<Vec<String>>>,
}

fn variables(pairs: Pairs<'_>) -> Variables {
    stores::tidy(pairs.iter().map(|it| (it.0.into(), it.1.into())))
}

fn reply(status: u16, headers: &str, body: &str) -> String {
    let usual = "ETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\nConnection: close";
    format!(
        "HTTP/1.1 {status} X\r\n{usual}\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn page(keys: &[&str], rest: &str) -> String {
    let details = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
    let entries = String::from_iter(
        keys.iter()
            .map(|it| format!("<Contents><Key>{it}</Key>{details}</Contents>")),
    );
    format!("<?xml version=\"1.0\"?>\n<ListBucketResult>{entries}{rest}</ListBucketResult>")
}

async fn read_request(stream: &mut Stream) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.into());
    }
    let length = head
        .lines()
        .find_map(|it| it.strip_prefix("content-length: "));
    let body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
    for chunk in body.chunks(150_000) {
        stream.read_exact(&mut chunk.to_vec()).await?;
        sleep(Duration::from_secs(1)).await;
    }
    Ok(head)
}

impl Mock {
    async fn start(address: &str, replies: Vec<String>) -> Self {
        let (network, heads) = (MemoryNetwork::default(), Arc::new(Mutex::new(Vec::new())));
        let mut listener = network.listen(address).await.unwrap();
        let seen = heads.clone();
        tokio::spawn(async move {
            let mut open = Vec::new();
            for reply in replies {
                let mut stream = listener.accept().await.unwrap();
                let head = read_request(&mut stream).await.unwrap();
                seen.lock().push(head);
                stream.write_all(reply.as_bytes()).await.unwrap();
                open.push(stream);
            }
            std::future::pending::<()>().await;
        });
        Self { network, heads }
    }

    fn client(&self, url: &str, pairs: Pairs<'_>) -> Store {
        let env = Env {
            network: Arc::new(self.network.clone()),
            ..Env::real()
        };
        let (url, variables) = (url.parse().unwrap(), variables(pairs));
        let recipe = Recipe {
            network: stores::network(&url, &variables, &env).unwrap(),
            url,
            uses_machine_role: false,
            variables,
        };
        recipe.build().unwrap()
    }

    fn head(&self, number: usize) -> String {
        self.heads.lock()[number].clone()
    }
}

async fn s3(replies: Vec<String>) -> (Mock, Store) {
    let mock = Mock::start("store:80", replies).await;
    let store = mock.client("s3://b/p", S3);
    (mock, store)
}

async fn names(store: &Store) -> Result<Vec<String>, String> {
    let names = store
        .objects
        .list(None)
        .map_ok(|it| it.location.to_string());
    names.try_collect().await.map_err(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
async fn objects_and_parts_carry_a_signed_checksum() {
    let checksum = "content-md5: kAFQmDzST7DWlj99KOF/cg==\r\n";
    let (mock, store) = s3(vec![reply(200, "", ""); 2]).await;
    let (path, id) = (Path::from("o"), "upload".to_owned());
    store.objects.put(&path, "abc".into()).await.unwrap();
    store
        .parts
        .unwrap()
        .put_part(&path, &id, 0, "abc".into())
        .await
        .unwrap();
    for head in [mock.head(0), mock.head(1)] {
        assert!(
            head.contains(checksum) && head.contains("SignedHeaders=content-md5;"),
            "{head}"
        );
        assert!(
            head.contains("x-amz-content-sha256: ba7816bf8f01cfea"),
            "{head}"
        );
    }

    let mock = Mock::start("store:80", vec![reply(201, "", "")]).await;
    let store = mock.client("az://b/p", AZURE);
    store.objects.put(&path, "abc".into()).await.unwrap();
    let head = mock.head(0);
    assert!(
        head.contains(checksum) && head.matches("SharedKey a:").count() == 1,
        "{head}"
    );
}

#[tokio::test(start_paused = true)]
async fn range_gives_exactly_the_requested_bytes_or_fails() {
    for (status, range, body, is_right) in [
        (206, "2-5/10", "2345", true),
        (200, "2-5/10", "2345", true),
        (200, "", "0123456789", true),
        (200, "0-9/10", "0123456789", true),
        (200, "", "2345", false),
        (200, "0-3/10", "0123", false),
        (206, "2-5/10", "23", false),
        (206, "2-18446744073709551615/10", "2345", false),
    ] {
        let header = match range {
            "" => String::new(),
            _ => format!("Content-Range: bytes {range}\r\n"),
        };
        let (_mock, store) = s3(vec![reply(status, &header, body)]).await;
        match store.objects.get_range(&"o".into(), 2..6).await {
            Ok(bytes) => assert!(is_right && bytes == "2345", "{range}: {bytes:?}"),
            Err(error) => assert!(
                !is_right && error.to_string().contains("other bytes"),
                "{error}"
            ),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn truncated_listing_continues_after_its_last_name_and_skips_foreign_names() {
    let pages = [
        page(
            &["p/", "p//notes.txt", "p/a", "p/b &amp; c"],
            "<IsTruncated>true</IsTruncated><NextContinuationToken/>",
        ),
        page(
            &["p/d", "p/e/../f"],
            "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>",
        ),
        page(&["p/g"], "<IsTruncated>false</IsTruncated>"),
    ];
    let (mock, store) = s3(pages.map(|it| reply(200, "", &it)).into()).await;
    assert_eq!(names(&store).await.unwrap(), ["a", "b & c", "d", "g"]);
    let second = mock.head(1);
    assert!(
        second.contains("&start-after=p%2Fb%20%26%20c ") && !second.contains("continuation"),
        "{second}"
    );
    assert!(mock.head(2).contains("continuation-token=t&"));
}

#[tokio::test(start_paused = true)]
async fn listing_that_cannot_be_completed_fails() {
    let truncated = "<IsTruncated>true</IsTruncated>";
    for (body, why) in [
        (String::new(), "not a complete listing"),
        (
            "<html><body>Wait</body></html>".to_owned(),
            "not a complete listing",
        ),
        (
            "<ListAllMyBucketsResult/>".to_owned(),
            "not a complete listing",
        ),
        (
            page(&["p/a"], "").replace("</ListBucketResult>", ""),
            "not a complete listing",
        ),
        (page(&[], truncated), "truncated a listing"),
        (page(&["p/b", "p/a"], truncated), "truncated a listing"),
        // This store ignores `start-after`.
        (page(&["p/a"], truncated), "truncated a listing"),
        (
            page(&["p/a"], "<NextContinuationToken>t</NextContinuationToken>"),
            "repeats a page",
        ),
    ] {
        let (_mock, store) = s3(vec![reply(200, "", &body); 2]).await;
        let error = names(&store).await.unwrap_err();
        assert!(error.contains(why), "{body}: {error}");
    }
}

#[test]
fn azure_listing_is_checked_and_loses_its_foreign_names() {
    let azure = Page {
        is_azure: true,
        ..Page::default()
    };
    let listing = |blobs: &str| {
        format!(
            "<EnumerationResults><Blobs>{blobs}</Blobs><NextMarker>m</NextMarker></EnumerationResults>"
        )
    };
    let own = "<Blob><Name>p/a</Name></Blob><BlobPrefix><Name>p/d/</Name></BlobPrefix>";
    let all = listing(&format!("<BlobPrefix><Name>p//</Name></BlobPrefix>{own}"));
    assert_eq!(
        azure.checked(format!("\u{feff}{all}").as_bytes()).unwrap(),
        listing(own)
    );
    assert!(azure.checked(b"<EnumerationResults/>").is_err());
}

#[tokio::test(start_paused = true)]
async fn slow_upload_succeeds_and_a_stalled_request_fails() {
    let cut_short = reply(200, "", "abc").replace("abc", "a");
    let (_mock, store) = s3(vec![reply(200, "", ""), cut_short]).await;
    let (path, large) = (Path::from("o"), || vec![0_u8; 4 << 20].into());
    store.objects.put(&path, large()).await.unwrap();
    // The first request stalls in the reply's body, and the second gets no reply.
    for _ in 0..2 {
        let stalled = timeout(Duration::from_secs(11), store.objects.get(&path)).await;
        let error = stalled.unwrap().unwrap_err().to_string();
        assert!(error.contains("no response in 10s"), "{error}");
    }
    let stalled = timeout(Duration::from_secs(19), store.objects.put(&path, large())).await;
    stalled.unwrap().unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn wrong_region_error_names_the_right_one() {
    let malformed =
        "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>";
    for answer in [
        reply(301, "x-amz-bucket-region: eu-west-1\r\n", ""),
        reply(400, "", malformed),
    ] {
        let (_mock, store) = s3(vec![answer]).await;
        let error = names(&store).await.unwrap_err();
        assert!(
            error.contains("not us-east-1: set AWS_REGION=eu-west-1"),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn container_credentials_are_fetched_with_their_token_and_without_the_proxy() {
    let keys = r#"{"AccessKeyId":"lent","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;
    let mock = Mock::start("store:80", vec![reply(200, "", keys), reply(200, "", "")]).await;
    let container = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://store/keys"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "open"),
        ("HTTP_PROXY", PROXY),
    ];
    let store = mock.client("s3://b/p", &[&S3[2..], &container].concat());
    store.objects.put(&"o".into(), "abc".into()).await.unwrap();
    assert!(
        mock.head(0).starts_with("GET /keys ") && mock.head(0).contains("authorization: open\r\n")
    );
    assert!(mock.head(1).contains("Credential=lent/") && !mock.head(1).contains("open"));
}

#[tokio::test(start_paused = true)]
async fn proxy_gets_its_password_and_errors_do_not_show_it() {
    let replies = vec![
        reply(200, "", &page(&["p/a"], "")),
        reply(502, "", LOGIN),
        reply(407, "", LOGIN),
        reply(407, "", LOGIN),
    ];
    let mock = Mock::start("proxy:3128", replies).await;
    let plain = mock.client("s3://b/p", &[S3, &[("http_proxy", PROXY)]].concat());
    let secure = mock.client(
        "s3://b/p",
        &[
            &S3[..2],
            &[
                ("AWS_ENDPOINT_URL", "https://store"),
                ("HTTPS_PROXY", PROXY),
            ],
        ]
        .concat(),
    );
    assert_eq!(names(&plain).await.unwrap(), ["a"]);
    for store in [&plain, &plain, &secure] {
        let error = names(store).await.unwrap_err();
        assert!(error.contains("the proxy proxy:3128"), "{error}");
        assert!(!error.contains(LOGIN) && !error.contains("ss@"), "{error}");
    }
    let (forwarded, tunneled) = (mock.head(0), mock.head(3));
    assert!(
        forwarded.starts_with("GET http://store/b?") && forwarded.contains(LOGIN),
        "{forwarded}"
    );
    assert!(
        tunneled.starts_with("CONNECT store:443 ") && tunneled.contains(LOGIN),
        "{tunneled}"
    );
}

#[tokio::test(start_paused = true)]
async fn tunnel_starts_right_after_the_reply_of_the_proxy() {
    let mock = Mock::start(
        "proxy:3128",
        vec!["HTTP/1.0 200 OK\r\nVia: p\r\n\r\nx".to_owned()],
    )
    .await;
    let proxies = Proxies::new(&variables(&[("HTTPS_PROXY", "proxy:3128")]));
    let proxy = proxies.choose("tls://store:443").unwrap().unwrap();
    let stream = mock.network.connect(&proxy.address()).await.unwrap();
    let mut tunnel = proxy.tunnel(stream, "store:443").await.unwrap();
    assert_eq!(tunnel.read_u8().await.unwrap(), b'x');
}

#[test]
fn proxy_is_skipped_for_exceptions_and_for_addresses_that_only_this_machine_has() {
    let is_proxied = |proxy, exceptions, address| {
        let proxies = Proxies::new(&variables(&[
            ("HTTP_PROXY", proxy),
            ("NO_PROXY", exceptions),
        ]));
        proxies
            .choose(address)
            .map(|it| it.is_some())
            .map_err(|error| error.to_string())
    };
    for (exceptions, address, expected) in [
        ("", "a.example:80", true),
        ("", "tls://a.example:443", false),
        ("*", "a.example:80", false),
        ("other, .Example", "a.example:80", false),
        ("*.example", "a.example:80", false),
        ("ample", "a.example:80", true),
        ("a.example:81", "a.example:80", true),
        ("a.example:80", "a.example:80", false),
        ("192.0.2.0/25", "192.0.2.127:80", false),
        ("192.0.2.0/25", "192.0.2.128:80", true),
        ("2001:db8::1", "[2001:db8::1]:80", false),
        ("", "localhost:80", false),
        ("", "[::1]:80", false),
        ("", "169.254.169.254:80", false),
        ("", "[fd00:ec2::23]:80", false),
    ] {
        assert_eq!(
            is_proxied(PROXY, exceptions, address),
            Ok(expected),
            "{exceptions} {address}"
        );
    }
    assert_eq!(is_proxied("127.0.0.1:3128", "", "localhost:80"), Ok(true));
    assert_eq!(
        is_proxied("me:p@ss@proxy:3128/", "", "a.example:80"),
        Ok(true)
    );
    for wrong in ["socks5://me:secret@proxy", "http://me:secret"] {
        let error = is_proxied(wrong, "", "a.example:80").unwrap_err();
        assert!(
            error.starts_with("HTTP_PROXY must be") && !error.contains("secret"),
            "{error}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn cut_listing_is_rejected_and_a_damaged_one_causes_no_panic(place in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut bytes = page(&["p//é", "p/a&amp;"], "<IsTruncated>true</IsTruncated>").into_bytes();
        let cut = place.index(bytes.len());
        prop_assert!(Page::default().checked(&bytes[..cut]).is_err());
        bytes[cut] = byte;
        Page::default().checked(&bytes).ok();
    }

    #[test]
    fn junk_in_proxy_variables_never_sends_metadata_requests_to_a_proxy(junk in "(http://)?[\\[\\]:@/%*.,a1é ]{0,20}") {
        let proxies = Proxies::new(&variables(&[("http_proxy", &junk), ("no_proxy", &junk)]));
        proxies.choose("a.a:1").ok();
        prop_assert!(matches!(proxies.choose("169.254.169.254:80"), Ok(None)));
    }
}
