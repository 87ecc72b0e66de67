//! No client waits for a member that cannot serve it. `scripts/test sick-member` shows the same with other people's clients.

use crate::common::auth::{get, of, put};
use crate::common::process::{Server, serve};
use crate::common::{Cluster, eventually, http};
use futures_util::FutureExt;
use quorate::client::NOT_SERVING;
use quorate::config::{Config, Secret};
use quorate::proto::etcdserverpb::StatusRequest;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Code;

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

#[tokio::test]
async fn a_restarted_member_greets_no_client_before_it_reaches_a_quorum() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.stop(0);
    cluster.cuts.cut_off(0);
    cluster.start(0);
    let mut held = cluster.connect(0).await;
    held.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await
        .unwrap();
    let read = eventually("a serializable read", async || {
        cluster.get(0, "a", true).await
    });
    assert_eq!(read.await, "1");
    refuses_writes(&cluster, 0).await;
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
    let frame = eventually("the greeting", async || held.read_u32().await.ok()).await;
    assert_eq!(frame & 0xff, 4, "SETTINGS");
    assert_eq!(cluster.get(0, "a", false).await.as_deref(), Some("1"));
}

#[tokio::test]
async fn a_member_that_loses_its_leader_refuses_only_what_needs_a_quorum() {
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
async fn the_leader_checks_who_makes_a_relayed_call() {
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
    let is_ready = async || http::get(&cluster, 0, "/readyz").await.status == 200;
    eventually("a start", async || is_ready().await.then_some(())).await;
    cluster.gates[0].occupy(u64::MAX);
    eventually("a standby", async || {
        (!is_ready().await && cluster.leader().await != 0).then_some(())
    })
    .await;
    // The full member never learns of this token.
    let root = cluster.token(0, "root").await;
    cluster.kv(0).put(of(&root, put("a", "1"))).await.unwrap();
    let mut forged = tonic::Request::new(put("a", "2"));
    let name = tonic::metadata::MetadataValue::from_bytes(b"root");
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

/// Found by the fault `snapshot-power-cut`.
#[test]
fn a_lone_survivor_whose_state_predates_authentication_serves_only_its_socket() {
    let (mut servers, flags) = Server::three(serve);
    let mut survivor = servers.remove(0);
    let member_dir = survivor.place.data_dir.join("member");
    survivor.says(&["user", "add", "root:secret"]);
    survivor.says(&["auth", "enable"]);
    drop(servers);
    survivor.kill();
    // It is never synced, so a power cut can lose it.
    fs::remove_file(member_dir.join("committed")).unwrap();
    survivor.spawn_again(serve(), &[&flags[0][0], &flags[0][1]]);
    survivor.says_in_its_log("waiting for a quorum");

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
async fn a_lone_survivor_can_be_read_saved_and_forced_after_a_kill() {
    let (mut servers, flags) = Server::three(serve);
    let mut survivor = servers.remove(0);
    let flags = [flags[0][0].as_str(), &flags[0][1]];
    let member_dir = survivor.place.data_dir.join("member");
    survivor.says(&["put", "a", "1"]);
    survivor.says(&["user", "add", "root:secret"]);
    survivor.says(&["auth", "enable"]);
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
    survivor.says_in_its_log("waiting for a quorum");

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

    survivor.give_way_to(serve(), &[flags[0], flags[1], "--force-new-cluster"]);
    survivor.becomes_ready();
    assert_eq!(
        survivor.text(&["--user", "root:secret", "get", "a"]),
        "a\n1\n"
    );
}
