//! Large messages wait their turn for memory, and slow clients can't keep it. `scripts/test memory` measures real use.

use crate::harness::http::{get, post};
use crate::harness::watching::{Watching, all};
use crate::harness::{Cluster, eventually};
use futures_util::future::join_all;
use quorate::config::{Config, MemoryLimit};
use quorate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate::proto::etcdserverpb::range_request::SortOrder;
use quorate::proto::etcdserverpb::request_op::Request;
use quorate::proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use quorate::proto::mvccpb::Event;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

const VALUE_BYTES: usize = 500_000;
const KEYS: usize = 40;

/// Starts one member whose memory limit allows 16 MiB for lists.
async fn limited() -> Cluster {
    let mut cluster = Cluster::new(1);
    let config = Config {
        memory_limit: MemoryLimit::Bytes(64 << 20),
        ..cluster.config(0)
    };
    cluster.start_with(0, config);
    cluster.gets_all_features(0).await;
    cluster.put(0, "small", "1").await;
    cluster
}

/// Writes 20 MB at once on one connection, although only two of these requests fit in memory.
async fn fill(cluster: &Cluster) {
    let kv = cluster.kv(0);
    let puts = (0..KEYS).map(async |number| {
        let request = PutRequest {
            key: format!("k{number:02}").into(),
            value: vec![7; VALUE_BYTES].into(),
            ..PutRequest::default()
        };
        kv.clone().put(request).await.unwrap();
    });
    join_all(puts).await;
}

fn first(limit: i64) -> RangeRequest {
    RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        limit,
        ..RangeRequest::default()
    }
}

async fn list(cluster: &Cluster, request: RangeRequest) -> Result<RangeResponse, Status> {
    let mut kv = cluster.kv(0).max_decoding_message_size(usize::MAX);
    Ok(kv.range(request).await?.into_inner())
}

/// The sum over all labels.
async fn metric(cluster: &Cluster, name: &str) -> u64 {
    let page = get(cluster, 0, "/metrics").await.body;
    let lines = page.lines().filter(|line| line.starts_with(name));
    let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
    values.reduce(|a, b| a + b).unwrap()
}

async fn all_is_returned(cluster: &Cluster) {
    eventually("all reservations to end", async || {
        (metric(cluster, "quorate_memory_reserved_bytes").await == 0).then_some(())
    })
    .await;
}

