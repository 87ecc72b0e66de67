//! Takes memory back from clients that don't read their responses.
//!
//! Bytes that HTTP/2 has accepted can't be recalled. So a response is copied to HTTP/2 in small chunks, and the unsent
//! rest can be dropped at any time. Dropping it ends only this call, and happens only while other calls need the
//! memory. Without a memory limit, nothing is dropped: a slow response only loses its reservation.

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use quorate_base::env::tasks::spawn;
use quorate_base::memory::{Memory, Pool, Reservation};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use tonic::Status;

pub(in crate::api) const CHUNK_BYTES: usize = 32 << 10;
/// The minimum rate at which a client must read. It counts as too slow once it has fallen behind this rate by the time
/// `GRACE`.
const BYTES_PER_SECOND_MIN: u32 = 1 << 20;
pub(super) const GRACE: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) type BoxedBody = Pin<Box<dyn Body<Data = Bytes, Error = Infallible> + Send>>;

pub(super) fn time_for(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64) / BYTES_PER_SECOND_MIN
}

/// etcd's clients resume a watch after this code.
pub(super) fn too_slow() -> Status {
    Status::unavailable("quorate: this member is short of memory, and the client was too slow")
}

/// Makes `reservation` last as long as `bytes`.
pub(in crate::api) fn reserved(bytes: Bytes, reservation: Option<Arc<Reservation>>) -> Bytes {
    struct Reserved {
        bytes: Bytes,
        _reservation: Option<Arc<Reservation>>,
    }
    impl AsRef<[u8]> for Reserved {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    match reservation {
        Some(_) => Bytes::from_owner(Reserved {
            bytes,
            _reservation: reservation,
        }),
        None => bytes,
    }
}

/// A response body that is cut short if its client is too slow.
pub struct Evictable {
    state: Arc<Mutex<State>>,
    watchdog: AbortHandle,
    has_ended: bool,
}

struct State {
    /// `None` after an eviction.
    body: Option<BoxedBody>,
    /// The unsent part of the body's last frame.
    rest: Bytes,
    /// Whether chunks of `rest` must be copied, because a slice of it would keep a large buffer or a reservation alive.
    must_copy: bool,
    reservation: Option<Arc<Reservation>>,
    /// When the client must have read the last chunk. `None` while the client is waiting for the member.
    due: Option<Instant>,
}

impl Evictable {
    /// Keeps `reservation` until the body is sent. The reservation can be empty if each frame of the body has its own.
    pub fn new(
        body: impl Body<Data = Bytes, Error = Infallible> + Send + 'static,
        reservation: Arc<Reservation>,
        client: Option<Arc<str>>,
    ) -> Self {
        let (memory, pool) = (reservation.memory().clone(), reservation.pool());
        let state = Arc::new(Mutex::new(State {
            body: Some(Box::pin(body)),
            rest: Bytes::new(),
            must_copy: true,
            reservation: Some(reservation),
            due: Some(Instant::now() + GRACE),
        }));
        let watchdog = spawn(watch(Arc::downgrade(&state), memory, pool, client));
        Self {
            state,
            watchdog: watchdog.abort_handle(),
            has_ended: false,
        }
    }
}

async fn watch(
    state: Weak<Mutex<State>>,
    memory: Arc<Memory>,
    pool: Pool,
    client: Option<Arc<str>>,
) {
    let mut was_late = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        memory.shortage(pool).await;
        let Some(state) = state.upgrade() else { return };
        let mut state = state.lock();
        let is_late = state.due.is_some_and(|due| due < Instant::now());
        // The client must be late twice in a row, because a pause of this member can also make it look late.
        if !(std::mem::replace(&mut was_late, is_late) && is_late) {
            continue;
        }
        if memory.budget().limit.is_some() {
            (state.body, state.rest) = (None, Bytes::new());
            memory.evictions.increment();
            let (remote, pool) = (client.as_deref(), pool.name());
            tracing::warn!(
                remote,
                pool,
                "memory is short; ending a response that its client reads too slowly"
            );
        }
        state.reservation = None;
        return;
    }
}

impl Drop for Evictable {
    fn drop(&mut self) {
        self.watchdog.abort();
    }
}

impl Body for Evictable {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        let state = &mut *this.state.lock();
        let Some(body) = &mut state.body else {
            let mut trailers = HeaderMap::new();
            too_slow().add_header(&mut trailers).ok();
            let is_first = !std::mem::replace(&mut this.has_ended, true);
            return Poll::Ready(is_first.then(|| Ok(Frame::trailers(trailers))));
        };
        if state.rest.is_empty() {
            match body.as_mut().poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                    state.rest = frame.into_data().unwrap_or_default();
                    state.must_copy = state.rest.len() > 4 * CHUNK_BYTES || !state.rest.is_unique();
                }
                other => {
                    state.due = None;
                    return other;
                }
            }
        }
        let chunk = match state.rest.len() > CHUNK_BYTES {
            true => state.rest.split_to(CHUNK_BYTES),
            false => std::mem::take(&mut state.rest),
        };
        let now = Instant::now();
        // The client never counts as more than `CHECK_INTERVAL` behind, so that it is soon safe again if it speeds up.
        let earned = state
            .due
            .map(|due| due.max(now - CHECK_INTERVAL) + time_for(chunk.len()));
        state.due = Some(earned.map_or(now + GRACE, |earned| earned.min(now + GRACE)));
        let chunk = if state.must_copy {
            Bytes::copy_from_slice(&chunk)
        } else {
            chunk
        };
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn size_hint(&self) -> SizeHint {
        let state = self.state.lock();
        let exact = state
            .body
            .as_ref()
            .and_then(|body| body.size_hint().exact());
        exact.map_or_else(SizeHint::default, |bytes| {
            SizeHint::with_exact(bytes + state.rest.len() as u64)
        })
    }
}
