//! Tests of which calls are retried, and on which member.

use super::member::{Act, CUT_SHORT, Stage, UNAVAILABLE, client, client_with_timeout, member};
use crate::ClientError;
use crate::reason::NO_LEADER;
use prost::Message;
use quorate_base::env::network_memory::MemoryNetwork;
use quorate_base::types::{DISK_FULL, NOT_SERVING};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Code;

const INVALID: i32 = 3;

/// A successful range response. It also decodes as a put response, because unknown fields are skipped.
fn success() -> Act {
    let response = RangeResponse {
        count: 7,
        ..RangeResponse::default()
    };
    Act {
        answers: vec![response.encode_to_vec()],
        ending: Some((0, "")),
    }
}

fn refusal(code: i32, text: &'static str) -> Act {
    Act {
        answers: Vec::new(),
        ending: Some((code, text)),
    }
}

fn unavailable() -> Act {
    refusal(UNAVAILABLE, "refused")
}

fn left(stage: &Stage) -> usize {
    stage.lock().unwrap().acts.len()
}

#[tokio::test]
async fn read_is_retried_on_the_next_member() {
    let network = MemoryNetwork::default();
    let first = member(&network, "first:1", vec![unavailable()]).await;
    let second = member(&network, "second:1", vec![unavailable(), success()]).await;
    let client = client(&network, &["http://first:1", "nobody:1", "second:1"]);
    // The client tries each member twice.
    first.lock().unwrap().acts.push_back(unavailable());
    let response = client.range(RangeRequest::default()).await.unwrap();
    assert_eq!(response.count, 7);
    assert_eq!((left(&first), left(&second)), (0, 0));
}

#[tokio::test]
async fn response_without_a_status_counts_as_a_lost_connection() {
    let network = MemoryNetwork::default();
    let cut = || Act {
        ending: CUT_SHORT,
        ..success()
    };
    let only = member(&network, "only:1", vec![cut(), success(), cut(), success()]).await;
    let client = client(&network, &["only:1"]);
    client.range(RangeRequest::default()).await.unwrap();
    let error = client.set("k", "v").await.unwrap_err();
    assert!(matches!(&error, crate::WriteError::Unknown(cause) if cause.is_passing()));
    assert_eq!(left(&only), 1);
}

#[tokio::test]
async fn read_rejected_as_invalid_is_not_retried() {
    let network = MemoryNetwork::default();
    let only = member(
        &network,
        "only:1",
        vec![refusal(INVALID, "refused"), success()],
    )
    .await;
    let error = client(&network, &["only:1"])
        .range(RangeRequest::default())
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), "refused");
    assert_eq!(left(&only), 1);
}

#[tokio::test]
async fn a_write_that_was_sent_is_never_sent_again() {
    let network = MemoryNetwork::default();
    let first = member(&network, "first:1", vec![unavailable(), success()]).await;
    let second = member(&network, "second:1", vec![success()]).await;
    let client = client(&network, &["first:1", "second:1"]);
    let error = client.put(PutRequest::default()).await.unwrap_err();
    assert!(matches!(&error, ClientError::Status(status) if status.code() == Code::Unavailable));
    assert_eq!((left(&first), left(&second)), (1, 1));
    // The next call begins at the next member.
    client.put(PutRequest::default()).await.unwrap();
    assert_eq!((left(&first), left(&second)), (1, 0));
}

#[tokio::test]
async fn write_rejected_before_execution_is_retried_on_the_next_member() {
    for text in [NOT_SERVING, DISK_FULL, NO_LEADER] {
        let network = MemoryNetwork::default();
        let first = member(&network, "first:1", vec![refusal(UNAVAILABLE, text)]).await;
        let second = member(&network, "second:1", vec![success()]).await;
        let client = client(&network, &["first:1", "second:1"]);
        client.put(PutRequest::default()).await.unwrap();
        assert_eq!((left(&first), left(&second)), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn call_is_retried_beyond_the_attempt_limit_while_quorum_is_lost() {
    let network = MemoryNetwork::default();
    let refusals = (0..150).map(|_| refusal(UNAVAILABLE, NOT_SERVING));
    let only = member(&network, "only:1", refusals.chain([success()]).collect()).await;
    let client = client_with_timeout(&network, &["only:1"], Duration::from_secs(600));
    client.put(PutRequest::default()).await.unwrap();
    assert_eq!(left(&only), 0);
}

#[tokio::test]
async fn a_write_that_was_not_sent_goes_to_the_next_member() {
    let network = MemoryNetwork::default();
    let second = member(&network, "second:1", vec![success()]).await;
    client(&network, &["nobody:1", "second:1"])
        .put(PutRequest::default())
        .await
        .unwrap();
    assert_eq!(left(&second), 0);
}

#[tokio::test]
async fn call_without_a_response_times_out_at_its_deadline() {
    let network = MemoryNetwork::default();
    let silent = member(&network, "silent:1", vec![]).await;
    let timeout = Duration::from_millis(200);
    let start = Instant::now();
    let client = client_with_timeout(&network, &["silent:1"], timeout);
    let error = client.put(PutRequest::default()).await.unwrap_err();
    assert!(start.elapsed() >= timeout);
    assert_eq!(error.to_string(), "context deadline exceeded");
    let client = client_with_timeout(&network, &["nobody:1"], timeout);
    let error = client.put(PutRequest::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::TimedOut));
    assert_eq!(left(&silent), 0);
}
