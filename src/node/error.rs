//! The errors of a request. `src/server/api/messages/status.rs` maps each to its etcd code and text.

use quorate_store::state_machine::Refusal;
use tokio::time::error::Elapsed;

/// The maximum number of auth tokens in a cluster. Each member issues at most one token per user in each expiry round,
/// and a token lives for four rounds.
pub(super) const TOKENS_MAX: u64 = 500_000;
/// The longest key that a member with a memory limit stores.
pub(super) const KEY_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The client's deadline or the server's has passed.
    #[error("request timed out")]
    Timeout,
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFail,
    #[error("request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// A queue is full. The request was not executed.
    #[error("too many requests")]
    TooManyRequests,
    #[error(
        "the response needs more than the {allowed_mib} MiB that this member's memory limit of {limit_mib} MiB leaves \
         for it; read the range in pages (set a limit), or raise the memory limit"
    )]
    ResponseTooLarge {
        allowed_mib: usize,
        limit_mib: usize,
    },
    #[error(
        "the write needs more than the {allowed_mib} MiB that this member's memory limit of {limit_mib} MiB leaves \
         for it, and changed nothing; delete or read smaller ranges, or raise the memory limit"
    )]
    WriteTooLarge {
        allowed_mib: usize,
        limit_mib: usize,
    },
    /// The write's reply turned out larger than it was measured, because another write came first.
    #[error(
        "the write was applied, but its response is too large for this member's memory limit; don't repeat the write; read \
         the keys in pages, or raise the memory limit"
    )]
    AppliedWithoutReply,
    #[error(
        "a key has {bytes} bytes, but a member with a memory limit stores keys of at most {KEY_BYTES_MAX}; nothing was \
         changed; shorten the key, for example by hashing it, or start the members with --memory-limit-bytes=-1"
    )]
    KeyTooLong { bytes: usize },
    #[error(
        "deleted values stay readable until the next compaction, and this member's disk has room for only {room_mib} MiB \
         of them; nothing was deleted; add disk space, or compact and defragment, then delete smaller ranges and \
         compact after each; a compaction makes all earlier deletions permanent, so first check \
         `quorate history --deleted --prefix ''` for any that you need to undo"
    )]
    DeleteNeedsSpace { room_mib: u64 },
    /// The state machine rejected the request, for example because the revision is compacted.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The store cannot be read, which indicates a damaged disk.
    #[error("corrupt cluster")]
    Corrupt,
    /// This member is on standby because its disk is full. The request was not executed, and another member can serve
    /// it.
    #[error("no space left on the disk of this member")]
    DiskFull,
    /// This member lags too far behind the leader. The request was not executed, and another member can serve it.
    #[error("this member is too far behind the leader")]
    Behind,
    /// This member has no leader, or has not caught up with it. The request was not executed, and another member can
    /// serve it.
    #[error("this member is waiting for a quorum")]
    NoQuorum,
    /// This member has a leader and a quorum, but the answer took too long. The request was not executed, or is safe to
    /// repeat.
    #[error("this member or its leader is too busy to answer in time")]
    Busy,
    #[error("server stopped")]
    Stopped,
    #[error("authentication failed, password was given for no password user")]
    NoPasswordUser,
    #[error("password length exceeds 72 bytes")]
    PasswordTooLong,
    #[error(
        "the cluster has reached its limit of {TOKENS_MAX} tokens; unused tokens expire after \
         --auth-token-ttl"
    )]
    TooManyTokens,
    /// Tokens are signed elsewhere: this member has no private key.
    #[error("token signing attempted with verify-only key")]
    VerifyOnly,
}

impl From<Elapsed> for NodeError {
    fn from(_: Elapsed) -> Self {
        Self::Timeout
    }
}

impl NodeError {
    /// Whether the command may still take effect despite this error.
    pub fn is_unknown_outcome(self) -> bool {
        matches!(
            self,
            Self::Timeout | Self::TimeoutLeaderFail | Self::TimeoutConnectionLost | Self::Stopped
        )
    }
}
