//! `--audit-log`: who wanted what, from where, and whether it was let in.

use crate::common::auth::{DENIED, delete, get, of, put, refused};
use crate::common::process::Server;
use crate::common::{Cluster, eventually, http};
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

/// A member that writes one.
struct Scene {
    cluster: Cluster,
    path: PathBuf,
    _dir: tempfile::TempDir,
    /// Of a user who may do what begins with `u`.
    user: String,
}

impl Scene {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut cluster = Cluster::new(1);
        let config = Config {
            audit_log: Some(LogOutput::File(path.clone())),
            ..cluster.config(0)
        };
        cluster.start_with(0, config);
        let (_, user) = cluster.close().await;
        Self {
            cluster,
            path,
            _dir: dir,
            user,
        }
    }

    /// What was asked with a call, and whether it was allowed, once there are so many lines.
    async fn said(&self, call: &str, count: usize) -> Vec<(String, Value)> {
        eventually(call, async || {
            let lines = lines(&self.path);
            let lines = lines.iter().filter(|line| line["call"] == call);
            let said = lines.map(|line| {
                assert_eq!(line["user"], "user", "{line}");
                let asked = line["asked"].as_str().unwrap();
                (asked.to_owned(), line["allowed"].clone())
            });
            let said: Vec<_> = said.collect();
            (said.len() >= count).then_some(said)
        })
        .await
    }
}

/// Those that are whole.
fn lines(path: &Path) -> Vec<Value> {
    let text = read_to_string(path).unwrap();
    let lines = text
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn said(asked: &str, allowed: bool) -> (String, Value) {
    (asked.to_owned(), allowed.into())
}

#[tokio::test]
async fn it_names_who_did_what_and_keeps_secrets() {
    let scene = Scene::new().await;
    let (cluster, user) = (&scene.cluster, &scene.user);
    let mut kv = cluster.kv(0);
    kv.put(of(user, put("u1", "s3cret"))).await.unwrap();
    refused(kv.put(of(user, put("v1", "s3cret"))).await, DENIED);
    cluster.authenticate(0, "user", "s3cret").await.unwrap_err();
    let text = eventually("the last line", async || {
        let text = read_to_string(&scene.path).unwrap();
        text.contains("authentication failed").then_some(text)
    })
    .await;
    let puts = [
        said(r#"key:"u1" value_size:6"#, true),
        said(r#"key:"v1" value_size:6"#, false),
    ];
    assert_eq!(scene.said("/etcdserverpb.KV/Put", 2).await, puts);
    assert!(!text.contains("s3cret") && !text.contains(user), "{text}");
}

#[tokio::test]
async fn locks_elections_and_streams_name_their_keys() {
    let scene = Scene::new().await;
    let (cluster, user) = (&scene.cluster, &scene.user);
    let lock = async |name: &'static str| {
        let name = name.into();
        let request = LockRequest { name, lease: 0 };
        cluster.lock(0).lock(of(user, request)).await
    };
    let held = lock("u").await.unwrap().into_inner().key;
    lock("v").await.unwrap_err();
    // Who waits for it has its line already.
    let path = "/v3lockpb.Lock/Lock";
    let (own, foreign) = (r#"key:"u/" range_end:"u0""#, r#"key:"v/" range_end:"v0""#);
    tokio::select! {
        _ = lock("u") => panic!("it is held"),
        lines = scene.said(path, 3) => {
            assert_eq!(lines, [said(own, true), said(foreign, false), said(own, true)]);
        }
    }
    let key = held.escape_ascii().to_string();
    let unlock = UnlockRequest { key: held };
    cluster.lock(0).unlock(of(user, unlock)).await.unwrap();
    let unlocked = scene.said("/v3lockpb.Lock/Unlock", 1).await;
    assert_eq!(unlocked, [said(&format!("key:\"{key}\""), true)]);

    let mut election = cluster.election(0);
    let leader = |name: &'static str| LeaderRequest { name: name.into() };
    // Whoever waited for the lock may lead for a moment, and is gone.
    election.leader(of(user, leader("u"))).await.ok();
    let observed = election.observe(of(user, leader("v"))).await;
    if let Ok(answers) = observed {
        answers.into_inner().message().await.unwrap_err();
    }
    let asked = scene.said("/v3electionpb.Election/Leader", 1).await;
    assert_eq!(
        asked,
        [said(own, true)],
        "there is none, which is no refusal"
    );
    let observed = scene.said("/v3electionpb.Election/Observe", 1).await;
    assert_eq!(observed, [said(foreign, false)]);

    let stream = async |key: &str| {
        let request = RangeRequest {
            range_end: "w".into(),
            ..get(key)
        };
        let answers = cluster.kv(0).range_stream(of(user, request)).await;
        answers?.into_inner().message().await
    };
    stream("v").await.unwrap_err();
    let streamed = scene.said("/etcdserverpb.KV/RangeStream", 1).await;
    assert_eq!(streamed, [said(r#"key:"v" range_end:"w""#, false)]);
}

/// What it asked for may be done all the same.
#[tokio::test]
async fn who_leaves_before_the_answer_has_a_line_too() {
    let scene = Scene::new().await;
    let mut kv = scene.cluster.kv(0);
    scene.cluster.gates[0].hang();
    eventually("a line that says so", async || {
        let put = kv.put(of(&scene.user, put("u", "1")));
        timeout(Duration::from_millis(50), put).await.ok();
        let lines = lines(&scene.path);
        let left = lines.iter().find(|line| line["allowed"].is_null())?;
        assert_eq!(left["asked"], r#"key:"u" value_size:1"#);
        Some(())
    })
    .await;
    scene.cluster.gates[0].release();
}

#[tokio::test]
async fn clients_of_the_json_gateway_are_told_apart_by_their_addresses() {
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
    // Whoever has guessed waits for the next turn, and nobody else does.
    tokio::select! {
        biased;
        _ = tries("127.0.0.2", "root") => panic!("guessing is not slowed down"),
        status = tries("127.0.0.3", "root") => assert_eq!(status, 200),
    }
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
async fn logs_survive_rotation_and_the_audit_log_is_private() {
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
    server.says_in_its_log("cannot reopen log file");
    fs::remove_file(&moved).unwrap();
    server.text(&["put", "lost", "1"]);
    server.says_in_its_log("cannot write audit log");
}

#[tokio::test]
async fn refused_calls_are_logged_as_refused_with_their_subject() {
    let scene = Scene::new().await;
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
    // Lines are written in order, so the setup's lines are all there once this one is.
    let marker = of(&scene.user, delete("u"));
    scene.cluster.kv(0).delete_range(marker).await.unwrap();
    scene.said("/etcdserverpb.KV/DeleteRange", 1).await;
    for (path, body, asked) in cases {
        let before = lines(&scene.path).len();
        let answer = http::post(&scene.cluster, 0, &format!("/v3/{path}"), body).await;
        let line = eventually(path, async || lines(&scene.path).get(before).cloned()).await;
        assert_eq!(line["allowed"], false, "{line}");
        assert_eq!(line["why"], answer.json()["message"], "{line}");
        assert!(line["asked"].as_str().unwrap().starts_with(asked), "{line}");
    }
}
