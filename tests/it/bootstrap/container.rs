//! Members that are started like containers: from one template, with a root password.

use crate::harness::auth::{NO_USER, get, of, put, refused};
use crate::harness::process::{Place, Server, serve};
use crate::harness::{Cluster, eventually};
use quorate::config::{Config, Secret};
use quorate::proto::etcdserverpb::{AuthDisableRequest, MemberAddRequest};
use std::fs;
use std::io::Write;
use std::process::Stdio;
use tonic::Code;

/// The config that pod `number` gets in a StatefulSet of `size` pods.
fn templated(cluster: &Cluster, number: usize, size: usize) -> Config {
    let members = (0..size).map(|member| (format!("n{member}"), vec![cluster.peer_url(member)]));
    Config {
        initial_cluster: members.collect(),
        looks_for_cluster: true,
        root_password: Some(Secret("root".to_owned())),
        ..cluster.config(number)
    }
}

#[tokio::test]
async fn root_password_is_enforced_from_the_first_request() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        let config = templated(&cluster, number, 3);
        cluster.start_with(number, config);
    }
    // Even the first response from each member must be a rejection.
    for number in 0..3 {
        let first = eventually("an answer", async || {
            let answer = cluster.kv(number).put(put("k", "1")).await;
            let is_there = !matches!(&answer, Err(status) if status.code() == Code::Unavailable);
            is_there.then_some(answer)
        });
        refused(first.await, NO_USER);
    }
    let root = cluster.token(1, "root").await;
    cluster.kv(2).put(of(&root, put("k", "1"))).await.unwrap();
    // Once an operator has disabled auth, a restart doesn't enable it again.
    cluster
        .auth(0)
        .auth_disable(of(&root, AuthDisableRequest {}))
        .await
        .unwrap();
    cluster.stop(0);
    let config = templated(&cluster, 0, 3);
    cluster.start_with(0, config);
    eventually("a read without a token", async || {
        cluster.kv(0).range(get("k")).await.ok()
    })
    .await;
}

#[test]
fn changed_root_password_is_not_applied_and_the_warning_names_the_way_back_in() {
    let image = |password: &str| {
        let mut image = serve();
        image
            .env("QUORATE_IMAGE", "test")
            .env("ETCD_BCRYPT_COST", "4");
        image.env("ETCD_ROOT_PASSWORD", password);
        image
    };
    let place = Place::new();
    fs::create_dir_all(&place.data_dir).unwrap();
    let socket = format!("unix://{}/member/admin.sock", place.data_dir.display());
    let mut member = Server::spawn(image("first"), place, &[]);
    member.becomes_ready();
    member.restart_with(image("second"), &[]);
    let warning = member.wait_for_log("ETCD_ROOT_PASSWORD is not root's password");
    assert!(
        warning.contains(&format!("user passwd root --endpoints {socket}")),
        "{warning}"
    );
    assert!(!warning.contains("second"), "{warning}");
    member.becomes_ready();
    member.run(&["get", "k", "--user=root:first"]);

    let mut change = member.client();
    change.env("ETCDCTL_ENDPOINTS", &socket);
    change.args(["user", "passwd", "root", "--interactive=false"]);
    let mut change = change
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    change.stdin.take().unwrap().write_all(b"second\n").unwrap();
    assert!(change.wait().unwrap().success());
    member.run(&["get", "k", "--user=root:second"]);
}

/// Waits for a member to fail, and returns its error.
async fn reason(cluster: &mut Cluster, number: usize) -> String {
    let ended = cluster.take(number);
    let ended = tokio::task::spawn_blocking(|| ended.end()).await.unwrap();
    format!("{:#}", ended.unwrap_err())
}

#[tokio::test]
async fn new_member_detects_a_running_cluster() {
    let mut cluster = Cluster::new(4);
    cluster.strict = false;
    for number in 0..3 {
        let config = templated(&cluster, number, 3);
        cluster.start_with(number, config);
    }
    let root = eventually("a token", async || {
        let given = cluster.authenticate(0, "root", "root").await.ok()?;
        Some(given.into_inner().token)
    });
    let root = root.await;
    // A member that hasn't been added must not bootstrap a new cluster.
    let fourth = templated(&cluster, 3, 4);
    cluster.start_with(3, fourth.clone());
    let why = reason(&mut cluster, 3).await;
    assert!(why.contains("member count is unequal"), "{why}");
    let add = MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(3)],
        is_learner: false,
    };
    let added = cluster.cluster_api(0).member_add(of(&root, add)).await;
    added.unwrap();
    cluster.start_with(3, fourth);
    eventually("a put through the new member", async || {
        let asked = cluster.kv(3).put(of(&root, put("k", "2"))).await;
        asked.ok()
    })
    .await;
    // A member that lost its disk must not bootstrap one either.
    cluster.stop(2);
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    let wiped = templated(&cluster, 2, 4);
    cluster.start_with(2, wiped);
    let why = reason(&mut cluster, 2).await;
    assert!(why.contains("already been bootstrapped"), "{why}");
}
