//! Error types. A [`Refusal`] is a reply that is the same on every member, while an [`Error`] stops the member.
//! Operations that can produce either return a [`RequestError`], and the code that responds to the client tells the
//! two apart.

use crate::auth;
use crate::mvcc::{FeatureLevel, feature_level};
use crate::storage;
use quorate_base::types::Position;

/// Why a valid command or read was rejected. Every member reaches the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("required revision has been compacted")]
    Compacted,
    #[error("required revision is a future revision")]
    FutureRevision,
    #[error("requested lease not found")]
    LeaseNotFound,
    #[error("lease already exists")]
    LeaseExists,
    /// A leader's command about a lease is stale. It reached the log in a different term from the one in which the
    /// leader issued it, or after the lease ID was granted again. Never returned to clients.
    #[error("this leader is no longer responsible for the lease")]
    Fenced,
    #[error("key not found")]
    KeyNotFound,
    /// A `NOSPACE` alarm is active, or the quota is exhausted.
    #[error("database space exceeded")]
    NoSpace,
    /// A `CORRUPT` alarm is active: one member's data differs from that of the other members.
    #[error("corrupt cluster")]
    Corrupt,
    /// The command would touch more bytes than one atomic batch may hold.
    #[error("the command is too large to apply at once")]
    TooLarge,
    /// A removed member sent a command.
    #[error("the member has been permanently removed from the cluster")]
    MemberRemoved,
    /// The member's id belongs to another data directory.
    #[error("the member is registered with a different data directory")]
    MemberKnownElsewhere,
    /// The imported history of another cluster does not continue this store's history.
    #[error("the cluster holds something else than the beginning of this history")]
    OtherHistory,
    /// The write would exceed the quota with this [ID](crate::mvcc::Quota::id).
    #[error("prefix quota exceeded")]
    OverQuota { id: u64 },
    /// See [`Quotas::conflict`](crate::mvcc::Quotas::conflict).
    #[error("the prefix cannot get a quota beside the existing ones")]
    QuotaConflict,
    /// Permission was denied, or the change to users or roles is invalid.
    #[error(transparent)]
    Auth(#[from] auth::Refusal),
}

/// Why a command or a read failed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// Returned to the client.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Fatal: the member must stop.
    #[error(transparent)]
    Failed(#[from] Error),
}

impl RequestError {
    /// Returns the refusal for the client. An `Err` is a failure of the store, and must stop the member.
    pub fn into_refusal(self) -> Result<Refusal, Error> {
        match self {
            Self::Refused(refusal) => Ok(refusal),
            Self::Failed(error) => Err(error),
        }
    }
}

impl From<auth::Refusal> for RequestError {
    fn from(refusal: auth::Refusal) -> Self {
        Self::Refused(refusal.into())
    }
}

impl From<storage::Error> for RequestError {
    fn from(error: storage::Error) -> Self {
        Self::Failed(error.into())
    }
}

/// A failure of the store, as opposed to a rejected command. Always fatal to the member.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Storage(#[from] storage::Error),
    #[error("the state on disk is damaged: {what}")]
    Corrupt { what: &'static str },
    #[error(
        "the state on disk was written by a newer version: {what} has format {found}, but this \
         version only supports up to {supported}"
    )]
    NewerFormat {
        what: &'static str,
        found: u8,
        supported: u8,
    },
    /// A log entry or a row has a feature level that this build doesn't support. See [`feature_level`].
    #[error(
        "the cluster has feature level {found}, but this version only supports up to {known}: \
         upgrade this member",
        known = feature_level::KNOWN
    )]
    NewerLevel { found: FeatureLevel },
    #[error("entry {next} is out of order: the last applied entry is {applied}")]
    OutOfOrder { applied: Position, next: Position },
}

impl Error {
    /// `None` if nothing is wrong with the disk or the files.
    pub fn failure(&self) -> Option<storage::Failure> {
        match self {
            Self::Storage(error) => error.failure(),
            Self::Corrupt { .. } => Some(storage::Failure::Inconsistent),
            Self::NewerFormat { .. } | Self::NewerLevel { .. } | Self::OutOfOrder { .. } => None,
        }
    }

    /// Whether a view exceeded its limit on skipped tombstones, or a read [from memory](storage::from_memory) needed the disk.
    pub fn would_block(&self) -> bool {
        matches!(self, Self::Storage(storage::Error::WouldBlock))
    }

    /// Whether the state was written by a newer version of this program: the operator chose the
    /// wrong binary, and nothing was changed.
    pub fn is_newer_format(&self) -> bool {
        matches!(
            self,
            Self::NewerFormat { .. }
                | Self::NewerLevel { .. }
                | Self::Storage(storage::Error::NewerFormat { .. })
        )
    }
}
