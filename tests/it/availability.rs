//! A member that cannot serve a request must not keep the client waiting. `scripts/test sick-member` checks the same
//! with third-party clients.

use crate::harness::auth::{get, of, put};
use crate::harness::process::{Server, TIMEOUT, serve};
use crate::harness::{Cluster, eventually, http};
use futures_util::FutureExt;
use quorate::client::NOT_SERVING;
use quorate::config::{Config, Secret};
use quorate::env::Stream;
use quorate::proto::etcdserverpb::{
    AuthUserDeleteRequest, DefragmentRequest, HashKvRequest, RangeRequest, SnapshotRequest,
    StatusRequest,
};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

async fn refuses_writes(cluster: &Cluster, number: usize) {
    eventually("a refusal", async || {
        let refusal = cluster.kv(number).range(get("a")).await.err()?;
        refusal.message().starts_with(NOT_SERVING).then_some(())
    })
    .await;
    let refusal = cluster
        .kv(number)
        .put(put("a", "refused"))
        .await
        .unwrap_err();
    assert!(refusal.message().starts_with(NOT_SERVING), "{refusal:?}");
}

/// Opens a connection as a gRPC library does, and sends no request.
async fn open_http2(cluster: &Cluster, number: usize, settings: &[u8]) -> Stream {
    let mut stream = cluster.connect(number).await;
    let head = [0, 0, settings.len().try_into().unwrap(), 4, 0, 0, 0, 0, 0];
    let hello = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &head[..], settings].concat();
    stream.write_all(&hello).await.unwrap();
    stream
}

/// Reads the next HTTP/2 frame, and returns its type.
async fn next_frame(stream: &mut Stream) -> u8 {
    let read = async {
        let head = stream.read_u32().await?;
        let mut rest = vec![0; (head >> 8) as usize + 5];
        stream.read_exact(&mut rest).await?;
        std::io::Result::Ok(head.to_be_bytes()[3])
    };
    timeout(TIMEOUT, read).await.unwrap().unwrap()
}

/// Fills member 0's disk, and waits until another member is the leader.
pub async fn fill_first_disk(cluster: &Cluster) {
    let is_ready = async || http::get(cluster, 0, "/readyz").await.status == 200;
    eventually("the member to be ready", async || {
        is_ready().await.then_some(())
    })
    .await;
    cluster.gates[0].occupy(u64::MAX);
    eventually("the member to enter standby", async || {
        (!is_ready().await && cluster.leader().await != 0).then_some(())
    })
    .await;
}

fn stale(key: &str) -> RangeRequest {
    RangeRequest {
        serializable: true,
        ..get(key)
    }
}

async fn backup(cluster: &Cluster, request: Request<SnapshotRequest>) -> Result<Vec<u8>, Status> {
    let mut pieces = cluster.maintenance(0).snapshot(request).await?.into_inner();
    let mut file = Vec::new();
    while let Some(piece) = pieces.message().await? {
        file.extend(piece.blob);
    }
    Ok(file)
}

/// Makes each kind of call that member 0 could answer from its local state. Returns each call's error code, if any.
async fn local_failures(cluster: &Cluster, token: Option<&str>) -> Vec<Option<Code>> {
    fn by<T>(token: Option<&str>, message: T) -> Request<T> {
        match token {
            Some(token) => of(token, message),
            None => Request::new(message),
        }
    }
    let (mut maintenance, mut insight) = (cluster.maintenance(0), cluster.insight(0));
    // Request the backup first. Once the member has relayed one of the other calls, it would make the backup wait for
    // the leader.
    let failures = [
        backup(cluster, by(token, SnapshotRequest {})).await.err(),
        cluster.kv(0).range(by(token, stale("a"))).await.err(),
        maintenance
            .hash_kv(by(token, HashKvRequest::default()))
            .await
            .err(),
        maintenance
            .defragment(by(token, DefragmentRequest {}))
            .await
            .err(),
        insight.writers(by(token, Default::default())).await.err(),
        insight.children(by(token, Default::default())).await.err(),
    ];
    failures.map(|failure| Some(failure?.code())).to_vec()
}