async fn start_post(
    cluster: &Cluster,
    path: &str,
    length: usize,
    body: &str,
) -> quorate::env::Stream {
    let mut stream = cluster.connect(0).await;
    let request =
        format!("POST {path} HTTP/1.1\r\nhost: member\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.unwrap();
    eventually("a reservation", async || {
        (metric(cluster, "quorate_memory_reserved_bytes").await > 0).then_some(())
    })
    .await;
    stream
}

#[tokio::test]
async fn lists_that_fit_only_one_at_a_time_all_finish() {
    let cluster = limited().await;
    fill(&cluster).await;
    for page in join_all((0..8).map(|_| list(&cluster, first(20)))).await {
        let page = page.unwrap();
        assert_eq!((page.kvs.len(), page.more, page.count), (20, true, 40));
        assert!(page.kvs.iter().all(|kv| kv.value.len() == VALUE_BYTES));
    }
    all_is_returned(&cluster).await;
}

#[tokio::test]
async fn delete_whose_first_values_are_tiny_reserves_its_whole_reply() {
    let cluster = limited().await;
    fill(&cluster).await;
    for number in 0..4 {
        cluster.put(0, &format!("k0-{number}"), "tiny").await;
    }
    let delete = DeleteRangeRequest {
        key: "k0".into(),
        range_end: "k1".into(),
        prev_kv: true,
    };
    cluster.gates[0].hang();
    let mut kv = cluster.kv(0).max_decoding_message_size(usize::MAX);
    let deleting = tokio::spawn(async move { kv.delete_range(delete).await });
    eventually("the reservation", async || {
        let reserved = metric(&cluster, "quorate_memory_reserved_bytes").await;
        (reserved >= 10 * VALUE_BYTES as u64).then_some(())
    })
    .await;
    cluster.gates[0].release();
    assert_eq!(deleting.await.unwrap().unwrap().into_inner().deleted, 14);
}

#[tokio::test]
async fn response_that_can_never_fit_is_rejected_with_the_limit() {
    let cluster = limited().await;
    fill(&cluster).await;
    let operation = RequestOp {
        request: Some(Request::RequestRange(first(1))),
    };
    let txn = TxnRequest {
        success: vec![operation; 100],
        ..TxnRequest::default()
    };
    for status in [
        list(&cluster, first(0)).await.map(drop),
        cluster.kv(0).txn(txn).await.map(drop),
    ] {
        let status = status.unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(
            status.message().contains("limit of 64 MiB") && status.message().contains("in pages"),
            "{status}"
        );
    }
    for (limit, status) in [(30, 200), (0, 429)] {
        let request = format!(r#"{{"key":"aw==","range_end":"bA==","limit":{limit}}}"#);
        assert_eq!(
            post(&cluster, 0, "/v3/kv/range", &request).await.status,
            status
        );
    }

    // These scan the same keys, but keep little.
    let keys = RangeRequest {
        keys_only: true,
        ..first(0)
    };
    assert_eq!(list(&cluster, keys).await.unwrap().kvs.len(), KEYS);
    let last = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        ..first(1)
    };
    assert_eq!(list(&cluster, last).await.unwrap().kvs[0].key, "k39");
    all_is_returned(&cluster).await;
}

#[tokio::test]
async fn stalled_reader_is_cut_off_when_another_list_waits() {
    let cluster = limited().await;
    fill(&cluster).await;
    let body = r#"{"key":"aw==","range_end":"bA==","limit":24}"#;
    let mut stalled = start_post(&cluster, "/v3/kv/range", body.len(), body).await;
    stalled.read_u8().await.unwrap();
    cluster.put(0, "small", "2").await;
    assert_eq!(
        cluster.get(0, "k00", false).await.unwrap().len(),
        VALUE_BYTES
    );
    assert_eq!(metric(&cluster, "quorate_memory_evictions_total").await, 0);

    assert_eq!(list(&cluster, first(20)).await.unwrap().kvs.len(), 20);
    assert_eq!(metric(&cluster, "quorate_memory_evictions_total").await, 1);
    let mut received = String::new();
    let rest = tokio::time::timeout(
        crate::harness::TIMEOUT,
        stalled.read_to_string(&mut received),
    );
    assert!(rest.await.unwrap().unwrap() < 24 * VALUE_BYTES);
    assert!(received.contains("content-length: 1600"));
    all_is_returned(&cluster).await;
}

#[tokio::test]
async fn write_that_returns_large_values_waits_for_memory() {
    let cluster = limited().await;
    fill(&cluster).await;
    let body = r#"{"key":"aw==","range_end":"bA==","limit":24}"#;
    let mut stalled = start_post(&cluster, "/v3/kv/range", body.len(), body).await;
    stalled.read_u8().await.unwrap();
    let put = PutRequest {
        key: "small".into(),
        ..PutRequest::default()
    };
    let operations = [Request::RequestPut(put), Request::RequestRange(first(20))];
    let txn = TxnRequest {
        success: operations.map(|it| RequestOp { request: Some(it) }).into(),
        ..TxnRequest::default()
    };
    let mut kv = cluster.kv(0).max_decoding_message_size(usize::MAX);
    assert_eq!(kv.txn(txn).await.unwrap().into_inner().responses.len(), 2);
    assert_eq!(metric(&cluster, "quorate_memory_evictions_total").await, 1);
    all_is_returned(&cluster).await;
}

#[tokio::test]
async fn stalled_upload_is_cut_off_when_other_writes_wait() {
    let cluster = limited().await;
    let mut stalled = start_post(&cluster, "/v3/kv/put", 1_000_000, &" ".repeat(40_000)).await;
    fill(&cluster).await;
    let mut status = [0; 12];
    stalled.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 503");
    all_is_returned(&cluster).await;
}

#[tokio::test]
async fn watcher_gets_every_event_although_stalled_ones_hold_the_memory() {
    let cluster = limited().await;
    let open = async || {
        let mut watching = Watching::open(&cluster, 0).await;
        watching
            .create(WatchCreateRequest {
                start_revision: 3,
                ..all()
            })
            .await;
        assert!(watching.next().await.created);
        watching
    };
    let stalled = [open().await, open().await];
    let mut reading = open().await;
    let (live, ()) = tokio::join!(reading.events(KEYS), fill(&cluster));
    let revisions = live
        .iter()
        .map(|event| event.kv.as_ref().unwrap().mod_revision);
    assert_eq!(revisions.collect::<Vec<_>>(), (3..43).collect::<Vec<_>>());
    let stalled = (stalled, open().await, open().await);
    assert!(open().await.events(KEYS).await == live);
    eventually("an eviction", async || {
        (metric(&cluster, "quorate_memory_evictions_total").await > 0).then_some(())
    })
    .await;
    drop(stalled);
    all_is_returned(&cluster).await;
}

fn delete_before(end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: "k".into(),
        range_end: end.into(),
        ..DeleteRangeRequest::default()
    }
}

