//! Why a call failed, and whether it is worth trying again.

use super::reason::{ErrorKind, INVALID_VALUE, LOST, Reason};
use quorate_proto::etcdserverpb::WatchResponse;
use std::fmt;
use tonic::{Code, Status};

/// The metadata key under which a status keeps the endpoint that returned it.
pub(super) const ENDPOINT: &str = "endpoint";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

#[derive(Clone, thiserror::Error)]
pub enum ClientError {
    /// An error from the member or from the transport.
    #[error("{}", message(.0))]
    Status(#[source] Box<Status>),
    /// The message is the same as the Go client's, because users search for that text.
    #[error("context deadline exceeded")]
    TimedOut,
    /// The member cancelled a watch, for this reason.
    #[error("{0}")]
    Canceled(String),
}

/// One line, because this is what `unwrap` and `main` print.
impl fmt::Debug for ClientError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(formatter, "{:?}: {self}", status.code())?,
            Self::TimedOut => write!(formatter, "TimedOut")?,
            Self::Canceled(_) => write!(formatter, "Canceled: {self}")?,
        }
        self.endpoint()
            .map_or(Ok(()), |it| write!(formatter, " (at {it})"))
    }
}

impl ClientError {
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Status(status) if !is_from_member(status) => ErrorKind::Unavailable,
            Self::Status(status) => ErrorKind::of(status.code(), status.message()),
            Self::Canceled(text) => ErrorKind::of(Code::Unknown, text),
            Self::TimedOut => ErrorKind::TimedOut,
        }
    }

    pub(super) fn is_temporary(&self) -> bool {
        matches!(self.kind(), ErrorKind::Unavailable | ErrorKind::TimedOut)
    }

    pub(super) fn invalid_value(key: &str, why: impl fmt::Display) -> Self {
        Status::invalid_argument(format!("{INVALID_VALUE} {key}: {why}")).into()
    }

    pub(super) fn lost(key: &str) -> Self {
        Status::aborted(format!("{LOST} {key}")).into()
    }

    pub(super) fn stopped() -> Self {
        Status::cancelled("the client's task has stopped, because its runtime was shut down").into()
    }

    /// The endpoint that returned the error, if any.
    pub fn endpoint(&self) -> Option<&str> {
        match self {
            Self::Status(status) => status.metadata().get(ENDPOINT)?.to_str().ok(),
            Self::TimedOut | Self::Canceled(_) => None,
        }
    }

    #[doc(hidden)]
    pub fn reason(&self) -> Reason {
        match self {
            Self::Status(status) => Reason::parse(status.message()),
            Self::Canceled(text) => Reason::parse(text),
            Self::TimedOut => Reason::Other,
        }
    }

    /// The error for the last response of a watch, which has a compact revision.
    #[doc(hidden)]
    pub fn of_canceled_watch(response: &WatchResponse) -> Self {
        match Reason::parse(&response.cancel_reason) {
            Reason::HistoryReplaced => Status::out_of_range(&response.cancel_reason).into(),
            _ => Status::out_of_range(COMPACTED).into(),
        }
    }

    /// Whether the revision that a list or a watch needs is gone, so that the caller must read the keys again. The cause
    /// is a compaction, or a [replaced history](Self::is_history_replaced).
    pub fn is_compacted(&self) -> bool {
        matches!(self.reason(), Reason::Compacted | Reason::HistoryReplaced)
    }

    /// Whether a watch ended because it reached another cluster, or because a restore has undone revisions that it had seen.
    pub fn is_history_replaced(&self) -> bool {
        self.reason() == Reason::HistoryReplaced
    }

    /// Whether the members reject the client's certificate, or the client rejects theirs.
    pub fn is_tls_rejection(&self) -> bool {
        self.reason() == Reason::TlsRejected
    }

    /// Whether the call could succeed on another member, or later.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Status(status) => !is_from_member(status) || is_passing(status),
            Self::TimedOut => true,
            Self::Canceled(_) => false,
        }
    }
}

/// Why a write failed, and whether it may have been applied anyway.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WriteError {
    /// It had no effect, and never will. It is safe to repeat.
    #[error("the write was not applied: {0}")]
    NotApplied(ClientError),
    /// It may have been applied, or may still be. Repeating it can apply it twice.
    #[error("the write may have been applied: {0}")]
    Unknown(ClientError),
}

impl WriteError {
    pub fn kind(&self) -> ErrorKind {
        self.cause().kind()
    }

    pub fn cause(&self) -> &ClientError {
        let (Self::NotApplied(cause) | Self::Unknown(cause)) = self;
        cause
    }

    pub(super) fn into_cause(self) -> ClientError {
        let (Self::NotApplied(cause) | Self::Unknown(cause)) = self;
        cause
    }
}

impl From<Status> for ClientError {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// The text of a status. It is never empty.
fn message(status: &Status) -> String {
    match (status.message(), status.code()) {
        ("", Code::Unimplemented) => "this port does not serve the client API. It is probably a peer port (2380 by default), \
                                      so use the member's client port (2379 by default)".to_owned(),
        ("", code) => format!("the server returned the gRPC status {code:?} without a message"),
        (text, _) => text.to_owned(),
    }
}

/// Whether the status came from a member and not from the transport.
pub(super) fn is_from_member(status: &Status) -> bool {
    std::error::Error::source(status).is_none()
}

/// Whether a member's error is temporary.
pub(super) fn is_passing(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Internal)
}
