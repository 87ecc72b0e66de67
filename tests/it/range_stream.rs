//! `KV.RangeStream`, which splits a `Range` response into several messages.

use crate::harness::{Cluster, eventually, http};
use prost::Message;
use quorate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, request_op::Request,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::fmt::Write;
use tonic::{Code, Status};

const OPEN_VIEWS: &str = "etcd_mvcc_db_open_read_transactions";

fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..RangeRequest::default()
    }
}

fn all() -> RangeRequest {
    range("\0", "\0")
}

async fn stream(cluster: &Cluster, request: RangeRequest) -> Result<Vec<RangeResponse>, Status> {
    let mut kv = cluster.kv(0).max_decoding_message_size(usize::MAX);
    let mut messages = kv.range_stream(request).await?.into_inner();
    let mut all = Vec::new();
    while let Some(message) = messages.message().await? {
        all.push(message.range_response.unwrap());
    }
    Ok(all)
}

/// Merges the messages as clients do. In protobuf, decoding concatenated messages merges them.
fn merged(messages: &[RangeResponse]) -> RangeResponse {
    let bytes: Vec<u8> = messages.iter().flat_map(Message::encode_to_vec).collect();
    RangeResponse::decode(&bytes[..]).unwrap()
}

/// Puts the keys `k-00000`, `k-00001`, ... with values of `value_bytes` bytes, a hundred in each transaction.
async fn fill(cluster: &Cluster, keys: usize, value_bytes: usize) {
    let put = |number: usize| RequestOp {
        request: Some(Request::RequestPut(PutRequest {
            key: format!("k-{number:05}").into(),
            value: vec![b'v'; value_bytes].into(),
            ..PutRequest::default()
        })),
    };
    cluster.put(0, "first", "1").await;
    for first in (0..keys).step_by(100) {
        let txn = TxnRequest {
            success: (first..keys.min(first + 100)).map(put).collect(),
            ..TxnRequest::default()
        };
        cluster.kv(0).txn(txn).await.unwrap();
    }
}

fn key(random: &mut StdRng) -> String {
    let mut key = String::from("k");
    for _ in 0..random.random_range(0..4) {
        write!(key, "{}", random.random_range(0..6)).unwrap();
    }
    key
}

