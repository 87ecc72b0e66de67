//! Tests of what the caller learns about a write, and of members that go silent.

use super::member::{Act, Stage, UNAVAILABLE, client, client_with_timeout, member};
use crate::reason::NO_LEADER;
use crate::{Client, KeyValue, Options, WriteError};
use prost::Message;
use quorate_base::env::Network;
use quorate_base::env::network_memory::MemoryNetwork;
use quorate_proto::etcdserverpb::{RangeResponse, ResponseHeader, TxnResponse, WatchResponse};
use quorate_proto::mvccpb::Event;
use std::env::VarError;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn answer(message: &impl Message) -> Act {
    Act {
        answers: vec![message.encode_to_vec()],
        ending: Some((0, "")),
    }
}

fn refusal(code: i32, text: &'static str) -> Act {
    Act {
        answers: Vec::new(),
        ending: Some((code, text)),
    }
}

fn timed_out() -> Act {
    refusal(UNAVAILABLE, "etcdserver: request timed out")
}

fn pair(key: &'static str, value: &'static str, mod_revision: i64) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: value.into(),
        mod_revision,
        ..KeyValue::default()
    }
}

fn found(revision: i64, kvs: &[KeyValue]) -> Act {
    answer(&RangeResponse {
        header: Some(ResponseHeader {
            revision,
            ..ResponseHeader::default()
        }),
        kvs: kvs.to_vec(),
        ..RangeResponse::default()
    })
}

fn swapped(succeeded: bool) -> Act {
    answer(&TxnResponse {
        succeeded,
        ..TxnResponse::default()
    })
}

/// A watch that delivers these puts, and stays open.
fn events(pairs: &[KeyValue]) -> Act {
    let events = pairs.iter().cloned().map(|kv| Event {
        kv: Some(kv),
        ..Event::default()
    });
    let response = WatchResponse {
        events: events.collect(),
        ..WatchResponse::default()
    };
    Act {
        ending: None,
        ..answer(&response)
    }
}

fn compacted() -> Act {
    answer(&WatchResponse {
        canceled: true,
        compact_revision: 8,
        ..WatchResponse::default()
    })
}

async fn alone(acts: Vec<Act>) -> (Client, Stage) {
    let network = MemoryNetwork::default();
    let stage = member(&network, "a:1", acts).await;
    (client_with_timeout(&network, &["a:1"], 5 * SECOND), stage)
}