fn txn_of(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let operations = requests
        .into_iter()
        .map(|it| RequestOp { request: Some(it) });
    TxnRequest {
        success: operations.collect(),
        ..TxnRequest::default()
    }
}

fn reading_back(times: usize) -> TxnRequest {
    let put = Request::RequestPut(PutRequest {
        key: "new".into(),
        value: vec![7; VALUE_BYTES].into(),
        ..PutRequest::default()
    });
    let get = Request::RequestRange(RangeRequest {
        key: "new".into(),
        ..RangeRequest::default()
    });
    txn_of([put].into_iter().chain(vec![get; times]))
}

fn keeping_values(keys: usize) -> TxnRequest {
    txn_of((0..keys).map(|number| {
        Request::RequestPut(PutRequest {
            key: format!("k{number:02}").into(),
            ignore_value: true,
            ..PutRequest::default()
        })
    }))
}

#[tokio::test]
async fn write_whose_reply_can_never_fit_is_rejected_and_changes_nothing() {
    let cluster = limited().await;
    fill(&cluster).await;
    let mut kv = cluster.kv(0).max_decoding_message_size(usize::MAX);
    let revision = async || {
        list(&cluster, first(1))
            .await
            .unwrap()
            .header
            .unwrap()
            .revision
    };
    let before = revision().await;
    kv.compact(CompactionRequest {
        revision: before,
        physical: false,
    })
    .await
    .unwrap();
    let with_put = |read: RangeRequest, times| {
        let put = Request::RequestPut(PutRequest {
            key: "small".into(),
            ..PutRequest::default()
        });
        txn_of(std::iter::repeat_n(Request::RequestRange(read), times).chain([put]))
    };
    let returning = DeleteRangeRequest {
        prev_kv: true,
        ..delete_before("l")
    };
    let delete = txn_of([Request::RequestDeleteRange(returning.clone())]);
    let single = RangeRequest {
        key: "k00".into(),
        ..RangeRequest::default()
    };
    for outcome in [
        kv.delete_range(returning).await.map(drop),
        kv.txn(reading_back(40)).await.map(drop),
        kv.txn(txn_of([Request::RequestTxn(delete.clone())]))
            .await
            .map(drop),
        kv.txn(with_put(first(0), 2)).await.map(drop),
        kv.txn(with_put(single, 100)).await.map(drop),
    ] {
        let status = outcome.unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().contains("limit of 64 MiB"), "{status}");
    }
    assert_eq!(revision().await, before);

    // These name the same keys, but need little.
    for txn in [
        TxnRequest {
            failure: delete.success,
            ..TxnRequest::default()
        },
        with_put(
            RangeRequest {
                keys_only: true,
                ..first(0)
            },
            2,
        ),
        with_put(first(17), 1),
        reading_back(17),
        keeping_values(KEYS),
    ] {
        kv.txn(txn).await.unwrap();
    }
    let deleted = kv.delete_range(delete_before("l")).await.unwrap();
    assert_eq!(deleted.into_inner().deleted, 40);
    all_is_returned(&cluster).await;
}

fn put_of(key: &str) -> Request {
    Request::RequestPut(PutRequest {
        key: key.to_owned().into(),
        ..PutRequest::default()
    })
}

/// Puts `key` if it is new, and otherwise runs `failure`.
fn if_new(key: &str, failure: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest {
        compare: vec![Compare {
            key: key.to_owned().into(),
            target_union: Some(TargetUnion::Version(0)),
            ..Compare::default()
        }],
        failure: txn_of(failure).success,
        ..txn_of([put_of(key)])
    }
}

fn send(cluster: &Cluster, txn: TxnRequest) -> JoinHandle<Result<TxnResponse, Status>> {
    let mut kv = cluster.kv(0).max_decoding_message_size(usize::MAX);
    tokio::spawn(async move { Ok(kv.txn(txn).await?.into_inner()) })
}

async fn metric_reaches(cluster: &Cluster, name: &str, value: u64) {
    eventually(name, async || {
        (metric(cluster, name).await == value).then_some(())
    })
    .await;
}

