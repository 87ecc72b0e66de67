//! Whether a member has admitted a new connection.
//!
//! A successful dial doesn't show that. With TLS 1.3, a member rejects a certificate only after the client has finished
//! its handshake, and HTTP/2 then reports a closed connection without the reason.

use quorate_base::env::Stream;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// A member that closes the connection later than this is more likely overloaded.
const HANG_UP_WITHIN: Duration = Duration::from_secs(1);
const HUNG_UP: &str = "the member closed the connection right after the handshake, as etcd does for a revoked certificate";

pub(super) enum Verdict {
    /// A call got a response.
    Admitted,
    /// One end has rejected the other's TLS handshake, so no call was executed.
    Rejected(String),
    /// The member closed the connection without sending anything.
    HungUp,
    Unreachable,
}

impl Verdict {
    pub(super) fn of_failed_dial(error: &io::Error) -> Self {
        Self::of_tls_error(error).unwrap_or(Self::Unreachable)
    }

    fn of_tls_error(error: &io::Error) -> Option<Self> {
        (error.kind() == io::ErrorKind::InvalidData).then(|| Self::Rejected(error.to_string()))
    }

    pub(super) fn rejection(&self) -> Option<&str> {
        match self {
            Self::Rejected(why) => Some(why),
            Self::HungUp => Some(HUNG_UP),
            Self::Admitted | Self::Unreachable => None,
        }
    }
}

/// The first verdict on one dial. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Admission(Arc<OnceLock<(Verdict, Instant)>>);

impl Admission {
    pub(super) fn record(&self, verdict: Verdict) {
        self.0.get_or_init(|| (verdict, Instant::now()));
    }

    pub(super) fn verdict(&self) -> Option<&Verdict> {
        self.0.get().map(|(verdict, _)| verdict)
    }

    pub(super) fn verdict_since(&self, since: Instant) -> Option<&Verdict> {
        let (verdict, at) = self.0.get()?;
        (*at >= since).then_some(verdict)
    }

    pub(super) fn is_admitted(&self) -> bool {
        matches!(self.verdict(), Some(Verdict::Admitted))
    }

    pub(super) fn rejection(&self) -> Option<&str> {
        self.verdict()?.rejection()
    }

    /// Records why the stream fails. A hang-up counts only if the client has shown a certificate, because a proxy that
    /// terminates TLS also hangs up when it has no backend.
    pub(super) fn observe(&self, stream: Stream, has_shown_certificate: bool) -> Observed {
        Observed {
            stream,
            admission: self.clone(),
            hang_up_until: has_shown_certificate.then(|| Instant::now() + HANG_UP_WITHIN),
        }
    }
}

pub(super) struct Observed {
    stream: Stream,
    admission: Admission,
    /// `None` once the member has sent something.
    hang_up_until: Option<Instant>,
}

impl Observed {
    pub(super) fn admission(&self) -> &Admission {
        &self.admission
    }

    fn closed(&self) {
        if self.hang_up_until.is_some_and(|it| Instant::now() < it) {
            self.admission.record(Verdict::HungUp);
        }
    }

    fn checked<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &result {
            match Verdict::of_tls_error(error) {
                Some(verdict) => self.admission.record(verdict),
                None => self.closed(),
            }
        }
        result
    }
}

impl AsyncRead for Observed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let space = buffer.remaining();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        ready!(self.checked(read))?;
        if buffer.remaining() < space {
            self.hang_up_until = None;
        } else if space > 0 {
            self.closed();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Observed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.checked(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.checked(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.checked(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
