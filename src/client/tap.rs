//! A stream that reports how its reads and writes end. HTTP/2 would hide why a connection has failed.

use quorate_base::env::Stream;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub trait Observer: Unpin {
    /// `Ok(0)` is the end of the stream.
    fn read(&mut self, bytes: Result<usize, &io::Error>);

    fn write_failed(&mut self, error: &io::Error);
}

pub struct Tap<O> {
    pub stream: Stream,
    pub observer: O,
}

impl<O: Observer> Tap<O> {
    fn written<T>(&mut self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        result.map(|it| it.inspect_err(|error| self.observer.write_failed(error)))
    }
}

impl<O: Observer> AsyncRead for Tap<O> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let space = buffer.remaining();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if space > 0 {
            let bytes = read.as_ref().map(|()| space - buffer.remaining());
            self.observer.read(bytes);
        }
        Poll::Ready(read)
    }
}

impl<O: Observer> AsyncWrite for Tap<O> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.written(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.written(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.written(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
