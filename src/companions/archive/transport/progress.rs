//! A connection that fails when no bytes move on it. A request has no other time limit, so it succeeds even on a slow
//! link.

use hyper_util::client::legacy::connect::{Connected, Connection};
use quorate_base::env::Stream;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// A server that is silent for this long counts as unreachable.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Written bytes wait in buffers, where their progress can't be seen. They are assumed to leave at this rate.
const DRAINED_BYTES_PER_SECOND: u32 = 128 << 10;
/// The time that those buffers get to drain, which is enough for one MiB.
const DRAIN_MAX: Duration = Duration::from_secs(8);

pub(crate) struct Watched {
    stream: Stream,
    /// Whether the other end is a proxy, which expects whole URLs in requests.
    is_proxied: bool,
    drained_at: Instant,
    deadline: Pin<Box<Sleep>>,
}

pub(super) fn stalled() -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("no response in {SILENCE_MAX:?}"),
    )
}

impl Watched {
    pub(super) fn new(stream: Stream, is_proxied: bool) -> Self {
        stream.limit_unsent_bytes();
        Self {
            stream,
            is_proxied,
            drained_at: Instant::now(),
            deadline: Box::pin(sleep(SILENCE_MAX)),
        }
    }

    fn wait_from(&mut self, drained_at: Instant) {
        self.drained_at = drained_at;
        self.deadline.as_mut().reset(drained_at + SILENCE_MAX);
    }

    /// Turns a pending read or write into an error once the deadline has passed, even on an idle connection. One task
    /// both reads and writes, so one timer serves both directions.
    fn unless_stalled<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match poll {
            Poll::Pending => self
                .deadline
                .as_mut()
                .poll(context)
                .map(|()| Err(stalled())),
            done @ Poll::Ready(_) => done,
        }
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_read(context, buffer);
        ready!(self.unless_stalled(context, poll))?;
        self.wait_from(Instant::now());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        let bytes = ready!(self.unless_stalled(context, poll))?;
        let now = Instant::now();
        let drain = Duration::from_secs(bytes as u64) / DRAINED_BYTES_PER_SECOND;
        let drained_at = (self.drained_at.max(now) + drain).min(now + DRAIN_MAX);
        self.wait_from(drained_at);
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_flush(context);
        self.unless_stalled(context, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_shutdown(context);
        self.unless_stalled(context, poll)
    }
}

impl Connection for Watched {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxied)
    }
}
