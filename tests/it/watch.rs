//! Watches, tested through gRPC. `watch_members` covers the effects of cluster events on watchers, and
//! `src/store/watch/tests/promises.rs` has a test for each of etcd's six guarantees.

use crate::harness::watching::{Watching, all, single, words};
use crate::harness::{Cluster, eventually};
use quorate::proto::etcdserverpb::watch_create_request::FilterType;
use quorate::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest, WatchResponse, request_op::Request,
};
use quorate::proto::mvccpb::event::EventType;
use std::time::Duration;

/// Starts a single member with one key, at revision 2.
async fn one() -> Cluster {
    let cluster = Cluster::started(1);
    cluster.put(0, "first", "x").await;
    cluster
}

async fn put(cluster: &Cluster, key: &str, value: impl Into<bytes::Bytes>) -> i64 {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        ..PutRequest::default()
    };
    let answer = cluster.kv(0).put(request).await.unwrap().into_inner();
    answer.header.unwrap().revision
}

async fn delete(cluster: &Cluster, key: &str, range_end: &str) -> i64 {
    let request = DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        ..DeleteRangeRequest::default()
    };
    let answer = cluster.kv(0).delete_range(request).await.unwrap();
    answer.into_inner().header.unwrap().revision
}

async fn compact(cluster: &Cluster, revision: i64) {
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    cluster.kv(0).compact(request).await.unwrap();
}

/// Puts all keys in one transaction, and returns its revision.
async fn put_all(cluster: &Cluster, keys: &[&str], value_bytes: usize) -> i64 {
    let put = |key: &&str| RequestOp {
        request: Some(Request::RequestPut(PutRequest {
            key: (*key).to_owned().into(),
            value: vec![b'v'; value_bytes].into(),
            ..PutRequest::default()
        })),
    };
    let request = TxnRequest {
        success: keys.iter().map(put).collect(),
        ..TxnRequest::default()
    };
    let answer = cluster.kv(0).txn(request).await.unwrap().into_inner();
    answer.header.unwrap().revision
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().unwrap().revision
}

#[tokio::test]
async fn created_response_comes_first_and_has_the_current_revision() {
    let cluster = one().await;
    let mut watching = Watching::open(&cluster, 0).await;
    watching.create(single("a")).await;
    let created = watching.next().await;
    assert!(created.created && !created.canceled);
    assert_eq!((created.watch_id, revision(&created)), (0, 2));
    let at = put(&cluster, "a", "1").await;
    put(&cluster, "b", "1").await;
    let last = delete(&cluster, "a", "").await;
    let events = watching.events(2).await;
    assert_eq!(words(&events), ["PUT a=1", "DELETE a="]);
    let kv = events[0].kv.clone().unwrap();
    assert_eq!(
        (kv.create_revision, kv.mod_revision, kv.version),
        (at, at, 1)
    );
    // A delete event has only the key and the revision.
    let kv = events[1].kv.clone().unwrap();
    assert_eq!(
        (kv.create_revision, kv.mod_revision, kv.version),
        (0, last, 0)
    );
    assert!(events.iter().all(|event| event.prev_kv.is_none()));
}

#[tokio::test]
async fn watch_replays_history_and_then_delivers_live_events() {
    let cluster = one().await;
    for number in 0..30 {
        put(&cluster, "a", number.to_string()).await;
    }
    let mut watching = Watching::open(&cluster, 0).await;
    watching
        .create(WatchCreateRequest {
            start_revision: 5,
            prev_kv: true,
            ..single("a")
        })
        .await;
    assert!(watching.next().await.created);
    put(&cluster, "a", "now").await;
    let events = watching.events(29).await;
    let of = |number: usize| events[number].kv.clone().unwrap();
    assert_eq!((of(0).mod_revision, of(28).mod_revision), (5, 33));
    for (event, revision) in events.iter().zip(5..) {
        let (kv, previous) = (event.kv.as_ref().unwrap(), event.prev_kv.as_ref().unwrap());
        assert_eq!(
            (kv.mod_revision, previous.mod_revision),
            (revision, revision - 1)
        );
        assert_eq!(kv.create_revision, 3);
    }
    // A watch that starts at a future revision gets no earlier events.
    let mut later = Watching::open(&cluster, 0).await;
    later
        .create(WatchCreateRequest {
            start_revision: 36,
            ..single("a")
        })
        .await;
    assert_eq!(revision(&later.next().await), 33);
    for _ in 34..=37 {
        put(&cluster, "a", "then").await;
    }
    let events = later.events(2).await;
    let revisions = events
        .iter()
        .map(|event| event.kv.as_ref().unwrap().mod_revision);
    assert_eq!(revisions.collect::<Vec<_>>(), [36, 37]);
}

