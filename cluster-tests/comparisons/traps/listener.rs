//! Reads a watch stream one message at a time.

use crate::watch::stream;
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::member_client::{Answer, MemberClient};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate_proto::mvccpb::event::EventType;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

pub struct Listener {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl Listener {
    /// Opens a stream with one watcher, and waits for the confirmation.
    pub async fn open(client: &MemberClient, create: WatchCreateRequest) -> Result<Self> {
        Self::open_as(client, create, false).await?
    }

    /// Like [`Listener::open`], but the stream can require a leader. The outer error means that the stream was
    /// rejected.
    pub(crate) async fn open_as(
        client: &MemberClient,
        create: WatchCreateRequest,
        needs_leader: bool,
    ) -> Answer<Result<Self>> {
        let (requests, answers) = stream::open(client.clone(), needs_leader);
        let first = RequestUnion::CreateRequest(create);
        // This can't fail, because the queue is empty.
        drop(requests.try_send(WatchRequest {
            request_union: Some(first),
        }));
        let mut listener = Self {
            requests,
            answers: answers.await?,
        };
        Ok(match listener.next().await {
            Ok(first) if first.created && !first.canceled => Ok(listener),
            Ok(other) => Err(anyhow::anyhow!(
                "the first response does not confirm the watch (created: {}, canceled: {}, reason: \"{}\")",
                other.created,
                other.canceled,
                other.cancel_reason
            )),
            Err(error) => Err(error),
        })
    }

    pub(crate) async fn send(&self, request: RequestUnion) -> Result<()> {
        let request_union = Some(request);
        let sent = self.requests.send(WatchRequest { request_union });
        sent.await.context("the stream has ended")
    }

    pub async fn ask_progress(&self) -> Result<()> {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))
            .await
    }

    /// The type and the revision of the first event in the next message that has any.
    pub async fn next_event(&mut self) -> Result<(EventType, i64)> {
        loop {
            let message = self.next().await?;
            ensure!(
                !message.canceled,
                "the watch was canceled: {}",
                message.cancel_reason
            );
            if let Some(event) = message.events.first() {
                return Ok((
                    event.r#type(),
                    event.kv.as_ref().map_or(0, |it| it.mod_revision),
                ));
            }
        }
    }

    /// The next message.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse> {
        self.next_within(CLUSTER_TIMEOUT)
            .await?
            .context("the watch gets no response")
    }

    /// The next message, if it comes within `limit`.
    pub async fn next_within(&mut self, limit: Duration) -> Result<Option<WatchResponse>> {
        match timeout(limit, self.answers.message()).await {
            Ok(message) => Ok(Some(message?.context("the stream ended")?)),
            Err(_) => Ok(None),
        }
    }

    /// Waits for the stream to fail, and returns its status.
    pub(crate) async fn end(mut self) -> Result<Status> {
        let message = timeout(CLUSTER_TIMEOUT, self.answers.message()).await;
        let message = message.context("the stream does not end")?;
        ensure!(
            message.is_err(),
            "the stream should have ended with an error"
        );
        Ok(message.err().unwrap_or_else(|| Status::ok("")))
    }
}
