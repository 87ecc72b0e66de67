//! `--audit-log`: the user, address, request and outcome of each call.

use crate::availability::fill_first_disk;
use crate::harness::auth::{DENIED, delete, get, of, put, refused};
use crate::harness::process::Server;
use crate::harness::{Cluster, eventually, http};
use ::http::{Method, Version};
use quorate::config::{Config, LogOutput};
use quorate::env::Stream;
use quorate::proto::etcdserverpb::RangeRequest;
use quorate::proto::v3electionpb::LeaderRequest;
use quorate::proto::v3lockpb::{LockRequest, UnlockRequest};
use serde_json::Value;
use std::fs::{self, read_to_string};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::time::timeout;

/// A single-member cluster with `--audit-log` enabled.
struct Fixture {
    cluster: Cluster,
    path: PathBuf,
    _dir: tempfile::TempDir,
    /// The token of a user who can read and write the keys that start with `u`.
    user: String,
}

impl Fixture {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut cluster = Cluster::new(1);
        let config = Config {
            audit_log: Some(LogOutput::File(path.clone())),
            ..cluster.config(0)
        };
        cluster.start_with(0, config);
        let (_, user) = cluster.enable_auth_and_log_in().await;
        Self {
            cluster,
            path,
            _dir: dir,
            user,
        }
    }

    /// Waits for at least `count` audit lines about `call`. Returns each line's request, and whether that request was
    /// allowed.
    async fn logged(&self, call: &str, count: usize) -> Vec<(String, Value)> {
        eventually(call, async || {
            let lines = lines(&self.path);
            let lines = lines.iter().filter(|line| line["call"] == call);
            let logged = lines.map(|line| {
                assert_eq!(line["user"], "user", "{line}");
                let asked = line["asked"].as_str().unwrap();
                (asked.to_owned(), line["allowed"].clone())
            });
            let logged: Vec<_> = logged.collect();
            (logged.len() >= count).then_some(logged)
        })
        .await
    }
}