#[tokio::test]
async fn watch_ids_are_unique_whether_assigned_or_chosen_by_the_client() {
    let cluster = one().await;
    let mut watching = Watching::open(&cluster, 0).await;
    let with_id = |watch_id| WatchCreateRequest {
        watch_id,
        ..single("a")
    };
    let mut ids = Vec::new();
    for id in [0, 1, 0, 77, 0] {
        watching.create(with_id(id)).await;
        ids.push(watching.next().await.watch_id);
    }
    assert_eq!(ids, [0, 1, 2, 77, 3]);
    watching.create(with_id(77)).await;
    let refused = watching.next().await;
    assert!(refused.created && refused.canceled);
    assert_eq!(refused.watch_id, -1);
    assert_eq!(
        refused.cancel_reason,
        "mvcc: duplicate watch ID provided on the WatchStream"
    );
    for (key, end) in [("b", "b"), ("b", "a")] {
        let mut request = single(key);
        request.range_end = end.into();
        watching.create(request).await;
        let refused = watching.next().await;
        assert!(refused.created && refused.canceled);
        assert_eq!(refused.watch_id, -1);
        assert_eq!(refused.cancel_reason, "mvcc: watcher range is empty");
    }
    // The existing watchers are unaffected.
    put(&cluster, "a", "1").await;
    let mut received = Vec::new();
    for _ in 0..5 {
        received.push(watching.next().await.watch_id);
    }
    received.sort_unstable();
    assert_eq!(received, [0, 1, 2, 3, 77]);
}

#[tokio::test]
async fn cancelled_watcher_gets_a_confirmation_and_no_more_events() {
    let cluster = one().await;
    let mut watching = Watching::open(&cluster, 0).await;
    for key in ["a", "b"] {
        watching.create(single(key)).await;
        watching.next().await;
    }
    watching.cancel(5).await;
    watching.cancel(0).await;
    let answer = watching.next().await;
    assert!(answer.canceled && !answer.created);
    assert_eq!((answer.watch_id, answer.compact_revision), (0, 0));
    assert_eq!(answer.cancel_reason, "");
    put(&cluster, "a", "1").await;
    put(&cluster, "b", "1").await;
    assert_eq!(watching.next().await.watch_id, 1);
}

#[tokio::test]
async fn filters_leave_out_puts_or_deletions() {
    let cluster = one().await;
    let mut watching = Watching::open(&cluster, 0).await;
    for kinds in [
        vec![FilterType::Noput],
        vec![FilterType::Nodelete],
        vec![FilterType::Noput, FilterType::Nodelete],
    ] {
        watching
            .create(WatchCreateRequest {
                filters: kinds.into_iter().map(Into::into).collect(),
                ..single("a")
            })
            .await;
        watching.next().await;
    }
    put(&cluster, "a", "1").await;
    delete(&cluster, "a", "").await;
    put(&cluster, "a", "2").await;
    let mut received = Vec::new();
    for _ in 0..3 {
        let response = watching.next().await;
        assert_eq!(response.events.len(), 1, "empty responses are not sent");
        received.push((response.watch_id, words(&response.events).remove(0)));
    }
    let text = |(id, word): &(i64, String)| format!("{id} {word}");
    assert_eq!(
        received.iter().map(text).collect::<Vec<_>>(),
        ["1 PUT a=1", "0 DELETE a=", "1 PUT a=2"]
    );
}

#[tokio::test]
async fn events_of_one_revision_arrive_in_order_in_one_response() {
    let cluster = one().await;
    let mut watching = Watching::open(&cluster, 0).await;
    watching.create(all()).await;
    watching.next().await;
    put_all(&cluster, &["c", "a", "b"], 1).await;
    let response = watching.next().await;
    assert_eq!(words(&response.events), ["PUT c=v", "PUT a=v", "PUT b=v"]);
    delete(&cluster, "a", "c").await;
    let response = watching.next().await;
    assert_eq!(words(&response.events), ["DELETE a=", "DELETE b="]);
}

