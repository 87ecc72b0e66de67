//! Sends our [windows](super::window) to a client, in place of the HTTP/2 library's. The window of the whole
//! connection is left to the library.

use super::frames::{
    CONTINUATION, END_HEADERS, FrameHead, HEAD_BYTES, HEADERS, SETTINGS, WINDOW_UPDATE, take,
};
use super::window::Windows;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const WRITE_BYTES_MAX: usize = 64 << 10;
/// The buffer that an idle connection keeps.
const KEPT_BYTES_MAX: usize = 4 << 10;

/// Edits the library's frames, however they are split into writes.
#[derive(Default)]
struct Editor {
    /// An incomplete head, or an incomplete frame that may need a change.
    held: Vec<u8>,
    /// The number of bytes to pass through before the next frame starts.
    skip: usize,
    /// No frame can come before the settings, or inside a header block.
    can_insert: bool,
    out: Vec<u8>,
}

impl Editor {
    fn feed(&mut self, mut bytes: &[u8], windows: &Windows, writer: &Waker) {
        let mut has_inserted = false;
        loop {
            let payload = take(&mut bytes, self.skip);
            self.skip -= payload.len();
            self.out.extend_from_slice(payload);
            if self.skip == 0 && self.can_insert && !has_inserted {
                has_inserted = true;
                for (stream, increment) in windows.take_updates(writer) {
                    self.out.extend([0, 0, 4, WINDOW_UPDATE, 0]);
                    self.out.extend(stream.to_be_bytes());
                    self.out.extend(increment.to_be_bytes());
                }
            }
            if bytes.is_empty() {
                return;
            }
            self.start_frame(&mut bytes, windows.initial);
        }
    }

    fn start_frame(&mut self, bytes: &mut &[u8], initial: u32) {
        let Some(head) = self.fill(bytes, HEAD_BYTES).and_then(FrameHead::parse) else {
            return;
        };
        if !matches!(head.kind, SETTINGS | WINDOW_UPDATE) {
            self.skip = head.length;
        } else if self.fill(bytes, HEAD_BYTES + head.length).is_none() {
            return;
        }
        if head.kind == SETTINGS {
            for setting in self.held[HEAD_BYTES..].as_chunks_mut::<6>().0 {
                // SETTINGS_INITIAL_WINDOW_SIZE
                if let [0, 4, value @ ..] = setting {
                    value.copy_from_slice(&initial.to_be_bytes());
                }
            }
        } else if head.kind == WINDOW_UPDATE && head.stream_id() != 0 {
            self.held.clear();
        }
        self.out.append(&mut self.held);
        self.can_insert =
            !matches!(head.kind, HEADERS | CONTINUATION) || head.flags & END_HEADERS != 0;
    }

    fn fill(&mut self, bytes: &mut &[u8], length: usize) -> Option<&[u8]> {
        let missing = length.saturating_sub(self.held.len());
        self.held.extend_from_slice(take(bytes, missing));
        self.held.get(..length)
    }
}

/// Writes our flow-control windows into the outgoing frames. If `windows` is `None`, it changes nothing.
///
/// A flush sends the pending window updates, so this writer must be flushed whenever the connection's task wakes. The
/// write buffer takes care of that.
pub(super) struct WindowWriter<S> {
    stream: S,
    windows: Option<Arc<Windows>>,
    editor: Editor,
    /// The bytes written since the last flush.
    batch: usize,
}

impl<S: AsyncWrite + Unpin> WindowWriter<S> {
    pub(super) fn new(stream: S, windows: Option<Arc<Windows>>) -> Self {
        Self {
            stream,
            windows,
            editor: Editor::default(),
            batch: 0,
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let out = &mut self.editor.out;
        while !out.is_empty() {
            let sent = ready!(Pin::new(&mut self.stream).poll_write(context, out))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            out.drain(..sent);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WindowWriter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WindowWriter<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_send(context))?;
        let Some(windows) = &this.windows else {
            return Pin::new(&mut this.stream).poll_write(context, bytes);
        };
        let taken = take(&mut bytes, WRITE_BYTES_MAX);
        this.batch += taken.len();
        this.editor.out.reserve(taken.len());
        this.editor.feed(taken, windows, context.waker());
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match slices.iter().find(|slice| !slice.is_empty()) {
            Some(first) if self.windows.is_some() => self.poll_write(context, first),
            _ => Pin::new(&mut self.stream).poll_write_vectored(context, slices),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Send first, so that updates can't pile up here for a client that doesn't read.
        ready!(this.poll_send(context))?;
        if let Some(windows) = &this.windows {
            this.editor.feed(&[], windows, context.waker());
            ready!(this.poll_send(context))?;
            if std::mem::take(&mut this.batch) < WRITE_BYTES_MAX / 2 {
                this.editor.out.shrink_to(KEPT_BYTES_MAX);
            } else {
                // More is likely to follow. If not, the next flush shrinks the buffer before the connection goes idle.
                context.waker().wake_by_ref();
            }
        }
        Pin::new(&mut this.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[test]
    fn windows_are_replaced_without_splitting_a_frame_or_a_header_block() {
        let settings = |size: u8| vec![0, 0, 6, SETTINGS, 0, 0, 0, 0, 0, 0, 4, 0, size, 0, 0];
        let update = |stream: u8| vec![0, 0, 4, WINDOW_UPDATE, 0, 0, 0, 0, stream, 0, 0, 0, 7];
        let first = vec![0, 0, 1, HEADERS, 0, 0, 0, 0, 1, 0x88];
        let last = vec![0, 0, 2, CONTINUATION, END_HEADERS, 0, 0, 0, 1, 0x90, 0x90];
        let before = [settings(128), update(0), update(1), first.clone()].concat();
        let expected = [settings(1), update(0), first, last.clone(), update(3)].concat();
        for size in 1..=before.len() {
            let windows = Windows::starting_at(1 << 16).unwrap();
            let mut editor = Editor::default();
            for piece in before.chunks(size) {
                editor.feed(piece, &windows, Waker::noop());
            }
            windows.refund_padding(3, 7);
            for piece in last.chunks(size) {
                editor.feed(piece, &windows, Waker::noop());
            }
            assert_eq!(editor.out, expected, "in pieces of {size}");
        }
    }

    #[tokio::test]
    async fn buffer_shrinks_only_after_a_small_batch() {
        let mut writer = WindowWriter::new(tokio::io::sink(), Windows::starting_at(1 << 16));
        writer.write_all(&vec![0; WRITE_BYTES_MAX]).await.unwrap();
        writer.flush().await.unwrap();
        assert!(writer.editor.out.capacity() >= WRITE_BYTES_MAX);
        writer.flush().await.unwrap();
        assert!(writer.editor.out.capacity() <= KEPT_BYTES_MAX);
    }
}