#[tokio::test]
async fn member_with_a_full_disk_rejects_a_user_deleted_after_the_disk_filled() {
    let cluster = Cluster::started(3);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    cluster.grant_role(&root, "user", "root").await;
    assert_eq!(local_failures(&cluster, Some(&user)).await, [None; 6]);
    fill_first_disk(&cluster).await;
    let name = "user".to_owned();
    let mut auth = cluster.auth(cluster.leader().await);
    let deleted = auth.user_delete(of(&root, AuthUserDeleteRequest { name }));
    deleted.await.unwrap();

    let read = cluster.kv(0).range(of(&user, stale("a"))).await;
    assert_eq!(read.unwrap_err().code(), Code::Unauthenticated);
    let failures = local_failures(&cluster, Some(&user)).await;
    assert_eq!(failures, [Some(Code::Unauthenticated); 6]);
    assert_eq!(local_failures(&cluster, Some(&root)).await, [None; 6]);

    let mut unrelayable = of(&user, SnapshotRequest {});
    let address = MetadataValue::from_bytes(b"somewhere");
    let metadata = unrelayable.metadata_mut();
    metadata.insert_bin("quorate-relayed-for-bin", address);
    backup(&cluster, unrelayable).await.unwrap_err();

    cluster.cuts.cut_off(0);
    // To this member, the others now seem to be down. It assumes that a quorum needs it, and leaves standby.
    eventually("the member to leave standby", async || {
        let status = cluster
            .maintenance(0)
            .status(of(&root, StatusRequest {}))
            .await;
        (status.unwrap().into_inner().errors == ["etcdserver: no leader"]).then_some(())
    })
    .await;
    let failures = local_failures(&cluster, Some(&user)).await;
    assert_eq!(failures, [Some(Code::Unavailable); 6]);
}

#[tokio::test]
async fn member_with_a_full_disk_follows_changes_to_data_and_auth() {
    let cluster = Cluster::started(3);
    fill_first_disk(&cluster).await;
    cluster
        .put(cluster.leader().await, "a", "written-later")
        .await;
    let file = backup(&cluster, Request::new(SnapshotRequest {})).await;
    assert!(file.unwrap().windows(13).any(|it| it == b"written-later"));
    assert_eq!(cluster.get(0, "a", true).await.unwrap(), "written-later");

    cluster.enable_auth().await;
    let failures = local_failures(&cluster, None).await;
    assert_eq!(failures, [Some(Code::InvalidArgument); 6]);
}

#[tokio::test]
async fn restarted_member_without_a_quorum_completes_only_go_client_handshakes() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.stop(0);
    cluster.cuts.cut_off(0);
    cluster.start(0);
    // The first connection poses as the Java gRPC client, whose HTTP/2 settings disable server push.
    let mut held = open_http2(&cluster, 0, &[0, 2, 0, 0, 0, 0]).await;
    let mut go = open_http2(&cluster, 0, &[]).await;
    assert_eq!(next_frame(&mut go).await, SETTINGS);
    let read = eventually("a serializable read", async || {
        cluster.get(0, "a", true).await
    });
    assert_eq!(read.await, "1");
    refuses_writes(&cluster, 0).await;
    let mut write = Request::new(put("a", "refused"));
    let metadata = write.metadata_mut();
    metadata.insert("user-agent", "grpc-go/1.70.0".parse().unwrap());
    metadata.insert("hasleader", "true".parse().unwrap());
    let refusal = cluster.kv(0).put(write).await.unwrap_err();
    assert_eq!(refusal.message(), "there is no connection available");
    for (path, status) in [
        ("/livez", 200),
        ("/metrics", 200),
        ("/readyz", 503),
        ("/health", 503),
    ] {
        assert_eq!(http::get(&cluster, 0, path).await.status, status, "{path}");
    }
    assert!(
        held.read_u8().now_or_never().is_none(),
        "neither greeted nor closed"
    );
    cluster.cuts.heal();
    assert_eq!(next_frame(&mut held).await, SETTINGS);
    assert_eq!(cluster.get(0, "a", false).await.as_deref(), Some("1"));
}

#[tokio::test]
async fn a_restarted_member_makes_the_go_client_reconnect_after_a_refused_call() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.stop(0);
    cluster.cuts.cut_off(0);
    cluster.start(0);
    let mut go = open_http2(&cluster, 0, &[]).await;
    while next_frame(&mut go).await != SETTINGS {}
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/etcdserverpb.KV/Range"),
        (":authority", "#initially=[a:2379;b:2379]"),
        ("content-type", "application/grpc"),
    ];
    let text = |text: &str| [&[text.len().try_into().unwrap()], text.as_bytes()].concat();
    let block = fields.map(|(name, value)| [vec![0], text(name), text(value)].concat());
    let (block, message) = (block.concat(), b"\0\0\0\0\x03\x0a\x01a");
    let headers = [0, 0, block.len().try_into().unwrap(), 1, 4, 0, 0, 0, 1];
    let data = [0, 0, 8, 0, 1, 0, 0, 0, 1];
    let call = [&headers[..], &block, &data, message].concat();
    go.write_all(&call).await.unwrap();
    while next_frame(&mut go).await != GOAWAY {}
}

