//! Reads a stopped etcd member's other files: its write-ahead log, and the keys of the v2 API.
//!
//! etcd's database lags behind its log, so if a member was killed, some acknowledged changes exist only in the log.
//!
//! ```text
//! member/wal/0000000000000003-000000000001a2b3.wal   segment number, first index
//! member/snap/0000000000000002-0000000000018bcd.snap term, index (has the membership and v2 keys)
//! ```
//!
//! | file | what |
//! |---|---|
//! | [`segments`] | the log's files, and which one to start with |
//! | [`records`] | their records, which can be complete, torn by a crash, or corrupt |
//! | [`survivors`] | the entries that were never overwritten |
//! | [`messages`] | etcd's internal protobuf messages |
//! | [`old_keys`] | keys of the v2 API, which aren't migrated |
//!
//! Files are read sequentially, at most twice, in bounded memory. They are untrusted: any input produces a result or an
//! [`Error`].

pub mod messages;
pub mod old_keys;
mod records;
mod segments;
pub mod survivors;

pub use old_keys::OldKeys;
pub use survivors::{Entries, Entry, EntryBody, Survivors};

use std::io;

/// Why a log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {file}")]
    Io {
        file: String,
        #[source]
        source: io::Error,
    },
    #[error("no etcd log found in {dir}")]
    NoLog { dir: String },
    #[error("etcd's log is incomplete: a file is missing before {next}")]
    Missing { next: String },
    #[error(
        "etcd's log has a gap: it starts after entry {begins}, but the database ends at entry {after}"
    )]
    Gap { begins: u64, after: u64 },
    #[error("{file} is damaged at byte {offset}: {what}")]
    Damaged {
        file: String,
        offset: u64,
        what: &'static str,
    },
}

#[cfg(test)]
mod tests;
