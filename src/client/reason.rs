//! Determines why a member rejected a call. etcd's protocol gives the reason only in the error message, and only this
//! module parses those messages.

use quorate_base::lock_claim::SESSION_EXPIRED;
use quorate_base::types::{DISK_FULL, NOT_SERVING};
use tonic::Code;

pub(super) const NO_LEADER: &str = "etcdserver: no leader";
/// A lagging member appends this text to [`NOT_SERVING`] in its error message.
pub const BEHIND: &str = ": it is too far behind the leader";
/// The start of the error message for a write that exceeds the quota of a prefix.
pub const OVER_QUOTA: &str = "quorate: prefix quota exceeded";
/// The start of the client's own message when it ends a watch because the cluster was rebuilt or restored.
pub(super) const HISTORY_REPLACED: &str = "the cluster's history was replaced";
/// The start of the client's own message when TLS keeps it from connecting.
pub(super) const TLS_REJECTED: &str = "the TLS handshake was rejected";
/// The start of the client's own message for a value that it can't convert.
pub(super) const INVALID_VALUE: &str = "invalid value for the key";
/// The start of the client's own message when a lock, a claim or a registration has ended.
pub(super) const LOST: &str = "this client no longer holds the key";

/// What kind of failure an error is. Later releases can add kinds, and move errors out of `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No member can be reached, or the cluster has no leader or is overloaded. Try again later.
    Unavailable,
    /// The time limit of the call has passed. Try again later.
    TimedOut,
    /// The write would exceed the quota of a prefix.
    QuotaFull,
    /// The whole database has reached its quota, so it accepts only reads and deletes.
    DatabaseFull,
    /// The user's roles don't allow the call.
    PermissionDenied,
    /// The password or the token is wrong or missing.
    Unauthenticated,
    /// The members reject the client's certificate, or the client rejects theirs.
    TlsRejected,
    /// A revision that the call needs was compacted. Read the keys again.
    Compacted,
    /// The cluster was rebuilt, or restored to an earlier revision. Read the keys again.
    HistoryReplaced,
    /// The lease, the lock or the claim has ended.
    Lost,
    /// A request or a response is too large, or a transaction has too many operations.
    TooLarge,
    /// A value isn't the JSON or the counter that the call expects.
    InvalidValue,
    /// An argument or an option is invalid, such as an empty key.
    InvalidRequest,
    /// A key, user, role or member that the call needs doesn't exist.
    NotFound,
    /// The key, lease, user or role is taken.
    AlreadyExists,
    Other,
}

impl ErrorKind {
    /// The kind of an error from a member, or from the client itself.
    pub(super) fn of(code: Code, text: &str) -> Self {
        match Reason::parse(text) {
            reason if reason.is_unserved() || reason.is_about_one_member() => Self::Unavailable,
            reason if reason.is_about_token() => Self::Unauthenticated,
            Reason::NotLeader | Reason::ConnectionLost => Self::Unavailable,
            Reason::OverQuota => Self::QuotaFull,
            Reason::PermissionDenied => Self::PermissionDenied,
            Reason::WrongPassword => Self::Unauthenticated,
            Reason::TlsRejected => Self::TlsRejected,
            Reason::Compacted => Self::Compacted,
            Reason::HistoryReplaced => Self::HistoryReplaced,
            Reason::LeaseNotFound | Reason::SessionExpired => Self::Lost,
            Reason::TooManyOperations | Reason::RequestTooLarge | Reason::TooLarge => {
                Self::TooLarge
            }
            Reason::NameNotFound | Reason::NotGranted => Self::NotFound,
            Reason::NameExists | Reason::LeaseExists => Self::AlreadyExists,
            _ if text.starts_with(INVALID_VALUE) => Self::InvalidValue,
            _ if text.ends_with("database space exceeded") => Self::DatabaseFull,
            _ if text.ends_with("etcdserver: key not found") => Self::NotFound,
            _ if text.starts_with("etcdserver: request timed out") => Self::TimedOut,
            _ if text == "context deadline exceeded" => Self::TimedOut,
            _ => match code {
                Code::Unavailable | Code::Internal => Self::Unavailable,
                Code::DeadlineExceeded => Self::TimedOut,
                Code::PermissionDenied => Self::PermissionDenied,
                Code::Unauthenticated => Self::Unauthenticated,
                Code::InvalidArgument | Code::OutOfRange => Self::InvalidRequest,
                Code::NotFound => Self::NotFound,
                Code::AlreadyExists => Self::AlreadyExists,
                _ => Self::Other,
            },
        }
    }
}

/// Why a call was rejected. An error has its own variant only if some code acts on it. The rest are `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{self:?}")]
pub enum Reason {
    /// The member is starting, or has no quorum.
    NotServing,
    /// The member's state is out of date, because it lags or its disk is full.
    Stale,
    NoLeader,
    NotLeader,
    Learner,
    TooManyRequests,
    /// The member lost its connection to a peer. The call may still have been executed.
    ConnectionLost,
    AuthNotEnabled,
    WrongPassword,
    NoCredentials,
    InvalidToken,
    OldAuthRevision,
    PermissionDenied,
    NoRootRole,
    /// There is no such user or role.
    NameNotFound,
    NameExists,
    NotGranted,
    LeaseNotFound,
    LeaseExists,
    /// The key of a contender for a lock or a leadership is gone.
    SessionExpired,
    Compacted,
    FutureRevision,
    TooManyOperations,
    RequestTooLarge,
    /// A size limit was exceeded, other than the limit that `RequestTooLarge` reports.
    TooLarge,
    /// The write would exceed the quota of a prefix.
    OverQuota,
    /// An import of another cluster's history was rejected, because this cluster already holds different data.
    OtherHistory,
    HistoryReplaced,
    TlsRejected,
    Other,
}