/// Sends [`if_new`] so that `key` is new when the transaction is admitted, but not when it is applied.
async fn lose_race(
    cluster: &Cluster,
    key: &str,
    failure: Vec<Request>,
) -> Result<TxnResponse, Status> {
    cluster.gates[0].hang();
    let winner = send(cluster, txn_of([put_of(key)]));
    metric_reaches(cluster, "etcd_server_proposals_pending", 1).await;
    let loser = send(cluster, if_new(key, failure));
    metric_reaches(cluster, "etcd_server_proposals_pending", 2).await;
    cluster.gates[0].release();
    winner.await.unwrap().unwrap();
    loser.await.unwrap()
}

#[tokio::test]
async fn limit_holds_for_the_branch_that_a_race_chooses() {
    let cluster = limited().await;
    fill(&cluster).await;
    let list = |limit| Request::RequestRange(first(limit));
    let won = send(&cluster, if_new("a", [list(0)])).await.unwrap();
    assert!(won.unwrap().succeeded);
    let fits = lose_race(&cluster, "b", vec![list(20)]).await.unwrap();
    assert!(!fits.succeeded && prost::Message::encoded_len(&fits) > 20 * VALUE_BYTES);

    let nested = Request::RequestTxn(txn_of([list(0)]));
    for (key, failure) in [("c", list(0)), ("d", nested)] {
        let status = lose_race(&cluster, key, vec![failure])
            .await
            .map(drop)
            .unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        assert!(status.message().contains("changed nothing"), "{status}");
    }

    let delete = Request::RequestDeleteRange(DeleteRangeRequest {
        prev_kv: true,
        ..delete_before("l")
    });
    for (key, failure) in [("e", vec![put_of("written"), list(0)]), ("f", vec![delete])] {
        let status = lose_race(&cluster, key, failure)
            .await
            .map(drop)
            .unwrap_err();
        assert_eq!(status.code(), Code::Unknown, "{status}");
        assert!(
            status.message().contains("the write was applied"),
            "{status}"
        );
    }
    assert!(cluster.get(0, "written", false).await.is_some());
    assert_eq!(self::list(&cluster, first(1)).await.unwrap().count, 0);
    all_is_returned(&cluster).await;
}

#[tokio::test]
async fn long_compares_enter_the_log_one_at_a_time_and_other_writes_pass_them() {
    let cluster = limited().await;
    fill(&cluster).await;
    let compare = Compare {
        key: "k".into(),
        range_end: "l".into(),
        result: CompareResult::NotEqual.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value("other".into())),
    };
    let long = TxnRequest {
        compare: vec![compare; 128],
        ..txn_of([put_of("long")])
    };
    cluster.gates[0].hang();
    let long = [(); 4].map(|()| send(&cluster, long.clone()));
    metric_reaches(&cluster, "quorate_long_reads_pending", 3).await;
    let quiet = send(&cluster, if_new("quiet", []));
    metric_reaches(&cluster, "etcd_server_proposals_pending", 2).await;
    cluster.gates[0].release();
    let revision = |it: TxnResponse| it.succeeded.then(|| it.header.unwrap().revision).unwrap();
    let quiet = revision(quiet.await.unwrap().unwrap());
    let long = join_all(long)
        .await
        .into_iter()
        .map(|it| revision(it.unwrap().unwrap()));
    assert_eq!(long.filter(|it| *it > quiet).count(), 3);
}

#[tokio::test]
async fn deletes_of_many_keys_take_turns_and_other_writes_pass_them() {
    // The long election timeout also gives requests more time, which they need while the disk hangs.
    let cluster = Cluster::started_with_slow_elections(1);
    cluster.gets_all_features(0).await;
    for batch in 0..10 {
        let puts = (0..128).map(|it| put_of(&format!("k{batch}/{it}")));
        send(&cluster, txn_of(puts)).await.unwrap().unwrap();
    }
    cluster.gates[0].hang();
    // 25 of these cover 32,000 keys.
    let kv = cluster.kv(0);
    let deletes = Vec::from_iter((0..28).map(|number| {
        let (mut kv, delete) = (kv.clone(), delete_before("l"));
        tokio::spawn(async move {
            let in_txn = txn_of([Request::RequestDeleteRange(delete.clone())]);
            match number % 2 {
                0 => kv.delete_range(delete).await.map(drop),
                _ => kv.txn(in_txn).await.map(drop),
            }
        })
    }));
    metric_reaches(&cluster, "etcd_server_proposals_pending", 25).await;
    metric_reaches(&cluster, "quorate_long_reads_pending", 3).await;
    let quiet = send(&cluster, txn_of([put_of("quiet")]));
    metric_reaches(&cluster, "etcd_server_proposals_pending", 26).await;
    cluster.gates[0].release();
    quiet.await.unwrap().unwrap();
    for deleted in join_all(deletes).await {
        deleted.unwrap().unwrap();
    }
}

