//! A watch stream, message by message.

use crate::cluster::local::PATIENCE;
use crate::compare::watch::stream;
use crate::door::{Answer, Door};
use anyhow::{Context as _, Result, ensure};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate_proto::mvccpb::event::EventType;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

pub(crate) struct Listener {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl Listener {
    /// Opens a stream with one watcher, and hears that it is there.
    pub(crate) async fn open(door: &Door, create: WatchCreateRequest) -> Result<Self> {
        Self::open_as(door, create, false).await?
    }

    /// As [`Listener::open`], and perhaps only while there is a leader: or why there is no stream.
    pub(crate) async fn open_as(
        door: &Door,
        create: WatchCreateRequest,
        needs_leader: bool,
    ) -> Answer<Result<Self>> {
        let (requests, answers) = stream::open(door.clone(), needs_leader);
        let first = RequestUnion::CreateRequest(create);
        // The queue is empty.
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
                "the first response does not confirm the watch: {other:?}"
            )),
            Err(error) => Err(error),
        })
    }

    pub(crate) async fn send(&self, request: RequestUnion) -> Result<()> {
        let request_union = Some(request);
        let sent = self.requests.send(WatchRequest { request_union });
        sent.await.context("the stream has ended")
    }

    pub(crate) async fn ask_progress(&self) -> Result<()> {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))
            .await
    }

    /// The type and the revision of the first event in the next message that has any.
    pub(crate) async fn next_event(&mut self) -> Result<(EventType, i64)> {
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
        self.next_within(PATIENCE)
            .await?
            .context("the watch gets no response")
    }

    /// The next message, if it comes within `limit`.
    pub(crate) async fn next_within(&mut self, limit: Duration) -> Result<Option<WatchResponse>> {
        match timeout(limit, self.answers.message()).await {
            Ok(message) => Ok(Some(message?.context("the stream ended")?)),
            Err(_) => Ok(None),
        }
    }

    /// With what the stream ends.
    pub(crate) async fn end(mut self) -> Result<Status> {
        let message = timeout(PATIENCE, self.answers.message()).await;
        let message = message.context("the stream does not end")?;
        ensure!(message.is_err(), "{message:?} instead of the end");
        Ok(message.err().unwrap_or_else(|| Status::ok("")))
    }
}