#[tokio::test]
async fn member_without_a_leader_refuses_only_calls_that_need_a_quorum() {
    let cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.cuts.cut_off(0);
    refuses_writes(&cluster, 0).await;
    assert_eq!(cluster.get(0, "a", true).await.as_deref(), Some("1"));
    cluster
        .maintenance(0)
        .status(StatusRequest {})
        .await
        .unwrap();
    cluster.cuts.heal();
    let read = eventually("a read", async || cluster.get(0, "a", false).await);
    assert_eq!(read.await, "1", "a refused write is never executed");
}

#[tokio::test]
async fn leader_authenticates_the_caller_of_a_relayed_call() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        let root_password = Some(Secret("root".to_owned()));
        cluster.start_with(
            number,
            Config {
                root_password,
                ..cluster.config(number)
            },
        );
    }
    fill_first_disk(&cluster).await;
    // The member with the full disk never applies the entry that creates this token.
    let root = cluster.token(0, "root").await;
    let status = cluster
        .maintenance(0)
        .status(of(&root, StatusRequest {}))
        .await;
    assert!(
        status
            .unwrap()
            .get_ref()
            .errors
            .concat()
            .contains("no space")
    );
    cluster.kv(0).put(of(&root, put("a", "1"))).await.unwrap();
    let mut forged = Request::new(put("a", "2"));
    let name = MetadataValue::from_bytes(b"root");
    forged
        .metadata_mut()
        .insert_bin("quorate-common-name-bin", name);
    assert_eq!(
        cluster.kv(0).put(forged).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    let read = cluster.kv(0).range(of(&root, get("a"))).await.unwrap();
    assert_eq!(read.into_inner().kvs[0].value, "1");
}

/// A regression test for a bug that the `snapshot-power-cut` fault found.
#[test]
#[ignore = "slow"]
fn lone_survivor_with_state_from_before_auth_serves_only_the_admin_socket() {
    let (mut servers, flags) = Server::three(serve);
    let mut survivor = servers.remove(0);
    let member_dir = survivor.place.data_dir.join("member");
    survivor.run(&["user", "add", "root:secret"]);
    survivor.run(&["auth", "enable"]);
    drop(servers);
    survivor.kill();
    // This file is never synced, so a power cut can lose it.
    fs::remove_file(member_dir.join("committed")).unwrap();
    survivor.spawn_again(serve(), &[&flags[0][0], &flags[0][1]]);
    survivor.wait_for_log("waiting for a quorum");

    let read = ["get", "a", "--consistency=s"];
    let socket = format!("unix://{}/admin.sock", member_dir.display());
    let mut operator = survivor.client();
    let output = operator
        .env("ETCDCTL_ENDPOINTS", socket)
        .args(read)
        .output();
    assert!(output.unwrap().status.success());
    survivor.fails(&read);
}

