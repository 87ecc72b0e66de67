//! An overloaded member rejects requests immediately, or drops them at their deadline.

use crate::harness::http::get;
use crate::harness::{Cluster, eventually};
use quorate::config::Config;
use quorate::proto::etcdserverpb::watch_request::RequestUnion;
use quorate::proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

/// Starts three members and stops the followers. Returns the remaining member once it has stepped down.
async fn alone(election_timeout: Duration) -> (Cluster, usize) {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        let config = Config {
            election_timeout,
            ..cluster.config(number)
        };
        cluster.start_with(number, config);
    }
    cluster.put(0, "before", "1").await;
    let left = cluster.leader().await;
    for number in (0..3).filter(|number| *number != left) {
        cluster.stop(number);
    }
    eventually("the leader to step down", async || {
        (cluster.inspect(left).await?.leader == 0).then_some(())
    })
    .await;
    (cluster, left)
}

fn complete(cluster: &mut Cluster, left: usize) {
    for number in (0..3).filter(|number| *number != left) {
        cluster.start(number);
    }
}

/// Sends a put through the JSON gateway, so that only the server enforces the deadline. Returns the raw response.
async fn put_within(cluster: &Cluster, number: usize, timeout: &str) -> String {
    let body = r#"{"key":"bGF0ZQ==","value":"MQ=="}"#;
    let request = format!(
        "POST /v3/kv/put HTTP/1.1\r\nhost: member\r\nconnection: close\r\n\
         grpc-timeout: {timeout}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = cluster.connect(number).await;
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn expired_request_is_not_proposed() {
    // The put must expire within two election timeouts, after which the member rejects it for lack of a quorum.
    let (mut cluster, left) = alone(Duration::from_secs(3)).await;
    let answer = put_within(&cluster, left, "300m").await;
    assert!(answer.starts_with("HTTP/1.1 504"), "{answer}");
    assert!(
        answer.contains("etcdserver: context deadline exceeded"),
        "{answer}"
    );
    complete(&mut cluster, left);
    // A later put succeeds, so the expired one would have been applied by now if it were still queued.
    cluster.put(left, "after", "2").await;
    assert_eq!(cluster.get(left, "late", false).await, None);
    let kept = cluster.get(left, "before", false).await;
    assert_eq!(kept.as_deref(), Some("1"));
}

async fn measured(cluster: &Cluster, number: usize, series: &str) -> f64 {
    let page = get(cluster, number, "/metrics").await.body;
    let line = page.lines().find_map(|line| line.strip_prefix(series));
    line.unwrap_or_else(|| panic!("no {series}"))
        .trim()
        .parse()
        .unwrap()
}

#[tokio::test]
async fn full_queue_rejects_requests_immediately_and_counts_them() {
    // The proposal queue holds 64 MiB, and one or two batches leave it before it fills up. This many puts overflow it.
    const PUTS: usize = 80;
    const REFUSED: usize = 8;
    // After two election timeouts the member refuses everything for lack of a quorum. The puts must arrive before that.
    let (mut cluster, left) = alone(Duration::from_secs(4)).await;
    let kv = cluster.kv(left);
    let mut puts = JoinSet::new();
    for number in 0..PUTS {
        let mut kv = kv.clone();
        puts.spawn(async move {
            let request = PutRequest {
                key: format!("key-{number}").into(),
                value: vec![b'x'; 1 << 20].into(),
                ..PutRequest::default()
            };
            kv.put(request).await
        });
    }
    // Queued puts take at least five seconds to time out, so the first responses are rejections.
    for _ in 0..REFUSED {
        let refused = puts.join_next().await.unwrap().unwrap().unwrap_err();
        assert_eq!(refused.code(), Code::Unknown, "{refused:?}");
        assert_eq!(refused.message(), "etcdserver: too many requests");
    }
    let rejected = measured(&cluster, left, "quorate_requests_rejected_total").await;
    assert!(rejected >= 8.0, "{rejected}");
    let bytes = measured(&cluster, left, "quorate_proposals_queued_bytes").await;
    assert!(bytes > 60e6, "{bytes}");
    let waiting = r#"quorate_queue_length{queue="proposals"}"#;
    let waiting = measured(&cluster, left, waiting).await;
    assert!(waiting >= 60.0, "{waiting}");
    complete(&mut cluster, left);
    cluster.put(left, "after", "2").await;
    while let Some(put) = puts.join_next().await {
        // Every put must return, whether it was applied, rejected or timed out.
        let _answer = put.unwrap();
    }
    let waiting = r#"quorate_queue_length{queue="proposals"}"#;
    assert_eq!(measured(&cluster, left, waiting).await, 0.0);
}

#[tokio::test]
async fn max_concurrent_streams_limits_the_calls_on_a_connection() {
    let mut cluster = Cluster::new(1);
    let config = Config {
        max_concurrent_streams: Some(1),
        ..cluster.config(0)
    };
    cluster.start_with(0, config);
    cluster.put(0, "before", "1").await;
    let watch = cluster.watch(0);
    let open = || {
        let mut watch = watch.clone();
        let question = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key: "k".into(),
                ..WatchCreateRequest::default()
            })),
        };
        async move {
            // The stream stays open as long as the sender exists.
            let (questions, asked) = mpsc::channel(1);
            questions.send(question).await.unwrap();
            let answers = watch.watch(ReceiverStream::new(asked)).await.unwrap();
            (questions, answers)
        }
    };
    let first = open().await;
    let waits = tokio::time::timeout(Duration::from_millis(300), open()).await;
    assert!(waits.is_err(), "a second stream was opened");
    drop(first);
    open().await;
}

#[tokio::test]
async fn oversized_metadata_fails_only_that_call_with_an_error_naming_the_limit() {
    let cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    let mut kv = cluster.kv(0);
    let mut get = async |bytes| {
        let mut request = tonic::Request::new(crate::harness::auth::get("a"));
        let value = "x".repeat(bytes).parse().unwrap();
        request.metadata_mut().insert("baggage", value);
        kv.range(request).await
    };
    let refusal = get(3_000_000).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(
        refusal.message().ends_with("the limit is 1048576"),
        "{refusal}"
    );
    for bytes in [16_000, 70_000, 1_000_000] {
        assert_eq!(get(bytes).await.unwrap().get_ref().count, 1);
    }
}