#[tokio::test]
async fn previous_values_beyond_the_limit_reach_every_kind_of_watcher() {
    let cluster = limited().await;
    fill(&cluster).await;
    let live = [
        watch_previous(&cluster, 0, false).await,
        watch_previous(&cluster, 0, true).await,
    ];
    let deleted = cluster.kv(0).delete_range(delete_before("l")).await;
    let revision = deleted.unwrap().into_inner().header.unwrap().revision;
    let check = async |mut watching| {
        let events = one_response(&mut watching).await;
        let sizes = events
            .iter()
            .map(|it| it.prev_kv.as_ref().unwrap().value.len());
        assert!(sizes.eq([VALUE_BYTES; KEYS]));
    };
    join_all(live.map(&check)).await;
    for fragment in [false, true] {
        check(watch_previous(&cluster, revision, fragment).await).await;
    }

    let body = format!(
        r#"{{"create_request":{{"key":"aw==","range_end":"bA==","prev_kv":true,"start_revision":{revision}}}}}"#
    );
    let mut stream = cluster.connect(0).await;
    // HTTP/1.0 has no chunks.
    let request = format!(
        "POST /v3/watch HTTP/1.0\r\nhost: member\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut lines = tokio::io::BufReader::new(stream).lines();
    while !lines
        .next_line()
        .await
        .unwrap()
        .unwrap()
        .contains("created")
    {}
    let json: serde_json::Value =
        serde_json::from_str(&lines.next_line().await.unwrap().unwrap()).unwrap();
    assert_eq!(json["result"]["events"].as_array().unwrap().len(), KEYS);
    all_is_returned(&cluster).await;
}

async fn watch_previous(cluster: &Cluster, start_revision: i64, fragment: bool) -> Watching {
    let mut watching = Watching::open(cluster, 0).await;
    watching
        .create(WatchCreateRequest {
            prev_kv: true,
            start_revision,
            fragment,
            ..all()
        })
        .await;
    assert!(watching.next().await.created);
    watching
}

async fn one_response(watching: &mut Watching) -> Vec<Event> {
    let mut events = Vec::new();
    loop {
        let response = watching.next().await;
        events.extend(response.events);
        if !response.fragment {
            return events;
        }
    }
}

#[tokio::test]
async fn keys_beyond_the_limit_are_deleted_in_one_revision() {
    const MANY: usize = 2000;
    let cluster = limited().await;
    let key = |number: usize| format!("k{number:02000}");
    for lease in [0, 7] {
        if lease != 0 {
            cluster
                .lease(0)
                .lease_grant(LeaseGrantRequest {
                    id: lease,
                    ttl: 600,
                })
                .await
                .unwrap();
        }
        for first in (0..MANY).step_by(100) {
            let put = |number| {
                Request::RequestPut(PutRequest {
                    key: key(number).into(),
                    lease,
                    ..PutRequest::default()
                })
            };
            cluster
                .kv(0)
                .txn(txn_of((first..first + 100).map(put)))
                .await
                .unwrap();
        }
        let mut watching = watch_previous(&cluster, 0, lease == 0).await;
        let header = match lease {
            0 => {
                cluster
                    .kv(0)
                    .delete_range(delete_before("l"))
                    .await
                    .unwrap()
                    .into_inner()
                    .header
            }
            id => {
                cluster
                    .lease(0)
                    .lease_revoke(LeaseRevokeRequest { id })
                    .await
                    .unwrap()
                    .into_inner()
                    .header
            }
        };
        let events = one_response(&mut watching).await;
        assert_eq!(events.len(), MANY);
        for (number, event) in events.into_iter().enumerate() {
            assert_eq!(event.kv.unwrap().mod_revision, header.unwrap().revision);
            assert_eq!(event.prev_kv.unwrap().key, key(number));
        }
        assert_eq!(list(&cluster, first(0)).await.unwrap().count, 0);
        cluster.put(0, "small", "2").await;
        assert_eq!(one_response(&mut watching).await.len(), 1);
    }
    all_is_returned(&cluster).await;
}
