//! Reasons for a member to stop itself, found in a peer's message or on its own disk.

/// Reported to the task that stops the process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FatalError {
    /// A newer build wrote something that this build can never read.
    #[error("{0}")]
    NewerFormat(String),
    /// The log has lost entries that this member had acknowledged (`peer/append/acknowledged.rs`).
    #[error("{0}")]
    LogLost(String),
    /// A part of the state or the log can no longer be read.
    #[error("{0}")]
    Damaged(String),
}
