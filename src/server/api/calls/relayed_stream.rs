//! [Relays](super::relay) a stream, or a call that can wait for long.

use super::call::Call;
use super::relay::for_client;
use super::rpc::Kind;
use crate::api::grpc::encoded::Encoded;
use crate::api::grpc::stream::{Messages, Replies};
use crate::api::messages::status::{self, Library};
use futures_util::stream::{self, StreamExt};
use http::HeaderMap;
use std::pin::pin;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The most waiting messages that are relayed together.
///
/// The leader needs hundreds of bytes for each unread frame, however small. With one frame per message, a burst would
/// make its HTTP/2 library close the connection that all relayed calls share.
const BATCH_MESSAGES_MAX: usize = 256;

impl Call {
    pub(super) async fn relay_stream(
        self,
        headers: HeaderMap,
        mut messages: Messages,
        replies: Replies,
    ) -> Result<(), Status> {
        let (service, path) = (&self.service, self.rpc.path);
        if self.rpc.kind != Kind::BidiStream {
            let message = messages.next_bytes().await?;
            let open = || async {
                let (_, channel) = service.route().await?;
                let questions = tokio_stream::iter(message.clone().map(Encoded));
                service
                    .call_leader(channel, path, &headers, questions, None)
                    .await
            };
            return self
                .pass_on(self.holding(open).await, &headers, replies)
                .await;
        }
        let (questions, asked) = mpsc::channel(1);
        let ask = async move {
            let messages = stream::unfold(messages, async |mut messages| {
                Some((messages.next::<Encoded>().await.transpose()?, messages))
            });
            let mut batches = pin!(messages.ready_chunks(BATCH_MESSAGES_MAX));
            while let Some(batch) = batches.next().await {
                let batch: Result<Vec<_>, Status> = batch.into_iter().collect();
                if questions.send(batch?).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let answer = async {
            let (peer, channel) = match service.route().await {
                Ok(route) => route,
                Err(status) => return self.pass_on(Err(status), &headers, replies).await,
            };
            let passed = async {
                let questions = ReceiverStream::new(asked).flat_map(stream::iter);
                let opened = service
                    .call_leader(channel, path, &headers, questions, None)
                    .await;
                self.pass_on(opened, &headers, replies).await
            };
            tokio::select! {
                biased;
                ended = passed => ended,
                // The client opens a new stream, which goes to the new leader.
                () = self.node().availability.abandons(peer), if !self.must_stay_open() => Err(status::connection_lost()),
            }
        };
        tokio::select! {
            Err(status) = ask => Err(status),
            ended = answer => ended,
        }
    }

    async fn pass_on(
        &self,
        opened: Result<Streaming<Encoded>, Status>,
        headers: &HeaderMap,
        replies: Replies,
    ) -> Result<(), Status> {
        let mut answers = opened.map_err(|status| match status::is_unserved(&status) {
            true => Library::of(headers).unserved(status),
            false => status,
        })?;
        while let Some(answer) = answers
            .message()
            .await
            .map_err(|status| for_client(&status))?
        {
            self.node().availability.note_relayed();
            if replies.send(&answer).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}
