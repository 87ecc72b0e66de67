//! What can go wrong. A [`Refusal`] is an answer that every member gives alike; an [`Error`] ends the member. What may
//! do either fails with a [`RequestError`], and the code that answers the client tells the two apart.

use crate::mvcc::{FeatureLevel, feature_level};
use crate::rights;
use crate::storage;
use crate::types::Position;

/// Why a valid command or read is not carried out. Deterministic: every member says the same.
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
    /// A leader's decision about a lease reached the log in a later term, or after the lease was granted anew. Clients
    /// never get this answer.
    #[error("this leader is no longer responsible for the lease")]
    Fenced,
    #[error("key not found")]
    KeyNotFound,
    /// An alarm says that a member has no space left, or the quota is used up.
    #[error("database space exceeded")]
    NoSpace,
    /// An alarm says that a member holds other data than the rest.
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
    /// The history of another cluster does not follow on what is here.
    #[error("the cluster holds something else than the beginning of this history")]
    OtherHistory,
    /// The caller may not do it, or the change of users and roles makes no sense.
    #[error(transparent)]
    Rights(#[from] rights::Refusal),
}

/// Why a command or a read has no result.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// An answer for the client.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The end of the member.
    #[error(transparent)]
    Failed(#[from] Error),
}

impl RequestError {
    /// The answer for the client.
    ///
    /// # Errors
    /// There is none: the member ends.
    pub fn into_refusal(self) -> Result<Refusal, Error> {
        match self {
            Self::Refused(refusal) => Ok(refusal),
            Self::Failed(error) => Err(error),
        }
    }
}

impl From<rights::Refusal> for RequestError {
    fn from(refusal: rights::Refusal) -> Self {
        Self::Refused(refusal.into())
    }
}

impl From<storage::Error> for RequestError {
    fn from(error: storage::Error) -> Self {
        Self::Failed(error.into())
    }
}

/// What can go wrong in the state, apart from what a command may be refused for. All of it is fatal
/// to the member.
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
    /// By a log entry or a row: see [`feature_level`].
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
    /// Whether a view with a tombstone limit met more deleted rows than that.
    pub fn is_tombstone_limit(&self) -> bool {
        matches!(self, Self::Storage(storage::Error::TooManyTombstones))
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
