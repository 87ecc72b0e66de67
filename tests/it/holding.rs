//! A client that doesn't retry gets through a short outage without an error.

use crate::harness::auth::{get, put};
use crate::harness::{Cluster, eventually, http};
use quorate::client::NOT_SERVING;
use quorate::proto::etcdserverpb::kv_client::KvClient;
use quorate::proto::etcdserverpb::lease_client::LeaseClient;
use quorate::proto::etcdserverpb::watch_client::WatchClient;
use quorate::proto::etcdserverpb::watch_request::RequestUnion;
use quorate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, MoveLeaderRequest, StatusRequest, WatchCreateRequest,
    WatchRequest,
};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Request;

const RENEWAL: LeaseKeepAliveRequest = LeaseKeepAliveRequest { id: 4 };

/// Returns the cluster, its leader and a follower.
async fn cluster_with_a_lease(election_ms: u64) -> (Cluster, usize, usize) {
    let cluster = Cluster::started_with_election_timeout(3, Duration::from_millis(election_ms));
    for number in 0..3 {
        cluster.put(number, "ready", "1").await;
    }
    let leader = cluster.leader().await;
    let grant = LeaseGrantRequest { id: 4, ttl: 600 };
    cluster.lease(leader).lease_grant(grant).await.unwrap();
    (cluster, leader, (leader + 1) % 3)
}

/// Waits until the member rejects a client that retries.
async fn rejects(cluster: &Cluster, number: usize) {
    eventually("a rejection", async || {
        let refusal = cluster.kv(number).range(get("a")).await.err()?;
        refusal.message().starts_with(NOT_SERVING).then_some(())
    })
    .await;
}

#[tokio::test]
async fn held_calls_run_once_when_the_quorum_returns_unless_their_deadline_has_passed() {
    let (cluster, _, follower) = cluster_with_a_lease(1500).await;
    let channel = cluster.plain_channel(follower);
    let [mut writer, mut reader] = [(); 2].map(|()| KvClient::new(channel.clone()));
    cluster.cuts.cut_off(follower);
    rejects(&cluster, follower).await;
    let renewal = async {
        let mut leases = LeaseClient::new(channel.clone());
        let answers = leases.lease_keep_alive(tokio_stream::once(RENEWAL)).await;
        answers.unwrap().into_inner().message().await
    };
    let outage = async {
        // Make two calls, so that the first call's deadline has long passed at the member even if that call arrived
        // late.
        for key in ["a", "b"] {
            let mut hasty = Request::new(put(key, "too late"));
            hasty.set_timeout(Duration::from_millis(700));
            KvClient::new(channel.clone()).put(hasty).await.unwrap_err();
        }
        cluster.cuts.heal();
    };
    let (written, read, renewed, ()) = tokio::join!(
        writer.put(put("a", "held")),
        reader.range(get("ready")),
        renewal,
        outage
    );
    written.unwrap();
    assert_eq!(read.unwrap().get_ref().count, 1);
    assert_eq!(renewed.unwrap().unwrap().ttl, 600);
    let stored = reader.range(get("a")).await.unwrap().into_inner();
    assert_eq!(
        (&stored.kvs[0].value[..], stored.kvs[0].version),
        (&b"held"[..], 1)
    );
}

#[tokio::test]
async fn restarted_member_holds_a_call_until_it_has_a_quorum() {
    let (mut cluster, _, follower) = cluster_with_a_lease(300).await;
    cluster.stop(follower);
    cluster.cuts.cut_off(follower);
    cluster.start(follower);
    rejects(&cluster, follower).await;
    let mut kv = KvClient::new(cluster.plain_channel(follower));
    let (written, ()) = tokio::join!(kv.put(put("a", "held")), async {
        for _ in 0..5 {
            rejects(&cluster, follower).await;
        }
        cluster.cuts.heal();
    });
    written.unwrap();
}

#[tokio::test]
async fn streams_stay_open_while_their_member_lags() {
    let (cluster, leader, follower) = cluster_with_a_lease(1500).await;
    let channel = cluster.plain_channel(follower);
    let (renewals, asked) = mpsc::unbounded_channel();
    let mut leases = LeaseClient::new(channel.clone());
    let renewed = leases.lease_keep_alive(UnboundedReceiverStream::new(asked));
    let mut renewed = renewed.await.unwrap().into_inner();
    let (watchers, asked) = mpsc::unbounded_channel();
    let mut watches = WatchClient::new(channel);
    let events = watches.watch(UnboundedReceiverStream::new(asked));
    let mut events = events.await.unwrap().into_inner();

    cluster.gates[follower].hang();
    eventually("the member to relay", async || {
        cluster.put(leader, "a", "before").await;
        let answer = http::get(&cluster, follower, "/readyz").await;
        answer.body.contains("too far behind").then_some(())
    })
    .await;
    let create = WatchCreateRequest {
        key: "a".into(),
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    watchers.send(WatchRequest { request_union }).unwrap();
    renewals.send(RENEWAL).unwrap();
    let renewal = renewed.message().await;
    cluster.gates[follower].release();
    assert_eq!(renewal.unwrap().unwrap().ttl, 600);
    assert!(events.message().await.unwrap().unwrap().created);
    cluster.put(leader, "a", "after").await;
    let first = events.message().await.unwrap().unwrap();
    assert_eq!(first.events[0].kv.as_ref().unwrap().value, "after");
}

#[tokio::test]
async fn leader_keeps_its_term_when_asked_to_move_to_a_member_that_lags() {
    let (cluster, leader, follower) = cluster_with_a_lease(4000).await;
    let term = async || {
        let status = cluster.maintenance(leader).status(StatusRequest {}).await;
        status.unwrap().into_inner().raft_term
    };
    let (before, target_id) = (term().await, cluster.member_id(follower).await);
    cluster.gates[follower].hang();
    cluster.put(leader, "a", "missed").await;
    let mut request = Request::new(MoveLeaderRequest { target_id });
    request.set_timeout(Duration::from_secs(2));
    let moved = cluster.maintenance(leader).move_leader(request).await;
    cluster.put(leader, "a", "served").await;
    let after = term().await;
    cluster.gates[follower].release();
    moved.unwrap_err();
    assert_eq!(after, before);
}