#[tokio::test]
async fn watch_from_a_compacted_revision_is_created_and_then_cancelled() {
    let cluster = one().await;
    for _ in 0..8 {
        put(&cluster, "a", "1").await;
    }
    let deleted = delete(&cluster, "a", "").await;
    compact(&cluster, deleted).await;
    let mut watching = Watching::open(&cluster, 0).await;
    let from = |start_revision| WatchCreateRequest {
        start_revision,
        ..single("a")
    };
    watching.create(from(deleted - 1)).await;
    let created = watching.next().await;
    assert!(created.created && !created.canceled);
    assert_eq!(revision(&created), deleted);
    let canceled = watching.next().await;
    assert!(canceled.canceled && !canceled.created);
    assert_eq!((canceled.watch_id, canceled.compact_revision), (0, deleted));
    assert_eq!(
        (revision(&canceled), canceled.cancel_reason.as_str()),
        (0, "")
    );
    // A watch can start at the compaction revision itself, and still gets its delete event.
    watching.create(from(deleted)).await;
    assert!(watching.next().await.created);
    assert_eq!(words(&watching.next().await.events), ["DELETE a="]);
    // A negative start revision counts as compacted.
    watching.create(from(-1)).await;
    let refused = watching.next().await;
    assert!(refused.created && refused.canceled);
    assert_eq!(
        refused.cancel_reason,
        "etcdserver: mvcc: required revision has been compacted"
    );
}

#[tokio::test]
async fn large_responses_are_fragmented_on_request() {
    let cluster = one().await;
    let start_revision = 3;
    for number in 0..6 {
        put(&cluster, &format!("big-{number}"), vec![b'v'; 700_000]).await;
    }
    // Without fragments, the puts that one catch-up step reads would form one large response.
    let mut watching = Watching::open(&cluster, 0).await;
    let request = WatchCreateRequest {
        start_revision,
        fragment: true,
        ..all()
    };
    watching.create(request).await;
    watching.next().await;
    let mut received = 0;
    while received < 6 {
        let response = watching.next().await;
        let bytes: usize = response
            .events
            .iter()
            .map(prost::Message::encoded_len)
            .sum();
        assert!(response.events.len() == 1 || bytes < 2 << 20);
        assert!(!response.fragment || bytes > 1 << 20, "fragments are full");
        received += response.events.len();
    }
    assert_eq!(received, 6);
}

#[tokio::test]
async fn progress_is_sent_only_once_all_watchers_have_received_their_events() {
    let cluster = one().await;
    let mut watching = Watching::open(&cluster, 0).await;
    // Neither a progress request without watchers nor an empty request gets a response.
    watching.progress().await;
    watching
        .send(WatchRequest {
            request_union: None,
        })
        .await;
    watching.create(single("a")).await;
    assert!(watching.next().await.created);
    watching.progress().await;
    let progress = watching.next().await;
    assert_eq!((progress.watch_id, revision(&progress)), (-1, 2));
    assert!(progress.events.is_empty() && !progress.created && !progress.canceled);
    for number in 0..200 {
        let at = put(&cluster, "a", number.to_string()).await;
        watching.progress().await;
        let response = watching.next().await;
        assert_eq!(response.events.len(), 1, "the event is first");
        let progress = watching.next().await;
        assert_eq!((progress.watch_id, revision(&progress)), (-1, at));
    }
    // A watcher that starts at a future revision suppresses progress responses.
    watching
        .create(WatchCreateRequest {
            start_revision: 205,
            ..single("b")
        })
        .await;
    assert!(watching.next().await.created);
    watching.progress().await;
    put(&cluster, "a", "2").await;
    put(&cluster, "a", "2").await;
    for at in [203, 204] {
        let response = watching.next().await;
        assert_eq!(response.events[0].kv.as_ref().unwrap().mod_revision, at);
    }
    watching.progress().await;
    put(&cluster, "b", "1").await;
    assert_eq!(watching.next().await.watch_id, 1);
    watching.progress().await;
    assert_eq!(revision(&watching.next().await), 205);
}

#[tokio::test]
async fn idle_watcher_with_progress_notify_gets_periodic_progress() {
    let mut cluster = Cluster::new(1);
    let mut config = cluster.config(0);
    config.watch_progress_interval = Duration::from_millis(100);
    cluster.start_with(0, config);
    cluster.put(0, "first", "x").await;
    let mut watching = Watching::open(&cluster, 0).await;
    for progress_notify in [false, true] {
        watching
            .create(WatchCreateRequest {
                progress_notify,
                ..single("a")
            })
            .await;
        watching.next().await;
    }
    let at = put(&cluster, "elsewhere", "1").await;
    eventually("a progress notification", async || {
        let progress = watching.next().await;
        assert_eq!((progress.watch_id, progress.events.len()), (1, 0));
        (revision(&progress) == at).then_some(())
    })
    .await;
}

