//! Reasons for a member to stop itself, found in a peer's message or on its own disk.

/// Reported to the task that stops the process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FatalError {
    /// A newer build wrote something that this build can never read.
    #[error("{0}")]
    NewerFormat(String),
    /// The log has lost entries that this member had acknowledged, and possibly a vote too, so the member must never
    /// vote again (`peer/append/acknowledged.rs`).
    #[error("{0}")]
    LogLost(String),
    /// A row of the state can no longer be read. Holds RocksDB's message.
    #[error(
        "its state on disk is damaged ({0}); remove this member from the cluster and add it again with an \
         empty data directory"
    )]
    StateDamaged(String),
}
