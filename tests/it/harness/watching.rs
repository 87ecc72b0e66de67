//! A client's end of one watch stream.
#![allow(
    dead_code,
    unreachable_pub,
    reason = "each test uses only some of the helpers"
)]

use super::{Cluster, TIMEOUT, eventually};
use quorate::proto::etcdserverpb::watch_request::RequestUnion;
use quorate::proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate::proto::mvccpb::Event;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

pub struct Watching {
    requests: Option<mpsc::Sender<WatchRequest>>,
    responses: Streaming<WatchResponse>,
}

impl Watching {
    pub async fn open(cluster: &Cluster, member: usize) -> Self {
        Self::open_with(cluster, member, &[]).await
    }

    /// Opens a stream that authenticates with `token`.
    pub async fn open_as(cluster: &Cluster, member: usize, token: &str) -> Self {
        Self::open_with(cluster, member, &[("token", token)]).await
    }

    /// Opens a stream that ends when its member has no leader.
    pub async fn open_with_leader(cluster: &Cluster, member: usize) -> Self {
        Self::open_with(cluster, member, &[("hasleader", "true")]).await
    }

    pub async fn open_with(
        cluster: &Cluster,
        member: usize,
        metadata: &[(&'static str, &str)],
    ) -> Self {
        let mut client = cluster.watch(member).max_decoding_message_size(usize::MAX);
        eventually("a watch stream", async || {
            let (requests, queue) = mpsc::channel(16);
            let mut request = tonic::Request::new(ReceiverStream::new(queue));
            for (name, value) in metadata {
                request.metadata_mut().insert(*name, value.parse().ok()?);
            }
            let answer = client.watch(request).await.ok()?;
            Some(Self {
                requests: Some(requests),
                responses: answer.into_inner(),
            })
        })
        .await
    }

    pub async fn send(&mut self, request: WatchRequest) {
        let requests = self.requests.as_ref().unwrap();
        let sent = timeout(TIMEOUT, requests.send(request)).await;
        sent.expect("timed out sending a request").unwrap();
    }

    async fn send_union(&mut self, request: RequestUnion) {
        self.send(WatchRequest {
            request_union: Some(request),
        })
        .await;
    }

    pub async fn create(&mut self, request: WatchCreateRequest) {
        self.send_union(RequestUnion::CreateRequest(request)).await;
    }

    pub async fn cancel(&mut self, watch_id: i64) {
        self.send_union(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))
            .await;
    }

    pub async fn progress(&mut self) {
        self.send_union(RequestUnion::ProgressRequest(WatchProgressRequest {}))
            .await;
    }

    /// Closes the request side of the stream.
    pub fn close(&mut self) {
        self.requests = None;
    }

    pub async fn next(&mut self) -> WatchResponse {
        let next = timeout(TIMEOUT, self.responses.message()).await;
        next.expect("timed out waiting for a response")
            .unwrap()
            .expect("the stream ended")
    }

    /// The status that ends the stream. Panics if a response comes first.
    pub async fn failure(&mut self) -> Status {
        let next = timeout(TIMEOUT, self.responses.message()).await;
        next.unwrap().unwrap_err()
    }

    /// Skips the remaining responses, and returns the stream's final status.
    pub async fn end(&mut self) -> Status {
        loop {
            match timeout(TIMEOUT, self.responses.message()).await.unwrap() {
                Ok(Some(_)) => {}
                Ok(None) => return Status::ok("the end"),
                Err(status) => return status,
            }
        }
    }

    /// Reads exactly `count` events from any number of responses. Checks that revisions increase from one response to
    /// the next, so that no revision is split.
    pub async fn events(&mut self, count: usize) -> Vec<Event> {
        let mut events: Vec<Event> = Vec::new();
        while events.len() < count {
            let response = self.next().await;
            let revision = |event: &Event| event.kv.as_ref().unwrap().mod_revision;
            if let (Some(last), Some(first)) = (events.last(), response.events.first()) {
                assert!(
                    revision(last) < revision(first),
                    "a revision was split or reordered"
                );
            }
            if let Some(last) = response.events.last() {
                assert!(response.header.unwrap().revision >= revision(last));
            }
            events.extend(response.events);
        }
        assert_eq!(events.len(), count, "too many events");
        events
    }
}

/// A request to watch one key.
pub fn single(key: &str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.to_owned().into(),
        ..WatchCreateRequest::default()
    }
}

/// A request to watch all keys.
pub fn all() -> WatchCreateRequest {
    WatchCreateRequest {
        range_end: vec![0].into(),
        ..WatchCreateRequest::default()
    }
}

pub fn words(events: &[Event]) -> Vec<String> {
    let word = |event: &Event| {
        let kv = event.kv.as_ref().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let kind = event.r#type().as_str_name();
        format!("{kind} {}={}", text(&kv.key), text(&kv.value))
    };
    events.iter().map(word).collect()
}