/// Parses the log's complete lines. The last line may still be partly written.
fn lines(path: &Path) -> Vec<Value> {
    let text = read_to_string(path).unwrap();
    let lines = text
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn logged(asked: &str, allowed: bool) -> (String, Value) {
    (asked.to_owned(), allowed.into())
}

#[tokio::test]
async fn audit_log_records_user_and_request_but_no_secrets() {
    let fixture = Fixture::new().await;
    let (cluster, user) = (&fixture.cluster, &fixture.user);
    let mut kv = cluster.kv(0);
    kv.put(of(user, put("u1", "s3cret"))).await.unwrap();
    refused(kv.put(of(user, put("v1", "s3cret"))).await, DENIED);
    cluster.authenticate(0, "user", "s3cret").await.unwrap_err();
    let text = eventually("the last line", async || {
        let text = read_to_string(&fixture.path).unwrap();
        text.contains("authentication failed").then_some(text)
    })
    .await;
    let puts = [
        logged(r#"key:"u1" value_size:6"#, true),
        logged(r#"key:"v1" value_size:6"#, false),
    ];
    assert_eq!(fixture.logged("/etcdserverpb.KV/Put", 2).await, puts);
    assert!(!text.contains("s3cret") && !text.contains(user), "{text}");
}

#[tokio::test]
async fn audit_log_records_the_keys_of_locks_elections_and_streams() {
    let fixture = Fixture::new().await;
    let (cluster, user) = (&fixture.cluster, &fixture.user);
    let lock = async |name: &'static str| {
        let name = name.into();
        let request = LockRequest { name, lease: 0 };
        cluster.lock(0).lock(of(user, request)).await
    };
    let held = lock("u").await.unwrap().into_inner().key;
    lock("v").await.unwrap_err();
    // A call that is still waiting for the lock has already been logged.
    let path = "/v3lockpb.Lock/Lock";
    let (own, foreign) = (r#"key:"u/" range_end:"u0""#, r#"key:"v/" range_end:"v0""#);
    tokio::select! {
        _ = lock("u") => panic!("it is held"),
        lines = fixture.logged(path, 3) => {
            assert_eq!(lines, [logged(own, true), logged(foreign, false), logged(own, true)]);
        }
    }
    let key = held.escape_ascii().to_string();
    let unlock = UnlockRequest { key: held };
    cluster.lock(0).unlock(of(user, unlock)).await.unwrap();
    let unlocked = fixture.logged("/v3lockpb.Lock/Unlock", 1).await;
    assert_eq!(unlocked, [logged(&format!("key:\"{key}\""), true)]);

    let mut election = cluster.election(0);
    let leader = |name: &'static str| LeaderRequest { name: name.into() };
    // The result varies, because the cancelled waiter's key can briefly count as the election's leader.
    election.leader(of(user, leader("u"))).await.ok();
    let observed = election.observe(of(user, leader("v"))).await;
    if let Ok(answers) = observed {
        answers.into_inner().message().await.unwrap_err();
    }
    let asked = fixture.logged("/v3electionpb.Election/Leader", 1).await;
    assert_eq!(
        asked,
        [logged(own, true)],
        "a missing leader is not an auth failure"
    );
    let observed = fixture.logged("/v3electionpb.Election/Observe", 1).await;
    assert_eq!(observed, [logged(foreign, false)]);

    let stream = async |key: &str| {
        let request = RangeRequest {
            range_end: "w".into(),
            ..get(key)
        };
        let answers = cluster.kv(0).range_stream(of(user, request)).await;
        answers?.into_inner().message().await
    };
    stream("v").await.unwrap_err();
    let streamed = fixture.logged("/etcdserverpb.KV/RangeStream", 1).await;
    assert_eq!(streamed, [logged(r#"key:"v" range_end:"w""#, false)]);
}

/// A cancelled call must be logged, because its request can still take effect after the client has gone.
#[tokio::test]
async fn call_is_logged_even_if_the_client_cancels_it() {
    let fixture = Fixture::new().await;
    let mut kv = fixture.cluster.kv(0);
    fixture.cluster.gates[0].hang();
    eventually("a line for the cancelled call", async || {
        let put = kv.put(of(&fixture.user, put("u", "1")));
        timeout(Duration::from_millis(50), put).await.ok();
        let lines = lines(&fixture.path);
        let left = lines.iter().find(|line| line["allowed"].is_null())?;
        assert_eq!(left["asked"], r#"key:"u" value_size:1"#);
        Some(())
    })
    .await;
    fixture.cluster.gates[0].release();
}

async fn first_put(path: &Path) -> Value {
    let is_put = |line: &Value| line["call"] == "/etcdserverpb.KV/Put";
    eventually("a put's line", async || {
        lines(path).into_iter().find(is_put)
    })
    .await
}

#[tokio::test]
async fn call_on_the_admin_socket_is_logged_as_such() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let server = Server::started(&["--bcrypt-cost=4", "--audit-log", path.to_str().unwrap()]);
    server.run(&["user", "add", "root:root"]);
    server.run(&["user", "grant-role", "root", "root"]);
    server.run(&["auth", "enable"]);
    let socket = server.place.data_dir.join("member/admin.sock");
    let mut client = server.client();
    client.env("ETCDCTL_ENDPOINTS", format!("unix://{}", socket.display()));
    let output = client.args(["put", "a", "1"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let line = first_put(&path).await;
    assert!(line["user"] == "root" && line["by"] == "socket", "{line}");
    assert_eq!(line.get("relayed"), None);
}

#[tokio::test]
async fn relayed_call_is_logged_with_the_leaders_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let mut cluster = Cluster::new(3);
    let config = Config {
        audit_log: Some(LogOutput::File(path.clone())),
        ..cluster.config(0)
    };
    cluster.start_with(0, config);
    (1..3).for_each(|number| cluster.start(number));
    fill_first_disk(&cluster).await;
    // Until the member has started to relay, a put can also fail, or succeed in the usual way.
    let line = eventually("a relayed put to be logged as allowed", async || {
        cluster.put(0, "a", "1").await;
        let mut lines = lines(&path).into_iter();
        lines.find(|line| line["relayed"] == true && line["allowed"] == true)
    })
    .await;
    assert_eq!(line["call"], "/etcdserverpb.KV/Put");
    assert_eq!(line.get("why"), None);
}

#[tokio::test]
async fn gateway_clients_are_logged_by_address() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let server = Server::started(&["--bcrypt-cost=4", "--audit-log", path.to_str().unwrap()]);
    for command in [
        "user add root:root",
        "user grant-role root root",
        "auth enable",
    ] {
        server.text(&command.split(' ').collect::<Vec<_>>());
    }
    let endpoint = server.place.endpoint.parse().unwrap();
    let tries = async |from: &str, password: &str| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
        let stream = socket.connect(endpoint).await.unwrap();
        let stream = Stream::new(stream, String::new());
        let body = format!(r#"{{"name":"root","password":"{password}"}}"#);
        let path = "/v3/auth/authenticate";
        let answer = http::ask(stream, Version::HTTP_11, Method::POST, path, &body);
        answer.await.status.as_u16()
    };
    for _ in 0..10 {
        assert_eq!(tries("127.0.0.2", "wrong").await, 400);
    }
    assert_eq!(tries("127.0.0.3", "root").await, 200);
    let lines = eventually("the last line", async || {
        let lines = lines(&path);
        let last = "127.0.0.3:";
        let is_there = |line: &Value| line["address"].as_str().unwrap().starts_with(last);
        lines.iter().any(is_there).then_some(lines)
    })
    .await;
    let guessed = lines.iter().filter(|line| line["allowed"] == false);
    for line in guessed {
        let address = line["address"].as_str().unwrap();
        assert!(address.starts_with("127.0.0.2:"), "{line}");
    }
}

#[tokio::test]
async fn rotation_works_for_the_logs_and_keeps_the_audit_log_private() {
    let dir = tempfile::tempdir().unwrap();
    let [audit, log, moved] = ["audit", "log", "moved"].map(|name| dir.path().join(name));
    let server = Server::started(&[
        &format!("--audit-log={}", audit.display()),
        &format!("--log-outputs=stderr,{}", log.display()),
    ]);
    let holds = async |path: &Path, text: &str| {
        eventually(text, async || read_to_string(path).ok()?.find(text)).await;
    };
    let logs_to = async |path: &Path, key: &str| {
        server.text(&["put", key, "1"]);
        holds(path, key).await;
    };
    let mode = || fs::metadata(&audit).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o600);

    fs::rename(&audit, &moved).unwrap();
    fs::rename(&log, log.with_extension("1")).unwrap();
    logs_to(&moved, "before-the-signal").await;
    server.signal(rustix::process::Signal::HUP);
    holds(&log, "SIGHUP received").await;
    logs_to(&audit, "after-the-signal").await;
    assert_eq!(mode(), 0o600);

    fs::rename(&audit, &moved).unwrap();
    fs::write(&audit, "").unwrap();
    logs_to(&audit, "replaced").await;
    fs::remove_file(&audit).unwrap();
    logs_to(&audit, "deleted").await;

    fs::rename(&audit, &moved).unwrap();
    fs::create_dir(&audit).unwrap();
    logs_to(&moved, "blocked").await;
    server.wait_for_log("cannot reopen log file");
    fs::remove_file(&moved).unwrap();
    server.text(&["put", "lost", "1"]);
    server.wait_for_log("cannot write audit log");
}

#[tokio::test]
async fn refused_call_is_logged_with_its_outcome_and_target() {
    let fixture = Fixture::new().await;
    let id = r#"{"ID":171,"targetID":171,"peerURLs":["http://peer-1:2380"]}"#;
    let alarm = r#"{"action":"DEACTIVATE","alarm":"NOSPACE","memberID":171}"#;
    let cases = [
        ("kv/put", "{}", ""),
        ("kv/deleterange", "{}", ""),
        ("lock/unlock", "{}", ""),
        ("lease/grant", r#"{"TTL":60,"ID":7}"#, "lease:7 ttl:60"),
        ("lease/grant", r#"{"TTL":99000000000}"#, "ttl:99000000000"),
        (
            "cluster/member/add",
            id,
            r#"peer_urls:["http://peer-1:2380"] learner:false"#,
        ),
        ("cluster/member/update", id, "member:ab peer_urls:["),
        ("cluster/member/remove", id, "member:ab"),
        ("cluster/member/promote", id, "member:ab"),
        ("maintenance/transfer-leadership", id, "member:ab"),
        (
            "maintenance/alarm",
            alarm,
            "DEACTIVATE alarm:NOSPACE member:ab",
        ),
    ];
    // Audit lines are written in order, so once this call's line appears, all lines from the setup have been written.
    let marker = of(&fixture.user, delete("u"));
    fixture.cluster.kv(0).delete_range(marker).await.unwrap();
    fixture.logged("/etcdserverpb.KV/DeleteRange", 1).await;
    for (path, body, asked) in cases {
        let before = lines(&fixture.path).len();
        let answer = http::post(&fixture.cluster, 0, &format!("/v3/{path}"), body).await;
        let line = eventually(path, async || lines(&fixture.path).get(before).cloned()).await;
        assert_eq!(line["allowed"], false, "{line}");
        assert_eq!(line["why"], answer.json()["message"], "{line}");
        assert!(line["asked"].as_str().unwrap().starts_with(asked), "{line}");
    }
}
