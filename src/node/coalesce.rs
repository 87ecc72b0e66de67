//! Joins a response's small chunks while its connection is busy.
//!
//! h2 makes a frame of every chunk, and sends one frame of each stream in turn. On a connection that is also sending a
//! large list, each lease renewal and watch event would wait for another 16 KiB of that list. So h2 gets only two short
//! chunks of a stream at a time, and later ones are joined here while they wait. Nothing is copied, so shared events
//! stay shared, and memory reservations last until their bytes are sent.

use bytes::{Buf, Bytes};
use futures_util::task::AtomicWaker;
use http::HeaderMap;
use hyper::body::{Body, Frame, SizeHint};
use std::collections::VecDeque;
use std::io::IoSlice;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll};

/// HTTP/2's default frame size.
const FULL_BYTES: usize = 16 * 1024;
/// How many short chunks of a stream h2 can hold. With only one, the stream would miss its next turn while its task
/// wakes up.
const SHORT_CHUNKS_MAX: usize = 2;

/// A stream's short chunks that h2 hasn't sent yet.
#[derive(Debug, Default)]
struct Unsent {
    count: AtomicUsize,
    waker: AtomicWaker,
}

impl Unsent {
    fn has_room(&self, context: &Context<'_>) -> bool {
        let has_room = || self.count.load(SeqCst) < SHORT_CHUNKS_MAX;
        has_room() || {
            self.waker.register(context.waker());
            has_room()
        }
    }
}

/// Consecutive parts of a response, none of them empty. h2 drops it once it is sent.
#[derive(Debug, Default)]
pub struct Chunk {
    /// Separate from the rest, so that a single part needs no allocation.
    first: Bytes,
    rest: VecDeque<Bytes>,
    length: usize,
    counted_in: Option<Arc<Unsent>>,
}

impl Chunk {
    fn push(&mut self, part: Bytes) {
        self.length += part.len();
        if self.first.is_empty() {
            self.first = part;
        } else if !part.is_empty() {
            self.rest.push_back(part);
        }
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.length
    }

    fn chunk(&self) -> &[u8] {
        &self.first
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = self.first.chunks_vectored(slices);
        for (slice, part) in slices[filled..].iter_mut().zip(&self.rest) {
            *slice = IoSlice::new(part);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut bytes: usize) {
        self.length -= bytes;
        while bytes >= self.first.len()
            && let Some(next) = self.rest.pop_front()
        {
            bytes -= self.first.len();
            self.first = next;
        }
        self.first.advance(bytes);
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        if let Some(unsent) = &self.counted_in {
            unsent.count.fetch_sub(1, SeqCst);
            unsent.waker.wake();
        }
    }
}

/// A body that joins small chunks. Only pass it to h2: it yields a third short chunk only after an earlier one is
/// dropped, so a reader that keeps its chunks would wait forever.
pub struct Coalesced<B: Body> {
    body: B,
    gathered: Chunk,
    /// Never created for a response that is complete at once.
    unsent: Option<Arc<Unsent>>,
    has_ended: bool,
    /// The trailers or the error that follow the gathered data.
    last: Option<Result<HeaderMap, B::Error>>,
}

impl<B: Body<Data = Bytes> + Unpin> Coalesced<B> {
    pub fn new(body: B) -> Self {
        Self {
            body,
            gathered: Chunk::default(),
            unsent: None,
            has_ended: false,
            last: None,
        }
    }

    /// Ready once a frame is full, or the body has ended.
    fn poll_gather(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.has_ended && self.gathered.length < FULL_BYTES {
            let next = std::task::ready!(Pin::new(&mut self.body).poll_frame(context));
            self.last = match next.map(|it| it.map(Frame::into_data)) {
                Some(Ok(Ok(part))) => {
                    self.gathered.push(part);
                    continue;
                }
                Some(Ok(Err(frame))) => frame.into_trailers().ok().map(Ok),
                Some(Err(error)) => Some(Err(error)),
                None => None,
            };
            self.has_ended = true;
        }
        Poll::Ready(())
    }
}

impl<B: Body<Data = Bytes, Error: Unpin> + Unpin> Body for Coalesced<B> {
    type Data = Chunk;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, B::Error>>> {
        let this = self.get_mut();
        let gathering = this.poll_gather(context);
        if this.gathered.length == 0 {
            return gathering.map(|()| this.last.take().map(|it| it.map(Frame::trailers)));
        }
        if gathering.is_pending() {
            let unsent = this.unsent.get_or_insert_default();
            if !unsent.has_room(context) {
                return Poll::Pending;
            }
            unsent.count.fetch_add(1, SeqCst);
            this.gathered.counted_in = Some(Arc::clone(unsent));
        }
        Poll::Ready(Some(Ok(Frame::data(take(&mut this.gathered)))))
    }

    fn is_end_stream(&self) -> bool {
        let holds_nothing = self.gathered.length == 0 && self.last.is_none();
        holds_nothing && (self.has_ended || self.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match self.gathered.length {
            0 => self.body.size_hint(),
            _ => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use http_body_util::{BodyExt, Full, StreamBody};

    #[tokio::test]
    async fn data_comes_whole_and_before_the_trailers_or_the_error() {
        for step in [1, 2, 3, 100] {
            for last in [Ok(Frame::trailers(HeaderMap::new())), Err("broken")] {
                let expected = last.as_ref().map(Frame::is_trailers).map_err(|it| *it);
                let parts = ["", "ab", "", "c", "defg"].map(|it| Ok(Frame::data(Bytes::from(it))));
                let frames = stream::iter(parts.into_iter().chain([last]));
                let mut body = Coalesced::new(StreamBody::new(frames));
                let frame = body.frame().await.unwrap().unwrap();
                let (mut chunk, mut left) = (frame.into_data().unwrap(), &b"abcdefg"[..]);
                while !left.is_empty() {
                    let mut slices = [IoSlice::new(&[]); 4];
                    let filled = chunk.chunks_vectored(&mut slices);
                    assert!(slices[..filled].iter().flat_map(|it| it.iter()).eq(left));
                    assert_eq!((chunk.remaining(), chunk.chunk()[0]), (left.len(), left[0]));
                    chunk.advance(step.min(left.len()));
                    left.advance(step.min(left.len()));
                }
                assert!(!body.is_end_stream());
                let last = body.frame().await.unwrap();
                assert_eq!(last.map(|it| it.is_trailers()), expected);
                assert!(body.is_end_stream() && body.frame().await.is_none());
            }
        }
    }

    #[test]
    fn known_length_is_kept_for_the_headers() {
        for text in ["", "abc"] {
            let body = Coalesced::new(Full::new(Bytes::from(text)));
            assert_eq!(body.size_hint().exact(), Some(text.len() as u64));
            assert_eq!(body.is_end_stream(), text.is_empty());
        }
    }
}
