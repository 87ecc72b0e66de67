//! Plain HTTP on the client port, over HTTP/1.1 and HTTP/2.

use crate::harness::http::{Answer, ask};
use crate::harness::process::{Place, Server, free_port, serve};
use crate::harness::{Cluster, eventually};
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode, Version};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

async fn get(cluster: &Cluster, path: &str) -> Answer {
    crate::harness::http::get(cluster, 0, path).await
}

async fn post(cluster: &Cluster, path: &str, body: &str) -> Answer {
    crate::harness::http::post(cluster, 0, path, body).await
}

async fn serving() -> Cluster {
    let cluster = Cluster::started(1);
    cluster.put(0, "first", "1").await;
    cluster
}

#[tokio::test]
async fn health_and_version_are_the_same_over_both_protocols() {
    let cluster = serving().await;
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let ask = async |method, path| {
            let stream = cluster.connect(0).await;
            ask(stream, version, method, path, "").await
        };
        let health = ask(Method::GET, "/health").await;
        assert_eq!(health.status, StatusCode::OK);
        assert_eq!(health.body, r#"{"health":"true","reason":""}"#);
        assert!(!health.headers.contains_key("access-control-allow-origin"));
        let refused = ask(Method::POST, "/health").await;
        assert_eq!(refused.status, StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(refused.headers["allow"], "GET");
        assert_eq!(refused.body, "Method Not Allowed\n");
        let version = ask(Method::GET, "/version").await;
        assert_eq!(version.headers[CONTENT_TYPE], "application/json");
        assert_eq!(
            version.body,
            r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#
        );
        let options = ask(Method::OPTIONS, "/anything").await;
        assert_eq!(
            (options.status, options.body.as_str()),
            (StatusCode::OK, "")
        );
        let nothing = ask(Method::GET, "/nothing").await;
        assert_eq!(nothing.status, StatusCode::NOT_FOUND);
        assert_eq!(nothing.body, "404 page not found\n");
    }
}

#[tokio::test]
async fn health_endpoints_support_single_checks_exclusions_and_verbose_output() {
    let cluster = serving().await;
    for (path, expected) in [
        ("/livez", "ok\n"),
        ("/readyz", "ok\n"),
        ("/livez?verbose", "[+]serializable_read ok\nok\n"),
        ("/livez/serializable_read", "ok\n"),
        (
            "/readyz?verbose&exclude=linearizable_read&exclude=data_corruption",
            "[+]serializable_read ok\n[+]non_learner ok\nok\n",
        ),
        ("/readyz/non_learner?verbose", "[+]non_learner ok\nok\n"),
    ] {
        let answer = get(&cluster, path).await;
        assert_eq!(answer.status, StatusCode::OK, "{path}");
        assert_eq!(answer.body, expected, "{path}");
        assert_eq!(answer.headers["x-content-type-options"], "nosniff");
    }
    for path in ["/livez/linearizable_read", "/readyz/", "/readyz/nothing"] {
        assert_eq!(
            get(&cluster, path).await.status,
            StatusCode::NOT_FOUND,
            "{path}"
        );
    }
}

#[tokio::test]
async fn member_without_a_quorum_is_live_but_not_ready() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "k", "v").await;
    cluster.stop(1);
    cluster.stop(2);
    let health = eventually("no leader", async || {
        let answer = get(&cluster, "/health").await;
        answer.body.contains("RAFT NO LEADER").then_some(answer)
    })
    .await;
    assert_eq!(health.status, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(
        health.body,
        "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n"
    );
    let health = get(&cluster, "/health?serializable=true").await;
    assert_eq!(health.status, StatusCode::OK, "{}", health.body);
    assert_eq!(get(&cluster, "/livez").await.status, StatusCode::OK);
    let ready = get(&cluster, "/readyz?exclude=data_corruption").await;
    assert_eq!(ready.status, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(
        ready.body,
        "[+]serializable_read ok\n\
         [-]linearizable_read failed: etcdserver: this member is waiting for a quorum\n\
         [+]non_learner ok\n\n"
    );
}

#[tokio::test]
async fn json_gateway_executes_kv_calls() {
    let cluster = serving().await;
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let post = async |path, body| {
            let stream = cluster.connect(0).await;
            ask(stream, version, Method::POST, path, body).await
        };
        let put = post(
            "/v3/kv/put",
            r#"{"key":"Zm9v","value":"YmFy","prevKv":true}"#,
        )
        .await;
        assert_eq!(put.status, StatusCode::OK, "{}", put.body);
        assert_eq!(
            put.headers["grpc-metadata-content-type"],
            "application/grpc"
        );
        assert_eq!(cluster.get(0, "foo", false).await.unwrap(), "bar");
        let range = post("/v3beta/kv/range", r#"{"key":"Zm9v"}"#).await.json();
        assert_eq!(range["kvs"][0]["value"], "YmFy");
        assert_eq!(range["count"], "1");
        assert!(range.get("more").is_none());
        let txn = post(
            "/v3/kv/txn",
            r#"{"compare":[{"key":"Zm9v","target":"VALUE","value":"YmFy"}],
               "success":[{"request_range":{"key":"Zm9v"}}]}"#,
        );
        let txn = txn.await.json();
        assert_eq!(txn["succeeded"], true);
        assert_eq!(
            txn["responses"][0]["response_range"]["kvs"][0]["key"],
            "Zm9v"
        );
    }
}