#[tokio::test]
async fn killed_lone_survivor_allows_reads_backups_and_force_new_cluster() {
    let (mut servers, flags) = Server::three(serve);
    let mut survivor = servers.remove(0);
    let flags = [flags[0][0].as_str(), &flags[0][1]];
    let member_dir = survivor.place.data_dir.join("member");
    survivor.run(&["put", "a", "1"]);
    survivor.run(&["user", "add", "root:secret"]);
    survivor.run(&["auth", "enable"]);
    let socket = format!("unix://{}/admin.sock", member_dir.display());
    let as_operator = |server: &Server, words: &[&str]| {
        let output = server
            .client()
            .env("ETCDCTL_ENDPOINTS", &socket)
            .args(words)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let status = as_operator(&survivor, &["endpoint", "status", "-w", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let applied = status[0]["Status"]["raftAppliedIndex"].as_u64().unwrap();
    drop(servers);
    eventually("the commit mark", async || {
        let mark = fs::read(member_dir.join("committed")).ok()?;
        (u64::from_le_bytes(*mark.get(8..)?.first_chunk()?) >= applied).then_some(())
    })
    .await;
    survivor.kill();
    survivor.spawn_again(serve(), &flags);
    survivor.wait_for_log("waiting for a quorum");

    let read = ["get", "a", "--consistency=s"];
    assert_eq!(as_operator(&survivor, &read), "a\n1\n");
    assert!(survivor.page("/livez").starts_with("HTTP/1.1 200"));
    assert!(
        !survivor
            .client()
            .args(read)
            .output()
            .unwrap()
            .status
            .success(),
        "no user"
    );
    let mode = fs::metadata(member_dir.join("admin.sock"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    let backup = survivor.place.data_dir.with_extension("db");
    as_operator(&survivor, &["snapshot", "save", backup.to_str().unwrap()]);
    let saved = survivor.text(&["snapshot", "status", backup.to_str().unwrap(), "-w", "json"]);
    assert!(saved.contains("\"revision\":2"), "{saved}");

    survivor.restart_with(serve(), &[flags[0], flags[1], "--force-new-cluster"]);
    survivor.becomes_ready();
    assert_eq!(
        survivor.text(&["--user", "root:secret", "get", "a"]),
        "a\n1\n"
    );
}

/// Waits until a member that has lost its peers rejects linearizable reads.
async fn misses_its_quorum(server: &Server) {
    eventually("the member to miss its quorum", async || {
        let mut read = server.client();
        let read = read.args(["get", "a", "--command-timeout=2s"]).output();
        let said = String::from_utf8(read.unwrap().stderr).unwrap();
        said.contains("waiting for a quorum").then_some(())
    })
    .await;
}

#[tokio::test]
async fn member_without_a_quorum_replaces_no_backup_unless_asked_to() {
    let (mut servers, flags) = Server::three(serve);
    let mut survivor = servers.remove(0);
    survivor.gets_all_features();
    survivor.run(&["put", "a", "1"]);
    let backup = survivor.place.data_dir.with_extension("db");
    let replaces = |server: &Server, name: &str, flag: &str| {
        fs::write(&backup, "newer").unwrap();
        let mut save = server.client();
        save.arg0(name).args(["snapshot", "save", flag]);
        let output = save.arg(&backup).output().unwrap();
        let is_replaced = fs::read(&backup).unwrap() != b"newer";
        assert_eq!(output.status.success(), is_replaced, "{output:?}");
        is_replaced.then_some(()).ok_or(output)
    };
    let (patient, brief) = ("--command-timeout=30s", "--command-timeout=2s");
    replaces(&survivor, "quorate", patient).unwrap();
    drop(servers);
    misses_its_quorum(&survivor).await;
    replaces(&survivor, "quorate", brief).unwrap_err();
    replaces(&survivor, "etcdctl", patient).unwrap();
    replaces(&survivor, "quorate", "--consistency=s").unwrap();

    survivor.restart_with(serve(), &[&flags[0][0], &flags[0][1]]);
    survivor.wait_for_log("waiting for a quorum");
    replaces(&survivor, "quorate", "--consistency=s").unwrap();
    replaces(&survivor, "quorate", brief).unwrap_err();
    replaces(&survivor, "etcdctl", brief).unwrap_err();
    let refusal = survivor.post("/v3/maintenance/snapshot", "{}");
    assert!(refusal.contains("--consistency s"), "{refusal}");
}

#[tokio::test]
async fn member_restarted_without_a_quorum_shows_no_data_to_a_user_deleted_meanwhile() {
    let (mut servers, flags) = Server::three(serve);
    let mut survivor = servers.remove(0);
    // Unlike `run`, this accepts the warnings about retries during an election or a start.
    let succeeds = |server: &Server, words: &[&str]| {
        let output = server.client().args(words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    survivor.gets_all_features();
    for words in [
        "put a hunter2",
        "user add root:secret",
        "user add ann:secret",
        "user grant-role ann root",
        "auth enable",
    ] {
        succeeds(&survivor, &Vec::from_iter(words.split(' ')));
    }
    let login = r#"{"name":"ann","password":"secret"}"#;
    let login = survivor.post("/v3/auth/authenticate", login);
    let token = login.split(r#""token":""#).nth(1).unwrap();
    let token = format!("--auth-jwt-token={}", token.split('"').next().unwrap());
    assert_eq!(survivor.text(&[&token, "get", "a"]), "a\nhunter2\n");
    survivor.signal(rustix::process::Signal::TERM);
    survivor.child.wait().unwrap();
    succeeds(
        &servers[0],
        &["--user=root:secret", "user", "delete", "ann"],
    );
    drop(servers);
    survivor.spawn_again(serve(), &[&flags[0][0], &flags[0][1]]);
    survivor.wait_for_log("waiting for a quorum");

    // This waits until the member answers clients.
    succeeds(&survivor, &[&token, "endpoint", "status"]);
    for words in [
        &["get", "a", "--consistency=s"][..],
        &["get", "a", "--consistency=s", "--stream"],
        &["snapshot", "save", "-", "--consistency=s"],
    ] {
        let mut client = survivor.client();
        client.args([&token, "--command-timeout=1s"]).args(words);
        let output = client.output().unwrap();
        assert!(!output.status.success(), "{words:?}");
        assert_eq!(output.stdout, b"", "{words:?}");
    }
}