/// These texts are matched against the end of an error message, because a canceled watch adds a prefix to them.
const ENDINGS: &[(&str, Reason)] = &[
    (NO_LEADER, Reason::NoLeader),
    (SESSION_EXPIRED, Reason::SessionExpired),
    ("etcdserver: not leader", Reason::NotLeader),
    ("etcdserver: rpc not supported for learner", Reason::Learner),
    ("etcdserver: too many requests", Reason::TooManyRequests),
    ("possibly due to connection lost", Reason::ConnectionLost),
    (
        "etcdserver: authentication is not enabled",
        Reason::AuthNotEnabled,
    ),
    ("invalid user ID or password", Reason::WrongPassword),
    ("etcdserver: user name is empty", Reason::NoCredentials),
    ("etcdserver: invalid auth token", Reason::InvalidToken),
    (
        "etcdserver: revision of auth store is old",
        Reason::OldAuthRevision,
    ),
    ("etcdserver: permission denied", Reason::PermissionDenied),
    ("root user does not have root role", Reason::NoRootRole),
    ("name not found", Reason::NameNotFound),
    ("name already exists", Reason::NameExists),
];

/// These phrases match anywhere in an error message, because details can follow them. The first entry that matches
/// wins.
const PHRASES: &[(&str, Reason)] = &[
    ("not granted", Reason::NotGranted),
    ("lease not found", Reason::LeaseNotFound),
    ("lease already exists", Reason::LeaseExists),
    ("has been compacted", Reason::Compacted),
    ("future revision", Reason::FutureRevision),
    ("too many operations", Reason::TooManyOperations),
    ("request is too large", Reason::RequestTooLarge),
    ("too large", Reason::TooLarge),
    ("larger than", Reason::TooLarge),
    ("something else than the beginning", Reason::OtherHistory),
];

impl Reason {
    pub fn parse(text: &str) -> Self {
        match text.strip_prefix(NOT_SERVING) {
            Some(BEHIND) => Self::Stale,
            Some(_) => Self::NotServing,
            None if text == DISK_FULL => Self::Stale,
            // Check this first, because the rest of the message contains the key prefix, which could match any phrase.
            None if text.starts_with(OVER_QUOTA) => Self::OverQuota,
            None if text.starts_with(HISTORY_REPLACED) => Self::HistoryReplaced,
            None if text.starts_with(TLS_REJECTED) => Self::TlsRejected,
            None if text.starts_with(LOST) => Self::SessionExpired,
            None if text.starts_with(INVALID_VALUE) => Self::Other,
            None => {
                let ending = ENDINGS.iter().find(|it| text.ends_with(it.0));
                let found = ending.or_else(|| PHRASES.iter().find(|it| text.contains(it.0)));
                found.map_or(Self::Other, |it| it.1)
            }
        }
    }

    /// Whether the member was unable to serve the call. Such a call had no effect.
    pub fn is_unserved(self) -> bool {
        matches!(self, Self::NotServing | Self::Stale)
    }

    /// Whether this is an etcd error that concerns only the member that returned it. The call wasn't executed, so it is
    /// safe to retry on another member.
    pub(super) fn is_about_one_member(self) -> bool {
        matches!(self, Self::NoLeader | Self::TooManyRequests | Self::Learner)
    }

    /// Whether the call might succeed with a new auth token.
    pub fn is_about_token(self) -> bool {
        matches!(
            self,
            Self::InvalidToken | Self::OldAuthRevision | Self::NoCredentials
        )
    }
}

/// Whether a member has rejected a request for its size, before it read it.
pub(super) fn is_too_large_to_receive(text: &str) -> bool {
    text.starts_with("grpc: received message larger than max")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kind_of_an_error_does_not_depend_on_the_keys_in_its_text() {
        for (code, text, kind) in [
            (Code::ResourceExhausted, OVER_QUOTA, ErrorKind::QuotaFull),
            (
                Code::InvalidArgument,
                INVALID_VALUE,
                ErrorKind::InvalidValue,
            ),
            (Code::Aborted, LOST, ErrorKind::Lost),
        ] {
            let text = format!("{text} \"has been compacted\": {NO_LEADER}");
            assert_eq!(ErrorKind::of(code, &text), kind, "{text}");
        }
    }

    #[test]
    fn prefixes_and_details_do_not_change_the_reason() {
        for (text, reason) in [
            (
                "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
                Reason::InvalidToken,
            ),
            (
                "mvcc: required revision has been compacted; the oldest available revision is 7",
                Reason::Compacted,
            ),
            (
                &format!("{NOT_SERVING}: its backup is too large"),
                Reason::NotServing,
            ),
            ("etcdserver: request is too large", Reason::RequestTooLarge),
            ("etcdserver: request timed out", Reason::Other),
        ] {
            assert_eq!(Reason::parse(text), reason, "{text}");
        }
    }
}