#[test]
fn grpc_and_health_still_work_with_the_gateway_disabled() {
    let server = Server::started(&["--enable-grpc-gateway=false"]);
    server.run(&["put", "a", "1"]);
    for (path, status) in [("/health", 200), ("/v3/kv/range", 404), ("/ui/", 404)] {
        let page = server.page(path);
        assert!(page.starts_with(&format!("HTTP/1.1 {status}")), "{page}");
    }
}

#[tokio::test]
async fn errors_have_the_format_of_etcds_gateway() {
    let cluster = serving().await;
    let empty = post(&cluster, "/v3/kv/range", "").await;
    assert_eq!(empty.status, StatusCode::BAD_REQUEST);
    let text = "etcdserver: key is not provided";
    assert_eq!(
        empty.json(),
        json!({"error": text, "message": text, "code": 3, "details": []})
    );
    let cases = [
        ("/v3/kv/range", "x", 400, 3),
        ("/v3/kv/range", r#"{"key":1}"#, 400, 3),
        (
            "/v3/kv/range",
            r#"{"key":"YQ==","revision":"1000"}"#,
            400,
            11,
        ),
        ("/v3/nothing", "{}", 404, 5),
        ("/v3/auth/user/add", "{}", 400, 3),
    ];
    for (path, body, status, code) in cases {
        let answer = post(&cluster, path, body).await;
        assert_eq!(answer.status.as_u16(), status, "{path}: {}", answer.body);
        assert_eq!(answer.json()["code"], code, "{path}");
    }
    let answer = get(&cluster, "/v3/kv/range").await;
    assert_eq!(answer.status, StatusCode::NOT_IMPLEMENTED);
    assert_eq!(answer.json()["message"], "Method Not Allowed");
    let long = format!(r#"{{"key":"{}"}}"#, "YWFh".repeat(1_100_000));
    let answer = post(&cluster, "/v3/kv/put", &long).await;
    assert_eq!(
        answer.status,
        StatusCode::TOO_MANY_REQUESTS,
        "{}",
        answer.body
    );
}

#[tokio::test]
async fn client_that_finishes_sending_an_oversized_body_can_read_the_error() {
    let cluster = serving().await;
    let body = format!(r#"{{"key":"{}"}}"#, "YWFh".repeat(2_500_000));
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: m\r\nConnection: close";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let response = send_raw(&cluster, &request).await;
    assert!(response.starts_with("HTTP/1.1 429"), "{response}");
    assert!(response.contains("the request is larger"), "{response}");
}

#[tokio::test]
async fn one_connection_carries_many_requests_and_a_chunked_body() {
    let cluster = serving().await;
    let mut stream = cluster.connect(0).await;
    for _ in 0..2 {
        let request = "POST /v3/kv/range HTTP/1.1\r\nHost: m\r\nTransfer-Encoding: chunked\r\n\r\n\
                       5\r\n{\"key\r\n9\r\n\":\"YQ==\"}\r\n0\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut read = Vec::new();
        while !read.ends_with(b"}}") {
            let mut piece = [0; 1024];
            let count = stream.read(&mut piece).await.unwrap();
            assert_ne!(count, 0, "{}", String::from_utf8_lossy(&read));
            read.extend_from_slice(&piece[..count]);
        }
        assert!(read.starts_with(b"HTTP/1.1 200 OK\r\n"));
    }
    assert!(
        send_raw(&cluster, "\x11 no HTTP\r\n\r\n")
            .await
            .starts_with("HTTP/1.1 400")
    );
    // A TLS client gets no response, because it couldn't read a plaintext one.
    assert_eq!(send_raw(&cluster, "\x16\x03\x01 no HTTP\r\n\r\n").await, "");
}

/// Sends raw bytes to a member, and returns everything that it sends before it closes the connection.
async fn send_raw(cluster: &Cluster, request: &str) -> String {
    let mut stream = cluster.connect(0).await;
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut read = Vec::new();
    stream.read_to_end(&mut read).await.unwrap();
    String::from_utf8(read).unwrap()
}

#[tokio::test]
async fn request_without_a_host_header_is_refused_and_its_connection_closed() {
    let cluster = serving().await;
    for (host, why) in [
        ("", "400 Bad Request: missing required Host header"),
        ("Host: a\r\nHost: b\r\n", "400 Bad Request"),
        ("Host: a b\r\n", "400 Bad Request: malformed Host header"),
    ] {
        let answer = send_raw(&cluster, &format!("GET /health HTTP/1.1\r\n{host}\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
        assert!(answer.ends_with(&format!("\r\n\r\n{why}")), "{answer}");
    }
    // HTTP/1.0 doesn't require a Host header.
    let answer = send_raw(&cluster, "GET /health HTTP/1.0\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.0 200 "), "{answer}");
}

#[tokio::test]
async fn non_canonical_path_is_redirected() {
    let cluster = serving().await;
    let answer = get(&cluster, "//health?serializable=true").await;
    assert_eq!(answer.status, StatusCode::TEMPORARY_REDIRECT);
    assert_eq!(answer.headers["location"], "/health?serializable=true");
    assert_eq!(
        answer.body,
        "<a href=\"/health?serializable=true\">Temporary Redirect</a>.\n\n"
    );
    let answer = post(&cluster, "/v3//kv/range", "{}").await;
    assert_eq!(answer.headers["location"], "/v3/kv/range");
    assert_eq!(answer.body, "");
}

#[tokio::test]
async fn debug_vars_show_the_command_line_and_raft_status() {
    let cluster = serving().await;
    let answer = get(&cluster, "/debug/vars").await;
    assert_eq!(
        answer.headers[CONTENT_TYPE],
        "application/json; charset=utf-8"
    );
    let variables = answer.json();
    let words = variables["cmdline"].as_array().unwrap();
    assert_eq!(words.len(), std::env::args().count());
    assert!(variables["file_descriptor_limit"].as_u64().unwrap() > 0);
    let raft = &variables["raft.status"];
    let id = format!("{:x}", cluster.member_id(0).await);
    for name in ["id", "lead", "vote"] {
        assert_eq!(raft[name], id, "{name}");
    }
    assert_eq!(raft["raftState"], "StateLeader");
    assert!(raft["applied"].as_u64().unwrap() > 0);
    let refused = post(&cluster, "/debug/vars", "").await;
    assert_eq!(refused.status, StatusCode::METHOD_NOT_ALLOWED);
}

/// A client that is configured with credentials makes auth calls even if the cluster has no users.
#[tokio::test]
async fn auth_calls_work_on_a_cluster_without_users() {
    let cluster = serving().await;
    for (path, body) in [
        ("status", json!({"authRevision": "1"})),
        ("disable", json!({})),
        ("user/list", json!({})),
        ("role/list", json!({})),
    ] {
        let answer = post(&cluster, &format!("/v3/auth/{path}"), "{}").await;
        assert_eq!(answer.status, StatusCode::OK, "{path}: {}", answer.body);
        let mut said = answer.json();
        let header = said.as_object_mut().unwrap().remove("header").unwrap();
        assert_eq!(header["revision"], "2", "{path}");
        assert_eq!(said, body, "{path}");
    }
    for (path, why) in [
        ("authenticate", "etcdserver: authentication is not enabled"),
        ("user/get", "etcdserver: user name not found"),
        ("role/get", "etcdserver: role name not found"),
    ] {
        let answer = post(&cluster, &format!("/v3/auth/{path}"), r#"{"name":"root"}"#).await;
        assert_eq!(answer.status, StatusCode::BAD_REQUEST, "{path}");
        assert_eq!(answer.json()["message"], why);
        assert_eq!(answer.json()["code"], 9);
    }
    let answer = post(&cluster, "/v3/auth/enable", "{}").await;
    assert_eq!(
        answer.json()["message"],
        "etcdserver: root user does not exist"
    );
}

#[tokio::test]
async fn cors_stops_writes_from_other_origins() {
    let mut cluster = Cluster::new(1);
    let mut config = cluster.config(0);
    config.cors = vec!["http://app.example:80".into()];
    cluster.start_with(0, config);
    for (headers, status, value) in [
        ("Origin: http://other.example\r\n", 403, "old"),
        ("Origin: null\r\n", 403, "old"),
        ("Origin: http://app.example\r\n", 200, ""),
        ("Origin: http://member\r\n", 200, ""),
        (
            "Origin: https://proxy\r\nSec-Fetch-Site: same-origin\r\n",
            200,
            "",
        ),
        ("", 200, ""),
    ] {
        cluster.put(0, "a", "old").await;
        let request = format!(
            "POST /v3/kv/put HTTP/1.1\r\nHost: member\r\nConnection: close\r\n{headers}\
             Content-Type: text/plain\r\nContent-Length: 14\r\n\r\n{{\"key\":\"YQ==\"}}"
        );
        let answer = send_raw(&cluster, &request).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{headers}{answer}"
        );
        assert_eq!(cluster.get(0, "a", false).await.unwrap(), value);
    }
}

#[tokio::test]
async fn by_default_only_the_members_own_page_can_write_from_a_browser() {
    let mut cluster = Cluster::new(1);
    let page = "Grpc-Metadata-Quorate-Has-Alternatives: true\r\n";
    let cross_site = format!("Sec-Fetch-Site: cross-site\r\n{page}");
    for cors in [vec![], vec!["*".to_owned()]] {
        let (is_open, mut config) = (!cors.is_empty(), cluster.config(0));
        config.cors = cors;
        cluster.start_with(0, config);
        for (host, origin, more, is_own) in [
            ("127.0.0.1:2379", "http://other.example", "", false),
            ("127.0.0.1:2379", "http://127.0.0.1:8000", "", false),
            ("127.0.0.1:2379", "null", "", false),
            (
                "127.0.0.1:2379",
                "https://other.example",
                &cross_site,
                false,
            ),
            // DNS rebinding.
            (
                "other.example:2379",
                "http://other.example:2379",
                page,
                false,
            ),
            // A forwarded port, a proxy that ends TLS, and one that rewrites the host.
            ("localhost:9999", "http://localhost:9999", "", true),
            ("proxy.example", "https://proxy.example", "", true),
            ("10.0.0.1:2379", "http://proxy.example", page, true),
        ] {
            cluster.put(0, "a", "old").await;
            let request = format!(
                "POST /v3/kv/put HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\n{more}Connection: close\r\n\
                 Content-Type: text/plain\r\nContent-Length: 14\r\n\r\n{{\"key\":\"YQ==\"}}"
            );
            let answer = send_raw(&cluster, &request).await;
            let has_written = cluster.get(0, "a", false).await.unwrap().is_empty();
            assert_eq!(has_written, is_own || is_open, "{origin}: {answer}");
            assert_eq!(answer.contains("allow-origin"), is_open, "{answer}");
        }
        cluster.stop(0);
    }
}

/// Browsers send this header even for a page that has chosen its own `User-Agent`.
const BROWSER: &str = "Accept-Language: en\r\n";

async fn get_as(address: &str, host: &str, headers: &str, path: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut read = String::new();
    stream.read_to_string(&mut read).await.unwrap();
    read
}

#[tokio::test]
async fn website_with_a_rebound_name_reads_no_page_but_scrapers_use_any_name() {
    let metrics = format!("127.0.0.1:{}", free_port());
    let server = Server::started(&[&format!("--listen-metrics-urls=http://{metrics}")]);
    let (client, foreign) = (&server.place.endpoint, "other.example:2379");
    let node = "Accept-Language: *\r\nSec-Fetch-Mode: cors\r\n";
    for (address, host, headers, path, status) in [
        (client, foreign, "", "/debug/vars", 421),
        (client, foreign, BROWSER, "/metrics", 421),
        (
            client,
            foreign,
            "User-Agent: Mozilla/5.0\r\n",
            "/version",
            421,
        ),
        (&metrics, foreign, BROWSER, "/metrics", 421),
        (&metrics, foreign, "", "/metrics", 200),
        (client, foreign, node, "/version", 200),
        (client, foreign, BROWSER, "/health", 200),
        (client, "localhost", BROWSER, "/debug/vars", 200),
        (&metrics, "10.0.0.1:2381", BROWSER, "/metrics", 200),
    ] {
        let answer = get_as(address, host, headers, path).await;
        let expected = format!("HTTP/1.1 {status}");
        assert!(
            answer.starts_with(&expected),
            "{host}{path} {headers}{answer}"
        );
    }
}

#[tokio::test]
async fn waiting_member_names_its_peers_only_on_the_client_port() {
    let (place, metrics) = (Place::new(), format!("127.0.0.1:{}", free_port()));
    let flags = [
        "--name=n1".to_owned(),
        format!("--listen-metrics-urls=http://{metrics}"),
        format!(
            "--initial-cluster=n1={},absent={}",
            place.peer_url,
            Place::new().peer_url
        ),
    ];
    let server = Server::spawn(serve(), place, &flags.each_ref().map(String::as_str));
    server.wait_for_log("still starting");
    let client = &server.place.endpoint;
    eventually("the missing member's name", async || {
        let answer = get_as(client, "localhost", "", "/readyz").await;
        answer.contains("absent").then_some(())
    })
    .await;
    let grpc = "Content-Type: application/grpc\r\n";
    for (address, host, headers, path, status) in [
        (&metrics, "localhost", "", "/readyz", 503),
        (&metrics, "localhost", "", "/health", 503),
        (&metrics, "localhost", "", "/livez", 200),
        (&metrics, "localhost", "", "/v3/kv/range", 404),
        (&metrics, "localhost", "", "/version", 404),
        (&metrics, "localhost", grpc, "/etcdserverpb.KV/Range", 404),
        (client, "other.example", BROWSER, "/readyz", 503),
        (client, "other.example", BROWSER, "/ui/", 503),
    ] {
        let answer = get_as(address, host, headers, path).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{path}: {answer}"
        );
        assert!(!answer.contains("absent"), "{path}: {answer}");
    }
}

#[tokio::test]
async fn gateway_ignores_line_breaks_only_in_base64_fields() {
    let cluster = serving().await;
    let txn = r#"{"success":[{"request_put":{"key":"YQ==\n","value":"Zm9v\r\nYmFy\u000a"}}]}"#;
    let answer = post(&cluster, "/v3/kv/txn", txn).await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.body);
    assert_eq!(cluster.get(0, "a", false).await.unwrap(), "foobar");
    post(&cluster, "/v3/auth/role/add", r#"{"name":"a\nb"}"#).await;
    let roles = post(&cluster, "/v3/auth/role/list", "").await.json();
    assert_eq!(roles["roles"], json!(["a\nb"]));
}

#[tokio::test]
async fn json_and_grpc_allow_the_same_transaction_nesting_depth() {
    let mut cluster = Cluster::new(1);
    let mut config = cluster.config(0);
    config.max_txn_ops = 1000;
    cluster.start_with(0, config);
    cluster.put(0, "a", "old").await;
    let nested = async |depth| {
        let open = r#"{"success":[{"request_txn":"#.repeat(depth);
        let put = r#"{"success":[{"request_put":{"key":"YQ==","prev_kv":true}}]}"#;
        post(&cluster, "/v3/kv/txn", &(open + put + &"}]}".repeat(depth))).await
    };
    let body = nested(200).await.body;
    assert_eq!(body.matches("response_txn").count(), 200, "{body}");
    assert!(body.contains(r#""value":"b2xk""#), "{body}");
    for depth in [201, 50_000] {
        let refusal = nested(depth).await.json();
        assert_eq!(
            refusal["message"],
            "etcdserver: too many operations in txn request"
        );
    }
    let lists = format!(r#"{{"key":{}{}}}"#, "[".repeat(50_000), "]".repeat(50_000));
    assert_eq!(post(&cluster, "/v3/kv/put", &lists).await.status, 400);
}

#[tokio::test]
async fn the_peer_port_serves_version_and_members() {
    let cluster = serving().await;
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let ask = async |method, path| {
            let stream = cluster.connect_to("peer-0:2380").await;
            ask(stream, version, method, path, "").await
        };
        let expected = get(&cluster, "/version").await.body;
        assert_eq!(ask(Method::GET, "/version").await.body, expected);
        let members = ask(Method::GET, "/members").await;
        assert!(members.headers.contains_key("x-etcd-cluster-id"));
        let member = &members.json()[0];
        assert_eq!(member["id"], cluster.member_id(0).await);
        assert_eq!(member["peerURLs"], json!([cluster.peer_url(0)]));
        assert_eq!(ask(Method::PUT, "/members").await.status, 405);
        assert_eq!(ask(Method::GET, "/metrics").await.status, 404);
    }
}
