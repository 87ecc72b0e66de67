//! The replies to writes that a follower forwards. The leader sends back only small replies, but the follower can build
//! any reply when it applies the entry.

use crate::harness::auth::put;
use crate::harness::{Cluster, eventually};
use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate::proto::etcdserverpb::request_op::Request;
use quorate::proto::etcdserverpb::response_op::Response;
use quorate::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// Returns the leader and a follower.
async fn roles(cluster: &Cluster) -> (usize, usize) {
    for number in 0..3 {
        cluster.gets_all_features(number).await;
    }
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.put(follower, "small", "old").await;
    (leader, follower)
}

fn replacing(key: &str) -> PutRequest {
    PutRequest {
        prev_kv: true,
        ..put(key, "new")
    }
}

#[tokio::test]
async fn follower_answers_from_its_own_log_if_the_leaders_response_is_lost() {
    // With this election timeout, the request would time out before the follower gives up on the silent connection. So
    // the reply can only come from the follower's own log.
    let cluster = Cluster::started_with_slow_elections(3);
    let (leader, follower) = roles(&cluster).await;
    cluster.cuts.hold_responses(follower, leader);
    let response = cluster.kv(follower).put(replacing("small")).await.unwrap();
    assert_eq!(response.into_inner().prev_kv.unwrap().value, "old");
    cluster.cuts.heal();
    cluster.converged().await;
}

#[tokio::test]
async fn follower_that_cannot_apply_gets_only_small_replies_from_the_leader() {
    let cluster = Cluster::started_with_slow_elections(3);
    let (leader, follower) = roles(&cluster).await;
    let value = "v".repeat(100_000);
    cluster.put(follower, "large", &value).await;
    // Once its disk hangs, the follower soon stops waiting for entries, and relays new calls. The large put must arrive
    // before that, so send it right after the first entry that the follower misses.
    cluster.gates[follower].hang();
    cluster.put(follower, "filler", "").await;
    cluster.cuts.hold_large_requests(leader, follower);
    cluster.put(leader, "filler", &value).await;
    let mut kv = cluster.kv(follower);
    let mut large = tokio::spawn(async move { kv.put(replacing("large")).await });
    eventually("the leader to apply the put", async || {
        (cluster.get(leader, "large", false).await? == "new").then_some(())
    })
    .await;
    let small = cluster.kv(follower).put(replacing("small")).await.unwrap();
    assert_eq!(small.into_inner().prev_kv.unwrap().value, "old");
    assert!((&mut large).now_or_never().is_none());
    cluster.gates[follower].release();
    cluster.cuts.heal();
    let large = large.await.unwrap().unwrap().into_inner();
    assert!(large.prev_kv.unwrap().value == value);
}

#[tokio::test]
async fn reply_through_a_follower_can_be_larger_than_a_message_between_members() {
    let cluster = Cluster::started_with_slow_elections(3);
    let (leader, follower) = roles(&cluster).await;
    let value = "v".repeat(1_500_000);
    for number in 0..46 {
        cluster.put(leader, &format!("k{number}"), &value).await;
    }
    let delete = DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        prev_kv: true,
    };
    let mut kv = cluster.kv(follower).max_decoding_message_size(usize::MAX);
    let deleted = kv.delete_range(delete).await.unwrap().into_inner();
    assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (46, 46));
    assert!(deleted.prev_kvs.iter().all(|it| it.value == value));
}

#[tokio::test]
async fn long_list_in_a_write_has_exactly_the_changes_before_it_through_any_member() {
    let cluster = Cluster::started_with_slow_elections(3);
    let (leader, _) = roles(&cluster).await;
    cluster.put(leader, "k", &"v".repeat(300_000)).await;
    let first = cluster.kv(leader).put(put("other", "")).await.unwrap();
    let first = first.into_inner().header.unwrap().revision;
    let writes = (0..30).map(async |number| {
        let operations = [
            Request::RequestPut(put(&format!("k-before-{number}"), "")),
            Request::RequestRange(RangeRequest {
                key: "k".into(),
                range_end: "l".into(),
                ..RangeRequest::default()
            }),
            Request::RequestPut(put(&format!("k-after-{number}"), "")),
        ];
        let txn = TxnRequest {
            success: Vec::from(operations.map(|it| RequestOp { request: Some(it) })),
            ..TxnRequest::default()
        };
        cluster.kv(number % 3).txn(txn).await.unwrap().into_inner()
    });
    for mut written in join_all(writes).await {
        let Some(Response::ResponseRange(list)) = written.responses.remove(1).response else {
            panic!("the second response is no range");
        };
        // The large value, two keys of each earlier transaction, and one of this one.
        let keys = 2 * (written.header.unwrap().revision - first);
        assert_eq!(list.count, keys);
        assert_eq!(list.kvs.len(), usize::try_from(keys).unwrap());
    }
}