fn random_range(random: &mut StdRng, compacted: i64, latest: i64) -> RangeRequest {
    let end = match random.random_range(0..6) {
        0 => String::new(),
        1 => "\0".to_owned(),
        2 => key(random),
        _ => "l".to_owned(),
    };
    let request = RangeRequest {
        limit: match random.random_range(0..3) {
            0 => 0,
            1 => random.random_range(-1..30),
            _ => random.random_range(0..300),
        },
        revision: match random.random_range(0..4) {
            0 => random.random_range(compacted.max(1)..=latest),
            1 => [latest, latest + 1, compacted - 1][random.random_range(0..3)],
            _ => 0,
        },
        serializable: random.random(),
        keys_only: random.random_ratio(1, 5),
        count_only: random.random_ratio(1, 10),
        sort_order: random.random_range(0..2),
        ..range(&key(random), &end)
    };
    // Any sort target is valid if there is no sort order.
    RangeRequest {
        sort_target: match request.sort_order {
            0 => random.random_range(0..10) - 5,
            _ => 0,
        }
        .max(0),
        ..request
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn merged_messages_equal_the_range_response() {
    let cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    let mut kv = cluster.kv(0);
    let mut random = StdRng::seed_from_u64(37);
    let mut compacted = 0;
    let (mut several, mut cut, mut refused, mut old) = (0, 0, 0, 0);
    for round in 0..600 {
        // Build a history with old and current versions, deleted keys, and values of many sizes.
        while round % 10 == 0 && random.random_ratio(15, 16) {
            let key = key(&mut random).into();
            if random.random_ratio(1, 5) {
                let request = DeleteRangeRequest {
                    key,
                    ..DeleteRangeRequest::default()
                };
                kv.delete_range(request).await.unwrap();
            } else {
                let bytes = [0, 10, 100, 5000, 30_000][random.random_range(0..5)];
                let request = PutRequest {
                    key,
                    value: vec![b'v'; bytes].into(),
                    ..PutRequest::default()
                };
                kv.put(request).await.unwrap();
            }
        }
        let latest = kv.range(range("a", "")).await.unwrap().into_inner();
        let latest = latest.header.unwrap().revision;
        if round % 200 == 199 {
            compacted = latest - 100;
            let request = CompactionRequest {
                revision: compacted,
                physical: false,
            };
            kv.compact(request).await.unwrap();
        }
        let request = random_range(&mut random, compacted, latest);
        let whole = kv.range(request.clone()).await;
        let messages = stream(&cluster, request.clone()).await;
        let (whole, messages) = match (whole, messages) {
            (Ok(whole), Ok(messages)) => (whole.into_inner(), messages),
            (Err(whole), Err(streamed)) => {
                assert_eq!(whole.code(), streamed.code(), "{request:?}");
                assert_eq!(whole.message(), streamed.message(), "{request:?}");
                refused += 1;
                continue;
            }
            (whole, streamed) => panic!("{request:?}: {whole:?} and {streamed:?}"),
        };
        assert_eq!(merged(&messages), whole, "{request:?}");
        let (last, before) = messages.split_last().unwrap();
        assert!(last.header.is_some());
        for message in before {
            let pairs_alone = RangeResponse {
                kvs: message.kvs.clone(),
                ..RangeResponse::default()
            };
            assert!(!message.kvs.is_empty());
            assert_eq!(*message, pairs_alone, "{request:?}");
        }
        assert!(!last.kvs.is_empty() || before.is_empty(), "{request:?}");
        several += usize::from(!before.is_empty());
        cut += usize::from(last.more);
        old += usize::from(request.revision > 0 && request.revision < latest);
    }
    // Check that the random requests covered every case.
    let seen = [several, cut, refused, old];
    assert!(seen.iter().all(|kind| *kind >= 20), "{seen:?}");
}

#[tokio::test]
async fn unsupported_requests_return_etcds_errors() {
    let cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    let ordered = |order: SortOrder, target: SortTarget| RangeRequest {
        sort_order: order.into(),
        sort_target: target.into(),
        ..all()
    };
    let order = (
        Code::Unimplemented,
        "RangeStream does not support custom sort orders",
    );
    let filter = (
        Code::Unimplemented,
        "RangeStream does not support revision filters",
    );
    let invalid = |text| (Code::InvalidArgument, text);
    let filtered = |change: fn(&mut RangeRequest)| {
        let mut request = all();
        change(&mut request);
        request
    };
    for (request, (code, text)) in [
        (
            RangeRequest::default(),
            invalid("etcdserver: key is not provided"),
        ),
        (
            filtered(|request| request.sort_target = 9),
            invalid("etcdserver: invalid sort option"),
        ),
        (ordered(SortOrder::Descend, SortTarget::Key), order),
        (ordered(SortOrder::Ascend, SortTarget::Mod), order),
        (filtered(|request| request.min_mod_revision = 1), filter),
        (filtered(|request| request.max_mod_revision = -1), filter),
        (filtered(|request| request.min_create_revision = 1), filter),
        (filtered(|request| request.max_create_revision = 1), filter),
    ] {
        let refused = stream(&cluster, request.clone()).await.unwrap_err();
        assert_eq!(
            (refused.code(), refused.message()),
            (code, text),
            "{request:?}"
        );
    }
    // Without a sort order, the sort target is accepted and ignored.
    let request = ordered(SortOrder::None, SortTarget::Value);
    assert_eq!(stream(&cluster, request).await.unwrap()[0].count, 1);
}

/// Concurrent writes, deletes and compactions must not affect the stream.
#[tokio::test]
async fn stream_returns_the_state_from_when_it_started() {
    let cluster = Cluster::started(1);
    fill(&cluster, 4000, 1000).await;
    let mut kv = cluster.kv(0);
    let expected = kv.clone().max_decoding_message_size(usize::MAX);
    let expected = expected.clone().range(all()).await.unwrap().into_inner();
    let mut messages = kv.range_stream(all()).await.unwrap().into_inner();
    let first = messages.message().await.unwrap().unwrap();
    let mut seen = vec![first.range_response.unwrap()];
    assert!(seen[0].kvs.len() <= 10, "the first message must be small");
    cluster.put(0, "k-03000", "new").await;
    let request = DeleteRangeRequest {
        key: "k-02".into(),
        range_end: "k-03".into(),
        ..DeleteRangeRequest::default()
    };
    let deleted = kv.delete_range(request).await.unwrap().into_inner();
    assert_eq!(deleted.deleted, 1000);
    let request = CompactionRequest {
        revision: deleted.header.unwrap().revision,
        physical: true,
    };
    kv.compact(request).await.unwrap();
    while let Some(message) = messages.message().await.unwrap() {
        seen.push(message.range_response.unwrap());
    }
    assert!(seen.len() > 10, "{} messages of 4 MB", seen.len());
    assert_eq!(merged(&seen), expected);
}

#[tokio::test]
async fn cancelled_streams_release_their_read_views() {
    let cluster = Cluster::started(1);
    fill(&cluster, 8000, 1000).await;
    let open_views = async || {
        let page = http::get(&cluster, 0, "/metrics").await.body;
        let line = page.lines().find(|line| line.starts_with(OPEN_VIEWS));
        line.unwrap().rsplit_once(' ').unwrap().1.to_owned()
    };
    assert_eq!(open_views().await, "0");
    let sent = async || {
        let page = http::get(&cluster, 0, "/metrics").await.body;
        let name = "grpc_server_msg_sent_total{grpc_method=\"RangeStream\",";
        let line = page.lines().find(|line| line.starts_with(name));
        let sent = line.unwrap().rsplit_once(' ').unwrap().1;
        sent.parse::<usize>().unwrap()
    };
    // Three clients read only the first message, so flow control holds back the rest.
    let mut streams = Vec::new();
    for _ in 0..3 {
        let mut kv = cluster.kv(0);
        let mut messages = kv.range_stream(all()).await.unwrap().into_inner();
        messages.message().await.unwrap().unwrap();
        streams.push(messages);
    }
    // Meanwhile, another client can read a whole stream.
    let whole = stream(&cluster, all()).await.unwrap().len();
    let held = sent().await - whole;
    assert!(
        held < 3 * whole / 2,
        "{held} messages were sent, out of 3 * {whole}"
    );
    assert_eq!(open_views().await, "3");
    drop(streams);
    eventually("the views to be released", async || {
        (open_views().await == "0").then_some(())
    })
    .await;
}