#[tokio::test]
async fn every_idle_watcher_gets_progress_although_they_outnumber_the_queue() {
    const WATCHERS: usize = 17_000;
    let mut cluster = Cluster::new(1);
    let mut config = cluster.config(0);
    config.watch_progress_interval = Duration::from_secs(2);
    cluster.start_with(0, config);
    cluster.put(0, "first", "x").await;
    let mut watching = Watching::open(&cluster, 0).await;
    for _ in 0..WATCHERS {
        let request = WatchCreateRequest {
            progress_notify: true,
            ..single("a")
        };
        watching.create(request).await;
    }
    let mut created = 0;
    while created < WATCHERS {
        created += usize::from(watching.next().await.created);
    }
    // Read two notifications per watcher. That covers the rest of this interval and all of the next one, in which every
    // watcher must get one.
    let mut notified = std::collections::BTreeSet::new();
    for _ in 0..2 * WATCHERS {
        notified.insert(watching.next().await.watch_id);
    }
    assert_eq!(notified.len(), WATCHERS);
}

#[tokio::test]
async fn watch_continues_after_the_client_closes_its_request_stream() {
    let cluster = one().await;
    let mut watching = Watching::open(&cluster, 0).await;
    watching.create(single("a")).await;
    watching.next().await;
    watching.close();
    put(&cluster, "a", "1").await;
    assert_eq!(words(&watching.next().await.events), ["PUT a=1"]);
}

#[tokio::test]
async fn slow_client_gets_every_event_and_does_not_delay_others() {
    let cluster = one().await;
    let mut slow = Watching::open(&cluster, 0).await;
    let mut quick = Watching::open(&cluster, 0).await;
    for watching in [&mut slow, &mut quick] {
        watching.create(all()).await;
        watching.next().await;
    }
    // Write more data than one stream's flow-control windows and queues can hold.
    let value = vec![b'v'; 100_000];
    for number in 0..200 {
        put(&cluster, "a", value.clone()).await;
        let event = quick.events(1).await.remove(0);
        assert_eq!(event.kv.unwrap().mod_revision, 3 + number);
    }
    let events = slow.events(200).await;
    for (event, at) in events.iter().zip(3..) {
        assert_eq!(event.kv.as_ref().unwrap().mod_revision, at);
        assert_eq!(event.r#type(), EventType::Put);
    }
    slow.progress().await;
    assert_eq!(revision(&slow.next().await), 202);
}

/// Reads responses up to revision `last`, and checks that each header has the revision of the response's last event.
/// Every revision has an event, so a client that resumed from a higher header revision would miss one.
async fn headers_follow_events(watching: &mut Watching, last: i64) {
    let (mut reached, mut responses) = (0, 0);
    while reached < last {
        let response = watching.next().await;
        let event = response.events.last().unwrap();
        reached = event.kv.as_ref().unwrap().mod_revision;
        assert_eq!(revision(&response), reached);
        responses += 1;
    }
    assert!(responses > 1, "the backlog must span several responses");
}

#[tokio::test]
async fn header_revision_never_exceeds_the_events_sent_to_a_lagging_watcher() {
    let cluster = one().await;
    let mut slow = Watching::open(&cluster, 0).await;
    slow.create(single("a")).await;
    let start_revision = revision(&slow.next().await) + 1;
    // First write more bytes than a stream's flow-control windows and queue hold. Then write more revisions than one
    // catch-up step reads.
    let mut last = 0;
    for bytes in [[100_000; 100].as_slice(), &[1; 1100]].concat() {
        last = put(&cluster, "a", vec![b'v'; bytes]).await;
    }
    headers_follow_events(&mut slow, last).await;
    let mut late = Watching::open(&cluster, 0).await;
    late.create(WatchCreateRequest {
        start_revision,
        ..single("a")
    })
    .await;
    assert_eq!(revision(&late.next().await), last, "created, as in etcd");
    headers_follow_events(&mut late, last).await;
}

#[tokio::test]
async fn last_response_of_a_backlog_has_the_stores_current_revision() {
    let cluster = one().await;
    let start_revision = put(&cluster, "a", "1").await;
    let now = put(&cluster, "b", "1").await;
    let mut watching = Watching::open(&cluster, 0).await;
    watching
        .create(WatchCreateRequest {
            start_revision,
            ..single("a")
        })
        .await;
    assert!(watching.next().await.created);
    let response = watching.next().await;
    assert_eq!(words(&response.events), ["PUT a=1"]);
    assert_eq!(revision(&response), now);
}
