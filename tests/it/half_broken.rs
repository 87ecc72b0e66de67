//! Members whose disks hang. The simulation covers slow disks and links; these tests add real threads and `/readyz`.

use crate::harness::watching::{Watching, single};
use crate::harness::{Cluster, Gate, eventually, http};
use quorate::config::MemoryLimit;
use quorate::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, WatchCreateRequest, WatchRequest,
};

fn put(value: &str) -> PutRequest {
    PutRequest {
        key: "a".into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    }
}

async fn wait_for_readyz(cluster: &Cluster, number: usize, text: &str) {
    eventually(text, async || {
        let answer = http::get(cluster, number, "/readyz").await;
        answer.body.contains(text).then_some(())
    })
    .await;
}

async fn serving() -> (Cluster, usize) {
    let cluster = Cluster::started(3);
    for number in 0..3 {
        cluster.put(number, "a", "first").await;
    }
    let leader = cluster.leader().await;
    (cluster, leader)
}

/// Writes through the leader until member `hung` has fallen behind, and checks that it still serves its clients.
async fn assert_relays(cluster: &Cluster, hung: usize, leader: usize) {
    for number in 0..200 {
        cluster.put(leader, "filler", &number.to_string()).await;
    }
    wait_for_readyz(cluster, hung, "too far behind the leader").await;
    cluster.kv(hung).put(put("second")).await.unwrap();
    for serializable in [false, true] {
        let value = cluster.get(hung, "a", serializable).await;
        assert_eq!(value.as_deref(), Some("second"));
    }
    cluster.gates[hung].release();
    eventually("a ready member", async || {
        let answer = http::get(cluster, hung, "/readyz").await;
        answer.status.is_success().then_some(())
    })
    .await;
    cluster.converged().await;
}

#[tokio::test]
async fn a_follower_whose_disk_hangs_relays_its_calls_until_it_has_caught_up() {
    let (cluster, leader) = serving().await;
    let hung = (leader + 1) % 3;
    cluster.gates[hung].hang();
    assert_relays(&cluster, hung, leader).await;
}

/// Returns a follower with a small memory limit that relays its calls, and the leader. The keys under `k` have 20 MB.
async fn relaying() -> (Cluster, usize, usize) {
    let (mut cluster, leader) = serving().await;
    let small = (leader + 1) % 3;
    let mut config = cluster.config(small);
    config.memory_limit = MemoryLimit::Bytes(64 << 20);
    cluster.stop(small);
    cluster.start_with(small, config);
    cluster.put(small, "a", "first").await;
    cluster.gates[small].hang();
    let value = "v".repeat(100_000);
    for number in 0..200 {
        cluster.put(leader, &format!("k{number}"), &value).await;
    }
    wait_for_readyz(&cluster, small, "too far behind the leader").await;
    (cluster, small, leader)
}

#[tokio::test]
async fn relayed_stream_survives_many_small_messages_that_the_leader_has_not_read() {
    let (cluster, small, _) = relaying().await;
    let mut watching = Watching::open(&cluster, small).await;
    // The leader reads no more requests while these events are unread.
    let all = WatchCreateRequest {
        range_end: "l".into(),
        start_revision: 1,
        ..single("k")
    };
    watching.create(all).await;
    assert!(watching.next().await.created);
    // The follower's flow-control window holds only 13,000 of these requests. So once the loop ends, the follower must
    // have relayed all but that many.
    for _ in 0..120_000 {
        watching.send(WatchRequest::default()).await;
    }
    watching.create(single("a")).await;
    while !watching.next().await.created {}
    cluster.gates[small].release();
}

#[tokio::test]
async fn relayed_write_is_refused_if_its_reply_would_not_fit_the_relaying_member() {
    let (cluster, small, leader) = relaying().await;
    let value = cluster.get(leader, "k7", false).await.unwrap();
    let delete = DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        prev_kv: true,
    };
    let status = cluster.kv(small).delete_range(delete).await.unwrap_err();
    assert!(status.message().contains("limit of 64 MiB"), "{status}");
    assert_eq!(cluster.get(leader, "k7", false).await, Some(value));
    cluster.gates[small].release();
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_relays_to_its_successor() {
    let (cluster, hung) = serving().await;
    cluster.gates[hung].hang();
    cluster.put((hung + 1) % 3, "a", "unsynced").await;
    let leader = cluster.leader_instead_of(hung).await;
    assert_relays(&cluster, hung, leader).await;
}

#[tokio::test]
async fn leader_stays_in_place_but_reports_no_commits_while_all_disks_hang() {
    let (cluster, leader) = serving().await;
    let term = cluster.inspect(leader).await.unwrap().term;
    cluster.gates.iter().for_each(Gate::hang);
    cluster.kv(leader).put(put("late")).await.unwrap_err();
    for number in 0..3 {
        wait_for_readyz(&cluster, number, "writes are not committing").await;
        let value = cluster.get(number, "a", false).await;
        assert_eq!(value.as_deref(), Some("first"));
    }
    cluster.gates.iter().for_each(Gate::release);
    cluster.kv(leader).put(put("second")).await.unwrap();
    assert_eq!(cluster.inspect(leader).await.unwrap().term, term);
}
