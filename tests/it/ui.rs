//! The API behind the page at `/ui`, and who can access it.

use crate::harness::auth::{of, put};
use crate::harness::{Cluster, eventually};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate::config::{Config, UiMode};
use quorate::proto::etcdserverpb::{
    AuthUserDeleteRequest, CompactionRequest, LeaseGrantRequest, PutRequest,
};
use quorate::proto::v3lockpb::LockRequest;
use serde_json::{Value, json};

/// A `Host` header that matches the member's client URL.
const HOST: (&str, &str) = ("host", "client-0:2379");

async fn open(
    cluster: &Cluster,
    number: usize,
    path: &str,
    headers: &[(&str, &str)],
) -> Response<Incoming> {
    let io = TokioIo::new(cluster.connect(number).await);
    let mut request = Request::get(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let (mut sender, connection) = http1::handshake(io).await.unwrap();
    tokio::spawn(connection);
    let request = request.body(Empty::<Bytes>::new()).unwrap();
    sender.send_request(request).await.unwrap()
}

async fn whole(response: Response<Incoming>) -> Vec<u8> {
    response
        .into_body()
        .collect()
        .await
        .unwrap()
        .to_bytes()
        .into()
}

async fn json_of(response: Response<Incoming>) -> Value {
    serde_json::from_slice(&whole(response).await).unwrap()
}

/// Calls the page's API, which must succeed, and returns its JSON response.
async fn asked(cluster: &Cluster, question: &str) -> Value {
    let response = open(cluster, 0, &format!("/ui/api/{question}"), &[HOST]).await;
    assert_eq!(response.status(), StatusCode::OK, "{question}");
    json_of(response).await
}

fn encode_base64(text: &str) -> String {
    STANDARD.encode(text)
}

fn decode_base64(encoded: &Value) -> String {
    String::from_utf8(STANDARD.decode(encoded.as_str().unwrap()).unwrap()).unwrap()
}

/// The event stream of an open page.
struct Page {
    body: Incoming,
    received: String,
}

impl Page {
    async fn open(cluster: &Cluster, number: usize) -> Self {
        let host = format!("client-{number}:2379");
        let response = open(cluster, number, "/ui/api/live", &[("host", &host)]).await;
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        Self {
            body: response.into_body(),
            received: String::new(),
        }
    }

    /// Returns the next message's kind and data.
    async fn next(&mut self) -> (String, Value) {
        loop {
            if let Some((message, rest)) = self.received.split_once("\n\n") {
                let (kind, data) = message.split_once('\n').unwrap();
                let kind = kind.strip_prefix("event: ").unwrap().to_owned();
                let data = data.strip_prefix("data: ").unwrap();
                let received = (kind, serde_json::from_str(data).unwrap());
                self.received = rest.to_owned();
                return received;
            }
            let frame = self.body.frame().await.expect("the stream ended").unwrap();
            let data = frame.into_data().unwrap();
            self.received.push_str(std::str::from_utf8(&data).unwrap());
        }
    }

    /// Waits for a message of this kind that matches the predicate.
    async fn until(&mut self, kind: &str, mut predicate: impl FnMut(&Value) -> bool) -> Value {
        eventually(&format!("a message of the kind {kind}"), async || {
            let (received, said) = self.next().await;
            (received == kind && predicate(&said)).then_some(said)
        })
        .await
    }
}

fn with(cluster: &Cluster, change: impl FnOnce(&mut Config)) -> Config {
    let mut config = cluster.config(0);
    change(&mut config);
    config
}

#[tokio::test]
async fn page_rejects_unknown_hosts_and_cross_site_requests() {
    let cluster = Cluster::started(1);
    cluster.put(0, "k", "v").await;
    let page = open(&cluster, 0, "/ui/", &[HOST]).await;
    assert_eq!(page.status(), StatusCode::OK);
    let policy = page.headers()["content-security-policy"].to_str().unwrap();
    assert!(policy.starts_with("default-src 'none';"), "{policy}");
    assert!(page.headers().get("access-control-allow-origin").is_none());
    let tag = page.headers()["etag"].to_str().unwrap().to_owned();
    let again = open(&cluster, 0, "/ui/", &[HOST, ("if-none-match", &tag)]).await;
    assert_eq!(again.status(), StatusCode::NOT_MODIFIED);
    let short = open(&cluster, 0, "/ui", &[HOST]).await;
    assert_eq!(short.headers()["location"], "ui/");
    for host in ["evil.example:2379", "client-0.evil.example"] {
        for path in ["/ui/", "/ui/api/times"] {
            let refused = open(&cluster, 0, path, &[("host", host)]).await;
            assert_eq!(refused.status(), StatusCode::MISDIRECTED_REQUEST, "{host}");
        }
    }
    for other in [
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-site", "same-site"),
        ("origin", "http://evil.example"),
        ("origin", "http://client-0:2380"),
    ] {
        let refused = open(&cluster, 0, "/ui/api/times", &[HOST, other]).await;
        assert_eq!(refused.status(), StatusCode::FORBIDDEN, "{other:?}");
        assert_eq!(json_of(refused).await["code"], 403);
    }
    let ours = ("origin", "http://client-0:2379");
    let answer = open(&cluster, 0, "/ui/api/times", &[HOST, ours]).await;
    assert_eq!(answer.status(), StatusCode::OK);
    let unknown = open(&cluster, 0, "/ui/api/nothing", &[HOST]).await;
    assert_eq!(unknown.status(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn flags_control_ui_availability_cors_and_allowed_hosts() {
    let mut cluster = Cluster::new(1);
    let config = with(&cluster, |config| {
        config.ui = UiMode::Off;
        config.cors = vec!["http://app.example:80".into()];
        config.host_whitelist = vec!["client-0".into()];
    });
    cluster.start_with(0, config);
    assert_eq!(open(&cluster, 0, "/ui/", &[HOST]).await.status(), 404);
    let origin = async |origin| {
        let answer = open(&cluster, 0, "/version", &[HOST, ("origin", origin)]).await;
        assert_eq!(answer.status(), StatusCode::OK);
        let allowed = answer.headers().get("access-control-allow-origin");
        allowed.map(|allowed| allowed.to_str().unwrap().to_owned())
    };
    let app = "http://app.example";
    assert_eq!(origin(app).await.as_deref(), Some(app));
    assert_eq!(origin("http://other.example").await, None);
    let refused = open(&cluster, 0, "/version", &[("host", "other")]).await;
    assert_eq!(refused.status(), StatusCode::MISDIRECTED_REQUEST);
    let text = String::from_utf8(whole(refused).await).unwrap();
    assert!(text.contains(r#"etcd --host-whitelist "other""#), "{text}");
}

#[tokio::test]
async fn page_shows_a_leader_change() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "k", "v").await;
    let old = cluster.leader().await;
    let watching = (old + 1) % 3;
    let mut page = Page::open(&cluster, watching).await;
    let (kind, hello) = page.next().await;
    assert_eq!(kind, "hello");
    assert_eq!(
        (&hello["mode"], &hello["auth"]),
        (&json!("read"), &json!(false))
    );
    let cluster_id = u64::from_str_radix(hello["cluster"].as_str().unwrap(), 16);
    assert!(cluster_id.is_ok(), "{hello}");
    let id = |number: usize| {
        let name = format!("n{number}");
        let members = hello["members"].as_array().unwrap();
        members
            .iter()
            .find(|it| it["name"] == name.as_str())
            .unwrap()["id"]
            .clone()
    };
    assert_eq!(hello["me"], id(watching));
    // While a page is open, the member polls its peers, which report the state of their disks.
    let frame = eventually("a frame with every member's report", async || {
        cluster.put(watching, "k", "v").await;
        let (kind, frame) = page.next().await;
        let of = frame["of"].as_array().filter(|_| kind == "frame")?;
        let is_whole = of
            .iter()
            .all(|it| it["silent"] == 0 && it["same"] == frame["head"] && !it["disk"].is_null());
        is_whole.then_some(frame)
    })
    .await;
    assert_eq!(frame["leader"], id(old));
    assert!(
        frame["revision"].as_i64() >= Some(2) && frame["of"][0]["free"].as_u64() > Some(0),
        "{frame}"
    );
    cluster.stop(old);
    let new = cluster.leader().await;
    let (leads, gone) = (
        format!("n{new} was elected leader"),
        format!("n{old} stopped responding"),
    );
    let mut missing = vec![leads.as_str(), gone.as_str()];
    page.until("happened", |event| {
        let text = event["text"].as_str().unwrap();
        missing.retain(|missing| !text.starts_with(missing));
        missing.is_empty()
    })
    .await;
    let frame = page
        .until("frame", |frame| frame["leader"] == id(new))
        .await;
    let of = frame["of"].as_array().unwrap();
    let of = of.iter().find(|it| it["id"] == id(old)).unwrap();
    assert_eq!(
        (&of["role"], &of["answers"]),
        (&json!("silent"), &Value::Null)
    );
    // A page that opens later gets the earlier events.
    let (_, hello) = Page::open(&cluster, watching).await.next().await;
    let events = hello["events"].as_array().unwrap();
    assert!(
        events.iter().any(|event| event["text"] == gone.as_str()),
        "{events:?}"
    );
}

#[tokio::test]
async fn api_serves_the_key_tree_and_key_history() {
    let cluster = Cluster::started(1);
    cluster.put(0, "a/1", "one").await;
    cluster.put(0, "a/b/<img src=x>", "two").await;
    cluster.put(0, "c", "three").await;
    let mut kv = cluster.kv(0);
    kv.delete_range(crate::harness::auth::delete("a/1"))
        .await
        .unwrap();
    let root = asked(&cluster, "children").await;
    let expected = json!([
        {"key": encode_base64("a/"), "folder": true, "count": 1},
        {"key": encode_base64("c"), "folder": false, "value_bytes": 5, "mod": 4},
    ]);
    assert_eq!(
        (&root["children"], &root["more"]),
        (&expected, &json!(false))
    );
    let first = asked(&cluster, "children?limit=1").await;
    assert_eq!(first["more"], true);
    let after = format!("children?after={}", encode_base64("a/"));
    assert_eq!(
        asked(&cluster, &after).await["children"],
        json!([expected[1]])
    );

    let below_a = encode_base64("a/");
    let changes = asked(&cluster, &format!("changes?prefix={below_a}&limit=2")).await;
    let listed = |changes: &Value| -> Vec<(i64, String, String)> {
        let changes = changes["changes"].as_array().unwrap().iter();
        let listed = changes.map(|change| {
            let kind = change["kind"].as_str().unwrap().to_owned();
            (
                change["revision"].as_i64().unwrap(),
                kind,
                decode_base64(&change["key"]),
            )
        });
        listed.collect()
    };
    let of = |revision, kind: &str, key: &str| (revision, kind.to_owned(), key.to_owned());
    assert_eq!(
        listed(&changes),
        [of(5, "delete", "a/1"), of(3, "put", "a/b/<img src=x>")]
    );
    assert_eq!(changes["changes"][0]["previous"], 2);
    let next = &changes["next"];
    let rest = asked(&cluster, &format!("changes?prefix={below_a}&before={next}")).await;
    assert_eq!(listed(&rest), [of(2, "put", "a/1")]);
    assert_eq!(
        (
            decode_base64(&rest["changes"][0]["value"]).as_str(),
            &rest["next"]
        ),
        ("one", &json!(0))
    );
    let keys = ["a/1", "c", "a/b/<img src=x>"].map(|key| format!("&key={}", encode_base64(key)));
    let then = asked(&cluster, &format!("past?revision=3{}", keys.concat())).await;
    let values = then["pairs"].as_array().unwrap().iter();
    let values: Vec<_> = values
        .map(|pair| (decode_base64(&pair["key"]), decode_base64(&pair["value"])))
        .collect();
    let was = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    assert_eq!(values, [was("a/1", "one"), was("a/b/<img src=x>", "two")]);
    let compaction = CompactionRequest {
        revision: 4,
        physical: false,
    };
    kv.compact(compaction).await.unwrap();
    let left = asked(&cluster, &format!("changes?prefix={below_a}")).await;
    assert_eq!(listed(&left), [of(5, "delete", "a/1")]);
    let wrong = open(&cluster, 0, "/ui/api/changes?prefix=*", &[HOST]).await;
    assert_eq!(wrong.status(), StatusCode::BAD_REQUEST);
    let times = eventually("a recorded revision time", async || {
        let times = asked(&cluster, "times").await["times"].clone();
        (times[0][0].as_i64()? >= 1).then_some(times)
    })
    .await;
    assert!(times[0][1].as_u64() > Some(1_600_000_000_000), "{times}");
}

#[tokio::test]
async fn api_serves_leases_locks_and_backups() {
    let cluster = Cluster::started(1);
    cluster.put(0, "k", "v").await;
    let mut leases = cluster.lease(0);
    for (id, ttl) in [(0x694d, 600), (7, 60)] {
        leases
            .lease_grant(LeaseGrantRequest { id, ttl })
            .await
            .unwrap();
    }
    let request = PutRequest {
        lease: 7,
        ..put("session", "x")
    };
    cluster.kv(0).put(request).await.unwrap();
    let request = LockRequest {
        name: "job".into(),
        lease: 0x694d,
    };
    cluster.lock(0).lock(request).await.unwrap();
    let listed = asked(&cluster, "leases").await;
    assert_eq!(listed["total"], 2);
    let first = &listed["leases"][0];
    assert_eq!(
        (&first["id"], &first["ttl"]),
        (&json!("0000000000000007"), &json!(60))
    );
    assert_eq!(first["keys"], json!([encode_base64("session")]));
    let held = &listed["held"][0];
    assert_eq!(
        (decode_base64(&held["name"]).as_str(), &held["election"]),
        ("job", &json!(false))
    );
    assert_eq!(decode_base64(&held["holder"]["key"]), "job/694d");

    let backup = open(&cluster, 0, "/ui/api/backup", &[HOST]).await;
    let length = backup.headers()["content-length"]
        .to_str()
        .unwrap()
        .to_owned();
    assert!(
        backup.headers()["content-disposition"]
            .to_str()
            .unwrap()
            .contains("backup.db")
    );
    let bytes = whole(backup).await;
    assert_eq!(bytes.len().to_string(), length);
    // bbolt's magic number, on its first page.
    assert_eq!(bytes[16..20], 0xed0c_daed_u32.to_le_bytes());
}

#[tokio::test]
async fn api_calls_need_the_same_permissions_as_their_grpc_equivalents() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let of_user = of(&user, put("u/1", "x"));
    cluster.kv(0).put(of_user).await.unwrap();
    let status = async |token: Option<&str>, question: &str| {
        let mut headers = vec![HOST];
        headers.extend(token.map(|token| ("authorization", token)));
        let path = format!("/ui/api/{question}");
        open(&cluster, 0, &path, &headers).await.status().as_u16()
    };
    let below_u = format!("children?prefix={}", encode_base64("u/"));
    let past_of_u = format!("changes?prefix={}", encode_base64("u/"));
    let diff_of_u = format!("diff?from=1&prefix={}", encode_base64("u/"));
    for (question, of_user) in [
        ("live", 200),
        ("times", 200),
        ("children", 403),
        (below_u.as_str(), 200),
        ("changes", 403),
        (past_of_u.as_str(), 200),
        ("diff?from=1", 403),
        (diff_of_u.as_str(), 200),
        ("leases", 200),
        ("backup", 403),
    ] {
        assert_eq!(status(None, question).await, 401, "{question}");
        assert_eq!(status(Some("junk"), question).await, 401, "{question}");
        assert_eq!(status(Some(&user), question).await, of_user, "{question}");
        assert_eq!(status(Some(&root), question).await, 200, "{question}");
    }
    let headers = [HOST, ("authorization", user.as_str())];
    let path = format!("/ui/api/{past_of_u}");
    let changes = json_of(open(&cluster, 0, &path, &headers).await).await;
    assert_eq!(changes["changes"][0]["by"], "user");
}

#[tokio::test]
async fn live_stream_accepts_a_login_made_after_the_members_disk_filled_up() {
    let cluster = Cluster::started(3);
    cluster.enable_auth_and_log_in().await;
    crate::availability::fill_first_disk(&cluster).await;
    let root = cluster.token(1, "root").await;
    cluster.add_user(&root, "newcomer").await;
    let token = cluster.token(0, "newcomer").await;
    let live = async |token| {
        open(
            &cluster,
            0,
            "/ui/api/live",
            &[HOST, ("authorization", token)],
        )
        .await
    };
    assert_eq!(live("junk").await.status(), StatusCode::UNAUTHORIZED);
    let response = live(&token).await;
    assert_eq!(response.status(), StatusCode::OK);
    let mut page = Page {
        body: response.into_body(),
        received: String::new(),
    };
    page.until("hello", |hello| hello["auth"] == true).await;
}

#[tokio::test]
async fn the_live_stream_ends_when_its_caller_loses_access() {
    let cluster = Cluster::started(1);
    cluster.put(0, "k", "v").await;
    let live = async |headers: &[(&str, &str)]| {
        let response = open(&cluster, 0, "/ui/api/live", headers).await;
        assert_eq!(response.status(), StatusCode::OK);
        response.into_body()
    };
    let ends = async |mut body: Incoming| {
        eventually("the end of the stream", async || {
            body.frame().await.is_none().then_some(())
        })
        .await;
    };
    let anonymous = live(&[HOST]).await;
    let (root, user) = cluster.enable_auth_and_log_in().await;
    ends(anonymous).await;

    let mut of_root = Page {
        body: live(&[HOST, ("authorization", &root)]).await,
        received: String::new(),
    };
    let of_user = live(&[HOST, ("authorization", &user)]).await;
    let request = AuthUserDeleteRequest {
        name: "user".to_owned(),
    };
    cluster
        .auth(0)
        .user_delete(of(&root, request))
        .await
        .unwrap();
    ends(of_user).await;

    let written = cluster.kv(0).put(of(&root, put("k", "w"))).await.unwrap();
    let revision = written.into_inner().header.unwrap().revision;
    of_root
        .until("frame", |frame| frame["revision"] == revision)
        .await;
}
