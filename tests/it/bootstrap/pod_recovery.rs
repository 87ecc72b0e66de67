//! Pods that can't simply restart or join: their peers are lost or reject them, or the chart's values have changed.

use crate::harness::eventually;
use crate::harness::pods::{Pods, address};
use crate::harness::process::Server;
use quorate::env::network::Network;
use quorate::proto::etcdserverpb::{PutRequest, RangeRequest};
use std::fs;
use std::sync::atomic::Ordering;
use tokio::task::JoinSet;

async fn reports(pods: &Pods, pod: u32, words: &str) {
    eventually(&format!("pod {pod} to report {words:?}"), async || {
        pods.readiness(pod).await?.contains(words).then_some(())
    })
    .await;
}

async fn becomes_ready(pods: &Pods, pod: u32) {
    eventually(&format!("pod {pod} to be ready"), async || {
        (pods.readiness(pod).await? == "ok\n").then_some(())
    })
    .await;
}

/// Listens on a pod's peer port, and drops every connection. A member does the same if a caller's address doesn't match
/// the caller's certificate.
async fn reject_at(pods: &Pods, pod: u32) -> JoinSet<()> {
    let place = address(pod, pods.peer_port);
    let mut listener = pods.network.listen(&place).await.unwrap();
    let mut task = JoinSet::new();
    task.spawn(async move { while listener.accept().await.is_ok() {} });
    task
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_pod_does_not_take_a_rejection_for_silence() {
    let mut pods = Pods::wanted(2).await;
    let _rejecting = reject_at(&pods, 0).await;
    pods.start(1);
    reports(&pods, 1, "other pods reject this pod's connections").await;
    assert!(!pods.data_dir(1).join("member").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_does_not_force_a_cluster_while_another_is_unaccounted_for() {
    let mut pods = Pods::wanted(2).await;
    pods.scale(2).await;
    pods.become_voters(2).await;
    pods.stop(&[0, 1]).await;

    let _rejecting = reject_at(&pods, 1).await;
    pods.force_new_cluster = true;
    pods.start(0);
    reports(&pods, 0, "waiting for my-etcd-1 (it rejects").await;
    pods.set.is_forbidden.store(true, Ordering::SeqCst);
    reports(&pods, 0, "waiting for the list of pods").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scaled_down_pod_leaves_although_kubernetes_fails_its_first_request() {
    let mut pods = Pods::wanted(2).await;
    pods.scale(2).await;
    let ids = pods.become_voters(2).await;
    // Wait for both pods, because a starting pod also reads the replica count, and could consume the injected failure.
    becomes_ready(&pods, 0).await;
    becomes_ready(&pods, 1).await;
    pods.set.is_busy_once.store(true, Ordering::SeqCst);
    pods.scale(1).await;
    assert_eq!(pods.become_voters(1).await, ids[..1]);
}

/// Follows the chart's steps for recovering from a lost majority, with `startFromSnapshot` still set from the
/// installation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_pod_joins_the_forced_survivor_instead_of_restoring_its_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let snapshot = dir.path().join("backup.db");
    Server::started(&[]).run(&["snapshot", "save", snapshot.to_str().unwrap()]);
    let mut pods = Pods::wanted(2).await;
    pods.snapshot = Some(snapshot);
    pods.scale(2).await;
    let before = pods.become_voters(2).await;
    let client = pods.client();
    let put = PutRequest {
        key: "newer".into(),
        ..PutRequest::default()
    };
    eventually("a put", async || client.put(put.clone()).await.ok()).await;
    drop(client);
    pods.stop(&[0, 1]).await;
    fs::remove_dir_all(pods.data_dir(0)).unwrap();

    pods.force_new_cluster = true;
    pods.start(0);
    reports(&pods, 0, "first start").await;
    pods.start(1);
    let after = pods.become_voters(2).await;
    assert_ne!(after[0], before[0]);
    assert_eq!(after[1], before[1]);
    assert_eq!(pods.restarts, 0);
    let client = pods.client();
    let get = RangeRequest {
        key: "newer".into(),
        ..RangeRequest::default()
    };
    let found = eventually("a read", async || client.range(get.clone()).await.ok()).await;
    assert_eq!(found.count, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_url_changes_with_one_pod_and_a_stuck_pod_names_the_remedy() {
    let mut pods = Pods::wanted(1).await;
    pods.start(0);
    becomes_ready(&pods, 0).await;
    pods.stop(&[0]).await;
    pods.peer_port = 2390;
    pods.scale(2).await;
    pods.become_voters(2).await;

    pods.scale(0).await;
    pods.scale(1).await;
    reports(&pods, 0, "raise replicaCount to 2").await;

    pods.stop(&[0]).await;
    pods.peer_port = 2380;
    pods.start(0);
    let registered = format!("the cluster knows it as http://{}", address(0, 2390));
    reports(&pods, 0, &registered).await;
}
