//! The state machine, which executes committed commands.
//!
//! It uses no async code, clock, randomness or network, so the same log produces the same logical state on every
//! member. An error while applying either becomes a [`Reply`] or stops the process (invariant 5 in
//! `docs/architecture.md`).
//!
//! * [`command`] and [`outcome`]: the commands in the log, and the replies to clients.
//! * [`apply`]: the [`StateMachine`], which turns entries into replies.
//! * [`Awaited`]: which replies this member builds.
//! * `cached`: which transactions can be applied without a read from disk.
//! * [`admission`]: which commands are rejected while an alarm is active.
//! * [`prefix_quota`]: which writes would exceed the quota of a prefix.
//! * `returned`: which stored pairs a command can return.
//! * [`footprint`]: how much memory, disk space and scanning a command would need.
//! * [`verdict`]: permission checks for commands.
//! * [`txn`]: transactions, which run their compares, then a dry run, then their operations.
//! * `compares` and `emptied`: how a transaction's compares and deletes avoid scanning a key twice.
//! * `long_reads`: which of a transaction's reads are left for another thread.
//! * [`salvage`]: applies entries to what is left of a damaged state.
//! * [`codec`]: the binary encoding of commands and replies.

pub mod admission;
pub mod apply;
mod awaited;
mod cached;
pub mod codec;
pub mod command;
mod compares;
mod emptied;
pub mod footprint;
pub mod jump;
mod long_reads;
pub mod outcome;
pub mod prefix_quota;
mod returned;
pub mod salvage;
pub mod txn;
pub mod verdict;

pub use apply::{Entry, EntryBody, StateMachine};
pub use awaited::{Awaited, ReplyLimit};
pub use codec::{BatchBuilder, COMMAND_FORMAT_VERSION, CodecError, LEVELED_FORMAT_VERSION};
pub use command::{Caller, Command};
pub use outcome::{Outcome, Refusal, Reply};
pub use txn::read_only_txn;

pub use crate::mvcc::{
    CheckpointInfo, ReadView, Sizes, Store, StoreOptions as StateOptions, Writer, reset_cluster,
};

use crate::mvcc;

/// An error in the state machine. Every case is fatal to the member.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    State(#[from] mvcc::Error),
    #[error("log entry {position}: {source}")]
    Entry {
        position: quorate_base::types::Position,
        #[source]
        source: CodecError,
    },
}

impl Error {
    /// Whether a newer version wrote the state or the log. If so, nothing was changed.
    pub fn is_newer_format(&self) -> bool {
        match self {
            Self::State(error) => error.is_newer_format(),
            Self::Entry { source, .. } => matches!(source, CodecError::NewerFormat(_)),
        }
    }
}