#[tokio::test(start_paused = true)]
async fn error_says_whether_the_write_may_have_been_applied() {
    let no_space = || refusal(8, "etcdserver: mvcc: database space exceeded");
    let no_leader = |count| (0..count).map(|_| refusal(UNAVAILABLE, NO_LEADER));
    for (acts, expected, words) in [
        (
            vec![refusal(7, "etcdserver: permission denied")],
            "not applied",
            "denied",
        ),
        (no_leader(1000).collect(), "not applied", "no leader"),
        (
            vec![timed_out(), found(2, &[])],
            "may have been",
            "timed out",
        ),
        (vec![no_space()], "may have been", "space"),
        (no_leader(3).collect(), "may have been", "deadline"),
    ] {
        let error = alone(acts).await.0.set("k", "v").await.unwrap_err();
        let text = error.to_string();
        assert!(text.contains(expected) && text.contains(words), "{text}");
    }
    let (elected, _) = alone(no_leader(20).chain([found(9, &[])]).collect()).await;
    assert_eq!(elected.set("k", "v").await.unwrap(), 9);

    let nobody = client(&MemoryNetwork::default(), &["a:1", "b:1"]);
    let Err(WriteError::NotApplied(error)) = nobody.set("k", "v").await else {
        panic!("nothing was sent");
    };
    assert!(
        error.to_string().contains("b:1: connection refused"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn update_settles_a_lost_response_only_if_it_can_be_sure() {
    let old = || found(5, &[pair("k", "1", 3)]);
    let next = |value| events(&[pair("k", value, 6)]);
    let again = [next("7"), found(6, &[pair("k", "7", 6)]), swapped(true)];
    for (acts, expected) in [
        (
            vec![old(), timed_out(), timed_out(), swapped(true)],
            Some("1+"),
        ),
        // Another client was first.
        (
            [old(), timed_out(), swapped(false)]
                .into_iter()
                .chain(again)
                .collect(),
            Some("7+"),
        ),
        (vec![old(), timed_out(), swapped(false), next("1+")], None),
        (vec![old(), timed_out(), swapped(false), compacted()], None),
        (vec![found(5, &[]), timed_out()], None),
    ] {
        let count = acts.len();
        let (client, stage) = alone(acts).await;
        let change = |old: Option<&KeyValue>| {
            Some(format!("{}+", old.map_or("", |it| it.value_str().unwrap())))
        };
        match (client.update("k", change).await, expected) {
            (Ok(Some(new)), Some(expected)) => assert_eq!(new, expected),
            (Err(WriteError::Unknown(_)), None) => {}
            other => panic!("{other:?}"),
        }
        assert_eq!(stage.lock().unwrap().heard.len(), count);
    }
}

#[tokio::test(start_paused = true)]
async fn mirror_lists_again_after_a_compaction_and_reports_a_refusal() {
    let (a, b) = (pair("p/a", "1", 2), pair("p/b", "2", 9));
    let denied = || refusal(7, "etcdserver: permission denied");
    let acts = vec![
        found(3, &[a]),
        compacted(),
        denied(),
        found(9, std::slice::from_ref(&b)),
    ];
    let mut mirror = alone(acts).await.0.mirror("p/").await.unwrap();
    assert_eq!(mirror.current().unwrap().revision(), 3);
    assert!(mirror.changed().await.is_err() && mirror.current().is_err());
    let now = mirror.changed().await.unwrap();
    assert_eq!((now.revision(), Vec::from_iter(now.iter())), (9, vec![&b]));
}

#[tokio::test(start_paused = true)]
async fn silent_member_is_left_within_seconds_and_used_again_once_it_responds() {
    let network = MemoryNetwork::default();
    // Like a frozen process, it accepts connections and reads nothing.
    let frozen = network.listen("a:1").await.unwrap();
    member(&network, "b:1", (0..12).map(|_| found(4, &[])).collect()).await;
    let (client, began) = (client(&network, &["a:1", "b:1"]), Instant::now());
    client.list("p/").to_vec().await.unwrap();
    for _ in 0..6 {
        client.set("k", "v").await.unwrap();
    }
    assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());

    drop(frozen);
    member(&network, "a:1", vec![found(77, &[])]).await;
    let mut revisions = Vec::new();
    while !revisions.contains(&77) {
        tokio::time::sleep(100 * SECOND).await;
        revisions.push(client.set("k", "v").await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn member_without_a_leader_is_asked_again_only_after_a_pause() {
    let network = MemoryNetwork::default();
    member(
        &network,
        "a:1",
        vec![refusal(UNAVAILABLE, NO_LEADER), found(77, &[])],
    )
    .await;
    member(&network, "b:1", (0..6).map(|_| found(4, &[])).collect()).await;
    let client = client(&network, &["a:1", "b:1"]);
    for _ in 0..6 {
        assert_eq!(client.set("k", "v").await.unwrap(), 4);
    }
    tokio::time::sleep(SECOND).await;
    assert_eq!(client.set("k", "v").await.unwrap(), 77);
}

#[tokio::test(start_paused = true)]
async fn quiet_watch_stays_at_a_live_member_and_leaves_a_silent_one() {
    let network = MemoryNetwork::default();
    let first = member(&network, "a:1", vec![events(&[pair("k", "1", 2)])]).await;
    let second = member(&network, "b:1", vec![events(&[pair("k", "2", 3)])]).await;
    let mut changes = client(&network, &["a:1", "b:1"]).watch_prefix_after("k", 1);
    assert_eq!(
        changes.next().await.unwrap().unwrap().into_pair().value,
        "1"
    );
    assert!(timeout(60 * SECOND, changes.next()).await.is_err());
    assert!(second.lock().unwrap().heard.is_empty());
    first.lock().unwrap().ignores_probes = true;
    let moved = timeout(5 * SECOND, changes.next()).await.unwrap();
    assert_eq!(moved.unwrap().unwrap().into_pair().value, "2");
}

#[tokio::test(start_paused = true)]
async fn watch_through_a_load_balancer_dials_again_when_its_member_goes_silent() {
    let network = MemoryNetwork::default();
    let acts = [("1", 2), ("2", 3)].map(|(value, at)| events(&[pair("k", value, at)]));
    let behind = member(&network, "service:1", acts.into()).await;
    let mut changes = client(&network, &["service:1"]).watch_prefix_after("k", 1);
    changes.next().await.unwrap().unwrap();
    assert!(timeout(60 * SECOND, changes.next()).await.is_err());
    behind.lock().unwrap().ignores_probes = true;
    assert!(timeout(3 * SECOND, changes.next()).await.is_err());
    let moved = timeout(5 * SECOND, changes.next()).await.unwrap();
    assert_eq!(moved.unwrap().unwrap().into_pair().value, "2");
}

#[tokio::test]
async fn bad_variables_are_named_before_anything_is_dialed() {
    for (name, value, words) in [
        (
            "ETCDCTL_ENDPOINTS",
            "a:1,b",
            "endpoint \"b\": expected host:port",
        ),
        ("ETCDCTL_ENDPOINTS", " , ", "no endpoint"),
        ("ETCDCTL_CERT", "client.crt", "ETCDCTL_KEY"),
        ("ETCDCTL_CACERT", "/missing/ca.crt", "/missing/ca.crt"),
        ("ETCDCTL_USER", "app", "a user name and a password"),
    ] {
        let read = |asked: &str| {
            (asked == name)
                .then(|| value.to_owned())
                .ok_or(VarError::NotPresent)
        };
        let connected = async { Options::from_variables(read)?.connect().await };
        let error = connected.await.err().unwrap().to_string();
        assert!(error.contains(words), "{error}");
    }
}
