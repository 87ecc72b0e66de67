//! The flow-control windows of requests under a memory limit.
//!
//! A request that waits for memory needs a small window, because we hold whatever its client has sent. Once it has
//! memory it needs a large one, because each window costs a round trip. hyper has one size for all streams. So it gets
//! a size that clients never reach, and this module decides what they can really send.

use super::small_frames::Reader;
use crate::api::grpc::upload::Widen;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The widest window of a stream. It fits a request of the default maximum size.
pub(super) const STREAM_WINDOW_BYTES: usize = 2 * 1024 * 1024;
/// The window that the HTTP/2 library enforces. It must stay ahead of ours, although the library only refills it after
/// a third has been read.
pub(super) const LIBRARY_WINDOW_BYTES: usize = 4 * STREAM_WINDOW_BYTES;
/// Padding is no longer refunded once this many streams have an unsent window update. This limits the memory for a
/// client that pads its frames and never reads.
const PADDED_STREAMS_MAX: usize = 4096;

/// The windows of one connection.
pub(super) struct Windows {
    pub(super) initial: u32,
    unsent: Mutex<Unsent>,
}

#[derive(Default)]
struct Unsent {
    /// The increment for each stream.
    updates: BTreeMap<u32, u32>,
    writer: Option<Waker>,
}

impl Windows {
    /// Returns `None` if streams start with the widest window anyway.
    pub(super) fn starting_at(bytes: usize) -> Option<Arc<Self>> {
        let (initial, unsent) = (u32::try_from(bytes).ok()?, Mutex::default());
        (bytes < STREAM_WINDOW_BYTES).then(|| Arc::new(Self { initial, unsent }))
    }

    pub(super) fn open(self: &Arc<Self>, stream: u32) -> Arc<Window> {
        Arc::new(Window {
            windows: self.clone(),
            stream,
            offsets: Mutex::default(),
        })
    }

    /// Grants the bytes of a frame's padding again. Padding uses up the window, but never reaches the request's body.
    pub(super) fn refund_padding(&self, stream: u32, bytes: u32) {
        if self.unsent.lock().updates.len() < PADDED_STREAMS_MAX {
            self.grant(stream, bytes);
        }
    }

    fn grant(&self, stream: u32, bytes: u32) {
        let mut unsent = self.unsent.lock();
        let increment = unsent.updates.entry(stream).or_default();
        *increment = increment.saturating_add(bytes);
        if let Some(writer) = unsent.writer.take() {
            writer.wake();
        }
    }

    /// Returns the increment for each stream, and wakes `writer` when there are more.
    pub(super) fn take_updates(&self, writer: &Waker) -> BTreeMap<u32, u32> {
        let mut unsent = self.unsent.lock();
        unsent.writer = Some(writer.clone());
        std::mem::take(&mut unsent.updates)
    }
}

/// The window of one request.
pub(super) struct Window {
    windows: Arc<Windows>,
    stream: u32,
    offsets: Mutex<Offsets>,
}

#[derive(Default)]
struct Offsets {
    read: u64,
    /// How much of the body has memory reserved for it.
    reserved: u64,
    /// The sum of all updates.
    granted: u64,
}

impl Window {
    fn advance(&self, read: usize, reserved: usize) {
        let mut offsets = self.offsets.lock();
        offsets.read += read as u64;
        offsets.reserved += reserved as u64;
        let widest = offsets.read + STREAM_WINDOW_BYTES as u64;
        let target = offsets.reserved.clamp(offsets.read, widest);
        // Small messages aren't worth an update each.
        if let Ok(increment) = u32::try_from(target.saturating_sub(offsets.granted))
            && increment >= self.windows.initial / 2
        {
            offsets.granted = target;
            self.windows.grant(self.stream, increment);
        }
    }

    pub(super) fn widener(self: Arc<Self>) -> Widen {
        Widen(Arc::new(move |bytes| self.advance(0, bytes)))
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.windows.unsent.lock().updates.remove(&self.stream);
    }
}

/// The body of a request. Reading it lets the client send more.
pub struct RequestBody {
    pub(super) body: Incoming,
    pub(super) window: Option<Arc<Window>>,
    pub(super) reader: Option<Reader>,
}

impl From<Incoming> for RequestBody {
    fn from(body: Incoming) -> Self {
        Self {
            body,
            window: None,
            reader: None,
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            if let Some(reader) = &self.reader {
                reader.wait();
            }
            return Poll::Pending;
        };
        if let (Some(window), Some(Ok(frame))) = (&self.window, &frame)
            && !self.body.is_end_stream()
        {
            window.advance(frame.data_ref().map_or(0, Bytes::len), 0);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
