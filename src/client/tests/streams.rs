//! Tests of watch and keep-alive streams.

use super::member::{Act, CUT_SHORT, Stage, TIMEOUT, UNAVAILABLE, client, member};
use crate::{Client, KeepAlive, Watch};
use bytes::Bytes;
use prost::Message;
use quorate_base::env::network_memory::MemoryNetwork;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use quorate_proto::mvccpb::{Event, KeyValue};
use std::time::Duration;

fn answer(revision: i64, change: impl FnOnce(&mut WatchResponse)) -> Vec<u8> {
    let header = ResponseHeader {
        revision,
        ..ResponseHeader::default()
    };
    let mut response = WatchResponse {
        header: Some(header),
        ..WatchResponse::default()
    };
    change(&mut response);
    response.encode_to_vec()
}

fn created(revision: i64) -> Vec<u8> {
    answer(revision, |response| response.created = true)
}

fn event(mod_revision: i64) -> Event {
    let kv = KeyValue {
        mod_revision,
        ..KeyValue::default()
    };
    Event {
        kv: Some(kv),
        ..Event::default()
    }
}

/// The start revision of each watch that a member received.
fn starts(stage: &Stage) -> Vec<i64> {
    let scene = stage.lock().unwrap();
    let start = |message: &Bytes| {
        let request = WatchRequest::decode(message.clone()).unwrap();
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => create.start_revision,
            other => panic!("{other:?}"),
        }
    };
    scene.heard.iter().map(start).collect()
}

fn watch(client: &Client) -> Watch<'_> {
    Watch::new(client, WatchCreateRequest::default())
}

fn revisions(answer: &WatchResponse) -> Vec<i64> {
    let events = answer.events.iter();
    events
        .map(|event| event.kv.as_ref().unwrap().mod_revision)
        .collect()
}

#[tokio::test]
async fn watch_resumes_on_the_next_member_after_its_last_event() {
    let network = MemoryNetwork::default();
    let first = Act {
        answers: vec![
            created(10),
            answer(12, |part| {
                part.events = vec![event(11)];
                part.fragment = true;
            }),
            answer(12, |part| part.events = vec![event(12)]),
        ],
        ending: Some((UNAVAILABLE, "going down")),
    };
    let second = Act {
        answers: vec![
            created(20),
            answer(13, |answer| answer.events = vec![event(13)]),
        ],
        ending: None,
    };
    let first = member(&network, "first:1", vec![first]).await;
    let second = member(&network, "second:1", vec![second]).await;
    let client = client(&network, &["first:1", "second:1"]);
    let mut watch = watch(&client);
    let merged = watch.next().await.unwrap().unwrap();
    assert_eq!(revisions(&merged), [11, 12]);
    let resumed = watch.next().await.unwrap().unwrap();
    assert_eq!(revisions(&resumed), [13]);
    assert_eq!((starts(&first), starts(&second)), (vec![0], vec![13]));
}

#[tokio::test]
async fn incomplete_fragmented_response_is_requested_again() {
    let network = MemoryNetwork::default();
    let torn = Act {
        answers: vec![
            created(10),
            answer(12, |part| {
                part.events = vec![event(11)];
                part.fragment = true;
            }),
        ],
        ending: Some((UNAVAILABLE, "going down")),
    };
    let whole = Act {
        answers: vec![
            created(12),
            answer(12, |answer| answer.events = vec![event(11), event(12)]),
        ],
        ending: None,
    };
    let only = member(&network, "only:1", vec![torn, whole]).await;
    let client = client(&network, &["only:1"]);
    let found = watch(&client).next().await.unwrap().unwrap();
    assert_eq!(revisions(&found), [11, 12]);
    assert_eq!(starts(&only), [0, 11]);
}

#[tokio::test]
async fn watch_resumes_after_its_own_progress_but_not_after_one_stream_wide_notification() {
    let network = MemoryNetwork::default();
    let progress = |now, of, revision| Act {
        answers: vec![created(now), answer(revision, |it| it.watch_id = of)],
        ending: CUT_SHORT,
    };
    let acts = vec![
        progress(10, -1, 20),
        progress(20, 0, 30),
        delivers(created(31), 31),
    ];
    let only = member(&network, "only:1", acts).await;
    let client = client(&network, &["only:1"]);
    // The caller asked for neither notification, so it sees only the event.
    let first = watch(&client).next().await.unwrap().unwrap();
    assert_eq!(revisions(&first), [31]);
    assert_eq!(starts(&only), [0, 11, 31]);
}

fn delivers(created: Vec<u8>, revision: i64) -> Act {
    Act {
        answers: vec![
            created,
            answer(revision, |it| it.events = vec![event(revision)]),
        ],
        ending: CUT_SHORT,
    }
}

