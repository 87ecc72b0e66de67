//! Detects a client's protocol from its first bytes. HTTP/2 starts with a fixed 24-byte preface. Anything else goes to
//! the HTTP/1.1 parser, which rejects garbage.
//!
//! Keepalive pings start only after detection, so the caller must apply a timeout. Any HTTP/2 request can need a
//! [correction](super::authority).

use crate::api::connection::authority::Rewriter;
use crate::api::connection::frames::{FrameHead, PREFACE, SETTINGS};
use crate::api::connection::label::Label;
use crate::api::connection::small_frames::Readers;
use crate::api::connection::window::Windows;
use quorate_base::env::Stream;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// The first byte of a TLS connection. Neither HTTP version starts with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// The size limit for the settings, window updates and pings that a client sends before its first request.
const GREETING_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Protocol {
    Http1,
    Http2,
}

/// A stream that replays the bytes that were read ahead.
pub(in crate::api) struct Opening {
    stream: Stream,
    rewriter: Rewriter,
    /// `ready[handed..]` has been read ahead, but not yet returned to the reader.
    ready: Vec<u8>,
    handed: usize,
}

/// Reads until the client's protocol is known. The returned stream replays the bytes that were read. Fails with
/// `InvalidData` if the client uses TLS.
pub(in crate::api) async fn detect(mut stream: Stream) -> io::Result<(Opening, Protocol)> {
    let mut first = [0; PREFACE.len()];
    let mut read = 0;
    loop {
        let unfilled = first.get_mut(read..).unwrap_or_default();
        read += match stream.read(unfilled).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => count,
        };
        let held = first.get(..read).unwrap_or_default();
        if held.first() == Some(&TLS_HANDSHAKE) {
            let why = "the client uses TLS, but this port only serves plain HTTP";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let protocol = match PREFACE.strip_prefix(held) {
            Some([]) => Protocol::Http2,
            Some(_) => continue,
            None => Protocol::Http1,
        };
        let mut ready = Vec::with_capacity(PREFACE.len());
        let rewriter = match protocol {
            Protocol::Http1 => Rewriter::disabled(),
            Protocol::Http2 => Rewriter::for_http2(),
        };
        let mut opening = Opening {
            stream,
            rewriter,
            ready: Vec::new(),
            handed: 0,
        };
        opening.rewriter.feed(held, &mut ready);
        opening.ready = ready;
        return Ok((opening, protocol));
    }
}

impl Opening {
    /// Starts labeling requests with their stream. Call this before the first request is read. The handler of each
    /// labeled request must open a `Reader` on the returned value.
    pub(super) fn track_streams(
        &mut self,
        label: Label,
        windows: Option<Arc<Windows>>,
    ) -> Arc<Readers> {
        (self.rewriter.label, self.rewriter.windows) = (Some(label), windows);
        self.rewriter.merger.readers.clone()
    }

    /// Whether the settings that [`Self::first_request`] has read are those of gRPC for Go. The libraries for Java,
    /// C++, Python and .NET disable server push in their settings, and the Node library explicitly sets the default
    /// window size. The Go library does neither.
    pub(in crate::api) fn looks_like_go(&self) -> bool {
        const ENABLE_PUSH: [u8; 2] = [0, 2];
        const DEFAULT_WINDOW: [u8; 6] = [0, 4, 0, 0, 0xff, 0xff];
        const SETTING_BYTES: usize = 6;
        let frame = self.ready.get(PREFACE.len()..).unwrap_or_default();
        let head = FrameHead::parse(frame).filter(|head| head.kind == SETTINGS);
        head.and_then(|head| head.payload(frame))
            .is_some_and(|settings| {
                let mut settings = settings.chunks(SETTING_BYTES);
                !settings
                    .any(|setting| setting.starts_with(&ENABLE_PUSH) || setting == DEFAULT_WINDOW)
            })
    }

    /// Reads ahead until an HTTP/2 client starts a request, disconnects, or exceeds `GREETING_BYTES_MAX`. Cancel safe.
    pub(in crate::api) async fn first_request(&mut self) {
        let mut bytes = [0; 256];
        while !self.rewriter.has_seen_request() && self.ready.len() < GREETING_BYTES_MAX {
            let Ok(count @ 1..) = self.stream.read(&mut bytes).await else {
                return;
            };
            self.rewriter.feed(&bytes[..count], &mut self.ready);
        }
    }
}

impl AsyncRead for Opening {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            let ready = this.ready.get(this.handed..).unwrap_or_default();
            if !ready.is_empty() {
                let count = ready.len().min(buffer.remaining());
                buffer.put_slice(ready.get(..count).unwrap_or_default());
                this.handed += count;
                return Poll::Ready(Ok(()));
            }
            (this.ready, this.handed) = (Vec::new(), 0);
            this.rewriter.write_merged(context.waker(), &mut this.ready);
            if !this.ready.is_empty() {
                continue;
            }
            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            let read = &buffer.filled()[start..];
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let unchanged = this.rewriter.pass(read);
            this.rewriter.feed(&read[unchanged..], &mut this.ready);
            buffer.set_filled(start + unchanged);
            if unchanged > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncWrite for Opening {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
            .block_on(future)
    }

    #[test]
    fn protocol_is_detected_without_losing_bytes_however_the_input_is_split() {
        let http1 = b"POST /v3/kv/range HTTP/1.1\r\n\r\n".as_slice();
        let http2 = [PREFACE.as_slice(), b"\0\0\0\x04\0\0\0\0\0"].concat();
        for (sent, expected) in [(http1, Protocol::Http1), (&http2, Protocol::Http2)] {
            for cut in 1..sent.len() {
                block_on(async {
                    let (mut client, server) = tokio::io::duplex(1024);
                    let begun = detect(Stream::new(server, "test".to_owned()));
                    tokio::pin!(begun);
                    client.write_all(&sent[..cut]).await.unwrap();
                    let early = futures_util::poll!(&mut begun);
                    client.write_all(&sent[cut..]).await.unwrap();
                    client.shutdown().await.unwrap();
                    let (mut opening, protocol) = match early {
                        Poll::Ready(begun) => begun.unwrap(),
                        Poll::Pending => begun.await.unwrap(),
                    };
                    assert_eq!(protocol, expected);
                    let mut read = Vec::new();
                    opening.read_to_end(&mut read).await.unwrap();
                    assert_eq!(read, sent, "cut at {cut}");
                });
            }
        }
    }

    #[test]
    fn disconnect_during_the_preface_is_an_error() {
        block_on(async {
            let (mut client, server) = tokio::io::duplex(1024);
            client.write_all(&PREFACE[..23]).await.unwrap();
            drop(client);
            assert!(
                detect(Stream::new(server, "test".to_owned()))
                    .await
                    .is_err()
            );
        });
    }
}
