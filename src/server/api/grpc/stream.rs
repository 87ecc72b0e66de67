//! Streaming calls.
//!
//! [`open`] starts a task for each call. The task reads [`Messages`] from the client and writes [`Replies`] to it.
//! Replies wait in a short queue, so a client that doesn't read blocks only its own task.
//!
//! The response body owns the task. When the client cancels or the connection closes, the body is dropped, and the task
//! is aborted at its next await. So a task must release its resources in `Drop`.

use crate::api::grpc::eviction::reserved;
use crate::api::grpc::framing::{self, GRPC_ENCODING};
use crate::api::grpc::meters::InboundMeter;
use crate::api::grpc::prefix::PREFIX_BYTES;
use crate::api::grpc::reply_queue::{QUEUE_BYTES_MAX, ReplyReceiver, permits_for};
use crate::loops::seat::with_connection;
use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::header::{HeaderMap, HeaderValue};
use http_body::Body;
use prost::Message;
use quorate_base::env::tasks::spawn;
use quorate_base::memory::Reservation;
use std::future::Future;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use tonic::Status;

/// The maximum number of unsent chunks in one stream's queue.
const QUEUE_CHUNKS_MAX: usize = 16;

/// The client is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::api) struct Gone;

/// The messages that a client sends on one call.
pub(in crate::api) struct Messages {
    body: BoxStream<'static, Result<Bytes, Status>>,
    encoding: Option<HeaderValue>,
    held: BytesMut,
    limit: usize,
    meter: Option<InboundMeter>,
}

impl Messages {
    /// Messages longer than `limit` are refused.
    pub(in crate::api) fn new<B>(headers: &HeaderMap, body: B, limit: usize) -> Self
    where
        B: Body<Data = Bytes> + Unpin + Send + 'static,
    {
        let chunks = stream::unfold(body, async |mut body| {
            let chunk = framing::next_data(&mut body).await.transpose()?;
            Some((chunk, body))
        });
        Self {
            body: chunks.boxed(),
            encoding: headers.get(GRPC_ENCODING).cloned(),
            held: BytesMut::new(),
            limit,
            meter: None,
        }
    }

    /// Enables metrics for these messages.
    pub(in crate::api) fn counted(mut self, meter: InboundMeter) -> Self {
        self.meter = Some(meter);
        self
    }

    /// Returns the next message, or `None` once the client has closed its side. Cancel safe.
    pub(in crate::api) async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        let message = self.next_bytes().await?;
        message.map(framing::decode).transpose()
    }

    /// Like `next`, but doesn't decode the message.
    pub(in crate::api) async fn next_bytes(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(length) =
                framing::read_prefix(self.encoding.as_ref(), &self.held, self.limit)?
                && self.held.len() >= PREFIX_BYTES + length
            {
                self.held.advance(PREFIX_BYTES);
                let message = self.held.split_to(length).freeze();
                if let Some(meter) = &self.meter {
                    meter.received(length);
                }
                return Ok(Some(message));
            }
            match self.body.next().await {
                Some(chunk) => self.held.extend_from_slice(&chunk?),
                None if self.held.is_empty() => return Ok(None),
                None => return Err(Status::internal("protocol error: incomplete message")),
            }
        }
    }
}

/// The sending end of a stream's response queue. Cheap to clone.
#[derive(Clone)]
pub(in crate::api) struct Replies {
    queue: mpsc::Sender<Result<Bytes, Status>>,
    /// One permit for each free byte in the queue.
    free_bytes: Arc<Semaphore>,
}

impl Replies {
    /// Sends one message. Waits while the queue is full.
    pub(in crate::api) async fn send<M: Message>(&self, message: &M) -> Result<(), Gone> {
        match framing::framed(message) {
            Ok(framed) => self.send_framed(framed).await,
            Err(refused) => self.queue.send(Err(refused)).await.map_err(|_| Gone),
        }
    }

    /// Like `send`, but counts the message against `reservation` until the client has taken it.
    pub(in crate::api) async fn send_reserved<M: Message>(
        &self,
        message: M,
        mut reservation: Option<Reservation>,
    ) -> Result<(), Gone> {
        let Ok(framed) = framing::framed(&message) else {
            return self.send(&message).await;
        };
        drop(message);
        if let Some(reservation) = &mut reservation {
            reservation.resize(framed.len());
        }
        self.send_framed(reserved(framed, reservation.map(Arc::new)))
            .await
    }

    /// Sends bytes that are already framed: whole messages, or the next part of one.
    pub(in crate::api) async fn send_framed(&self, bytes: Bytes) -> Result<(), Gone> {
        let space = self.free_bytes.acquire_many(permits_for(&bytes)).await;
        let space = space.map_err(|_| Gone)?;
        self.queue.send(Ok(bytes)).await.map_err(|_| Gone)?;
        // The receiver returns the permits when it takes the chunk.
        space.forget();
        Ok(())
    }

    /// Waits until the client has at most `bytes` left to read from the queue.
    pub(in crate::api) async fn read_down_to(&self, bytes: u32) -> Result<(), Gone> {
        let read = QUEUE_BYTES_MAX.saturating_sub(bytes);
        let read = self.free_bytes.acquire_many(read).await;
        read.map(drop).map_err(|_| Gone)
    }

