//! Whether a member has admitted a new connection.
//!
//! A successful dial doesn't show that. With TLS 1.3, a member rejects a certificate only after the client has finished
//! its handshake, and HTTP/2 then reports a closed connection without the reason.

use super::tap::{Observer, Tap};
use quorate_base::env::Stream;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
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
        let observer = Verdicts {
            admission: self.clone(),
            hang_up_until: has_shown_certificate.then(|| Instant::now() + HANG_UP_WITHIN),
        };
        Tap { stream, observer }
    }
}

pub(super) type Observed = Tap<Verdicts>;

pub(super) struct Verdicts {
    pub(super) admission: Admission,
    /// `None` once the member has sent something.
    hang_up_until: Option<Instant>,
}

impl Verdicts {
    fn closed(&self, error: Option<&io::Error>) {
        let has_hung_up = self.hang_up_until.is_some_and(|it| Instant::now() < it);
        let rejected = error.and_then(Verdict::of_tls_error);
        if let Some(verdict) = rejected.or(has_hung_up.then_some(Verdict::HungUp)) {
            self.admission.record(verdict);
        }
    }
}

impl Observer for Verdicts {
    fn read(&mut self, bytes: Result<usize, &io::Error>) {
        match bytes {
            Ok(1..) => self.hang_up_until = None,
            _ => self.closed(bytes.err()),
        }
    }

    fn write_failed(&mut self, error: &io::Error) {
        self.closed(Some(error));
    }
}
