//! A stream that its owner can take back from the task that reads it.
//!
//! HTTP/2 keeps a request's body until all of it is sent. If a peer stops reading, the body therefore lives as long as
//! the connection, even after the caller has given up. But openraft's request stream holds a lock that the next session
//! needs, so it must be dropped with the session, not with the body. Dropping the [`Revoker`] drops the inner stream
//! immediately, and the body sees a normal end of stream.

use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Takes the stream back when it is dropped.
pub(super) struct Revoker {
    _on_drop: Box<dyn Send>,
}

struct Shared<S> {
    /// `None` once revoked.
    inner: Option<S>,
    reader: Option<Waker>,
}

struct RevokeOnDrop<S>(Arc<Mutex<Shared<S>>>);

impl<S> Drop for RevokeOnDrop<S> {
    fn drop(&mut self) {
        let mut shared = self.0.lock();
        let (inner, reader) = (shared.inner.take(), shared.reader.take());
        drop(shared);
        drop(inner);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

/// The items of the inner stream until it is revoked.
pub(super) struct RevocableStream<S>(Arc<Mutex<Shared<S>>>);

pub(super) fn revocable<S>(inner: S) -> (Revoker, RevocableStream<S>)
where
    S: Send + 'static,
{
    let shared = Arc::new(Mutex::new(Shared {
        inner: Some(inner),
        reader: None,
    }));
    let revoker = Revoker {
        _on_drop: Box::new(RevokeOnDrop(shared.clone())),
    };
    (revoker, RevocableStream(shared))
}

impl<S: Stream + Unpin> Stream for RevocableStream<S> {
    type Item = S::Item;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let mut shared = self.0.lock();
        let Some(inner) = &mut shared.inner else {
            return Poll::Ready(None);
        };
        let polled = inner.poll_next_unpin(context);
        if polled.is_pending() {
            shared.reader = Some(context.waker().clone());
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use tokio::sync::Mutex as AsyncMutex;

    #[tokio::test]
    async fn revoking_a_stream_wakes_its_waiting_reader() {
        let (revoker, mut revocable_stream) = revocable(stream::iter([1]).chain(stream::pending()));
        assert_eq!(revocable_stream.next().await, Some(1));
        let reader = tokio::spawn(async move { revocable_stream.next().await });
        // The reader sees the end whether it is already waiting or starts later.
        tokio::task::yield_now().await;
        drop(revoker);
        assert_eq!(reader.await.unwrap(), None);
    }

    #[tokio::test]
    async fn revoking_drops_the_stream_even_without_a_reader() {
        let lock = Arc::new(AsyncMutex::new(()));
        let held = lock.clone();
        let inner = Box::pin(stream::once(async move {
            let _guard = held.lock_owned().await;
            std::future::pending::<()>().await;
        }));
        let (revoker, mut revocable_stream) = revocable(inner);
        let polled = futures_util::poll!(revocable_stream.next());
        assert!(polled.is_pending());
        assert!(lock.try_lock().is_err(), "the stream holds the lock");
        drop(revoker);
        assert!(lock.try_lock().is_ok(), "revoking releases the lock");
    }
}
