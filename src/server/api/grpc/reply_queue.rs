//! The queue between a stream's task and its response body.

use crate::api::grpc::meters::{Frames, Metered};
use bytes::Bytes;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::AbortHandle;
use tonic::{Code, Status};

/// The maximum number of unsent bytes in one stream's queue. A chunk larger than this waits until the queue is empty.
pub(super) const QUEUE_BYTES_MAX: u32 = 1 << 20;

/// Returns how many permits `chunk` takes from the queue's semaphore: one per byte, up to the size of the queue.
pub(super) fn permits_for(chunk: &Bytes) -> u32 {
    u32::try_from(chunk.len()).map_or(QUEUE_BYTES_MAX, |bytes| bytes.min(QUEUE_BYTES_MAX))
}

/// Receives the size of each chunk that is sent.
type Charge = Box<dyn Fn(usize) + Send + Sync>;

/// The receiving end of a stream's response queue, which feeds the response body.
pub(in crate::api) struct ReplyReceiver {
    queue: mpsc::Receiver<Result<Bytes, Status>>,
    free_bytes: Arc<Semaphore>,
    task: AbortHandle,
    /// Records the stream's metrics. `None` if metrics aren't enabled or the stream has ended.
    metered: Option<(Metered, Charge)>,
    frames: Frames,
}

impl ReplyReceiver {
    pub(super) fn new(
        queue: mpsc::Receiver<Result<Bytes, Status>>,
        free_bytes: Arc<Semaphore>,
        task: AbortHandle,
    ) -> Self {
        Self {
            queue,
            free_bytes,
            task,
            metered: None,
            frames: Frames::default(),
        }
    }

    pub(in crate::api) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        let next = self.queue.poll_recv(context);
        if let Poll::Ready(Some(Ok(bytes))) = &next {
            self.free_bytes.add_permits(permits_for(bytes) as usize);
            if let Some((metered, charge)) = &self.metered {
                charge(bytes.len());
                metered.sent(self.frames.begun_in(bytes), bytes.len());
            }
        }
        next
    }

    /// Enables metrics for these responses.
    pub(in crate::api) fn counted(
        mut self,
        metered: Metered,
        charge: impl Fn(usize) + Send + Sync + 'static,
    ) -> Self {
        self.metered = Some((metered, Box::new(charge)));
        self
    }

    /// Records the stream's final status in the metrics.
    pub(in crate::api) fn end(&mut self, code: Code) {
        if let Some((metered, _)) = self.metered.take() {
            metered.end(code);
        }
    }
}

impl Drop for ReplyReceiver {
    fn drop(&mut self) {
        self.task.abort();
    }
}