#[tokio::test]
async fn watch_ends_in_another_history_but_resumes_at_a_member_that_lags() {
    let header = |cluster_id, revision| {
        Some(ResponseHeader {
            cluster_id,
            revision,
            ..ResponseHeader::default()
        })
    };
    let created_in = |id, revision| {
        answer(0, |it| {
            (it.created, it.header) = (true, header(id, revision));
        })
    };
    for (id, member_at, cluster_at, ending) in [
        (1, 5, 11, None),
        (1, 5, 6, Some("revision went back from 11 to 6")),
        (2, 50, 50, Some("ID changed from 1 to 2")),
    ] {
        let network = MemoryNetwork::default();
        let read = Act {
            // A range response also has the header as its first field.
            answers: vec![answer(0, |it| it.header = header(id, cluster_at))],
            ending: Some((0, "")),
        };
        let acts = vec![
            delivers(created_in(1, 10), 11),
            delivers(created_in(id, member_at), 12),
            read,
        ];
        member(&network, "only:1", acts).await;
        let mut changes = client(&network, &["only:1"]).watch_prefix_after("k", 10);
        changes.next().await.unwrap().unwrap();
        match (changes.next().await.unwrap(), ending) {
            (Ok(change), None) => assert_eq!(change.into_pair().mod_revision, 12),
            (Err(error), Some(words)) => {
                assert!(error.is_history_replaced() && error.is_compacted());
                assert!(error.to_string().contains(words), "{error}");
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn watch_ends_on_the_same_errors_as_in_etcds_client() {
    let network = MemoryNetwork::default();
    let refused = |code, text| Act {
        answers: Vec::new(),
        ending: Some((code, text)),
    };
    let compacted = Act {
        answers: vec![
            created(10),
            answer(0, |answer| {
                answer.canceled = true;
                answer.compact_revision = 7;
            }),
        ],
        ending: None,
    };
    let canceled = Act {
        answers: vec![answer(10, |answer| {
            answer.created = true;
            answer.canceled = true;
            answer.cancel_reason = "etcdserver: permission denied".to_owned();
        })],
        ending: None,
    };
    let acts = vec![
        refused(UNAVAILABLE, "etcdserver: no leader"),
        refused(16, "etcdserver: invalid auth token"),
        canceled,
        compacted,
    ];
    member(&network, "only:1", acts).await;
    let client = client(&network, &["only:1"]);
    for text in [
        "etcdserver: no leader",
        "etcdserver: invalid auth token",
        "etcdserver: permission denied",
    ] {
        let mut watch = watch(&client);
        let error = watch.next().await.unwrap().unwrap_err();
        assert_eq!(error.to_string(), text);
        assert!(watch.next().await.is_none());
    }
    let mut watch = watch(&client);
    let last = watch.next().await.unwrap().unwrap();
    assert_eq!((last.canceled, last.compact_revision), (true, 7));
    assert!(watch.next().await.is_none());
}

fn renewed(ttl: i64) -> Vec<u8> {
    let response = LeaseKeepAliveResponse {
        id: 5,
        ttl,
        ..LeaseKeepAliveResponse::default()
    };
    response.encode_to_vec()
}

#[tokio::test]
async fn keep_alive_fails_over_from_an_unresponsive_member() {
    let network = MemoryNetwork::default();
    let silent_after_one = Act {
        answers: vec![renewed(2)],
        ending: None,
    };
    let goes_on = Act {
        answers: vec![renewed(2), renewed(0)],
        ending: None,
    };
    member(&network, "first:1", vec![silent_after_one]).await;
    let second = member(&network, "second:1", vec![goes_on]).await;
    let client = client(&network, &["first:1", "second:1"]);
    let mut keep_alive = KeepAlive::new(&client, 5);
    assert_eq!(keep_alive.next().await.unwrap().ttl, 2);
    assert_eq!(keep_alive.next().await.unwrap().ttl, 2);
    let question = second.lock().unwrap().heard[0].clone();
    assert_eq!(LeaseKeepAliveRequest::decode(question).unwrap().id, 5);
    // A TTL of 0 means that the lease is gone.
    assert!(keep_alive.next().await.is_none());
}

#[tokio::test]
async fn keep_alive_ends_when_the_ttl_passes_without_a_response() {
    let network = MemoryNetwork::default();
    let once = Act {
        answers: vec![renewed(1)],
        ending: None,
    };
    member(&network, "only:1", vec![once]).await;
    let client = client(&network, &["only:1"]);
    let mut keep_alive = KeepAlive::new(&client, 5);
    let start = tokio::time::Instant::now();
    assert_eq!(keep_alive.next().await.unwrap().ttl, 1);
    assert!(keep_alive.next().await.is_none());
    assert!(start.elapsed() >= Duration::from_millis(900));
}

#[tokio::test(start_paused = true)]
async fn watch_keeps_its_connection_while_many_small_responses_are_unread() {
    const LAST: i64 = 30_000;
    let network = MemoryNetwork::default();
    let events = (2..=LAST).map(|at| answer(at, |it| it.events = vec![event(at)]));
    let act = Act {
        answers: std::iter::once(created(1)).chain(events).collect(),
        ending: None,
    };
    member(&network, "a:1", vec![act]).await;
    let client = client(&network, &["a:1"]);
    let mut watch = watch(&client);
    for at in 2..=LAST {
        let next = tokio::time::timeout(TIMEOUT, watch.next()).await;
        assert_eq!(revisions(&next.unwrap().unwrap().unwrap()), [at]);
        if at == 2 {
            // The paused clock advances only when all tasks are idle, so this waits until the member has sent
            // everything.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