    /// Returns when the client is gone.
    pub(in crate::api) async fn gone(&self) {
        self.queue.closed().await;
    }
}

/// Starts a stream's task. The stream ends with OK if the task succeeds, and with the task's error if it fails.
pub(in crate::api) fn open<Serving>(serve: impl FnOnce(Replies) -> Serving) -> ReplyReceiver
where
    Serving: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (queue, answers) = mpsc::channel(QUEUE_CHUNKS_MAX);
    let free_bytes = Arc::new(Semaphore::new(QUEUE_BYTES_MAX as usize));
    let serving = serve(Replies {
        queue: queue.clone(),
        free_bytes: free_bytes.clone(),
    });
    let task = spawn(with_connection(async move {
        if let Err(status) = serving.await {
            // This fails only if the client is gone.
            queue.send(Err(status)).await.ok();
        }
    }));
    ReplyReceiver::new(answers, free_bytes, task.abort_handle())
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body::Frame;
    use http_body_util::{Full, StreamBody};
    use quorate_proto::etcdserverpb::PutRequest;
    use std::convert::Infallible;
    use tokio::sync::oneshot;
    use tonic::Code;

    fn put(key: &str) -> PutRequest {
        PutRequest {
            key: key.to_owned().into(),
            ..PutRequest::default()
        }
    }

    /// The bytes of some messages, cut into pieces of `size`.
    fn messages(keys: &[&str], size: usize, limit: usize) -> Messages {
        let all: Vec<u8> = keys
            .iter()
            .flat_map(|key| framing::framed(&put(key)).unwrap())
            .collect();
        let frame = |chunk| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(chunk)));
        let frames: Vec<_> = all.chunks(size).map(frame).collect();
        Messages::new(
            &HeaderMap::new(),
            StreamBody::new(stream::iter(frames)),
            limit,
        )
    }

    #[tokio::test]
    async fn messages_are_reassembled_from_any_split() {
        for size in [1, 2, 7, 1000] {
            let mut messages = messages(&["a", "", "bcd"], size, 100);
            for key in ["a", "", "bcd"] {
                assert_eq!(messages.next().await.unwrap(), Some(put(key)));
            }
            assert_eq!(messages.next::<PutRequest>().await.unwrap(), None);
        }
    }

    #[tokio::test]
    async fn oversized_or_truncated_messages_are_rejected() {
        let mut long = messages(&["a long key"], 5, 11);
        let refused = long.next::<PutRequest>().await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        let mut short = Messages::new(&HeaderMap::new(), Full::from("\0\0\0"), 9);
        let refused = short.next::<PutRequest>().await.unwrap_err();
        assert_eq!(refused.code(), Code::Internal);
    }

    async fn next(answers: &mut ReplyReceiver) -> Option<Result<Bytes, Status>> {
        std::future::poll_fn(|context| answers.poll_next(context)).await
    }

    #[tokio::test]
    async fn stream_ends_with_the_result_of_its_task() {
        let mut good = open(|replies| async move {
            replies.send(&put("a")).await.map_err(|Gone| Status::ok(""))
        });
        let framed = framing::framed(&put("a")).unwrap();
        assert_eq!(next(&mut good).await.unwrap().unwrap(), framed);
        assert!(next(&mut good).await.is_none());
        let mut bad = open(|_| async { Err(Status::unavailable("no")) });
        let refused = next(&mut bad).await.unwrap().unwrap_err();
        assert_eq!(refused.code(), Code::Unavailable);
        assert!(next(&mut bad).await.is_none());
    }

    #[tokio::test]
    async fn client_disconnect_aborts_the_task() {
        let (held, dropped) = oneshot::channel::<()>();
        let answers = open(|replies| async move {
            let _held = held;
            // Send more than the queue holds, so that the task blocks on a client that never reads.
            while replies.send(&put("a")).await.is_ok() {}
            Ok(())
        });
        drop(answers);
        assert!(dropped.await.is_err(), "the task must be dropped");
    }

    #[tokio::test]
    async fn queued_bytes_are_bounded_when_the_client_does_not_read() {
        let said = Arc::new(Semaphore::new(0));
        let counted = said.clone();
        let mut answers = open(|replies| async move {
            let chunk = Bytes::from(vec![0; 300_000]);
            while replies.send_framed(chunk.clone()).await.is_ok() {
                counted.add_permits(1);
            }
            Ok(())
        });
        said.acquire_many(3).await.unwrap().forget();
        tokio::task::yield_now().await;
        assert_eq!(
            said.available_permits(),
            0,
            "only three chunks fit in 1 MiB"
        );
        // Reading one chunk lets the task send one more.
        next(&mut answers).await.unwrap().unwrap();
        said.acquire().await.unwrap().forget();
        tokio::task::yield_now().await;
        assert_eq!(said.available_permits(), 0);
        // A chunk larger than the byte limit is queued alone.
        let mut long = open(|replies| async move {
            let chunk = Bytes::from(vec![0; 3 << 20]);
            replies.send_framed(chunk.clone()).await.unwrap();
            replies.send_framed(chunk).await.unwrap();
            Ok(())
        });
        for _ in 0..2 {
            assert_eq!(next(&mut long).await.unwrap().unwrap().len(), 3 << 20);
        }
        assert!(next(&mut long).await.is_none());
    }
}
