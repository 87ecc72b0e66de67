//! What a stopped etcd member has written down besides its database: its log, and the keys of the old v2 API.
//!
//! etcd's database lags behind its log, and a member that was killed has acknowledged changes that only the log has.
//!
//! ```text
//! member/wal/0000000000000003-000000000001a2b3.wal   number of the segment, first entry in it
//! member/snap/0000000000000002-0000000000018bcd.snap term, index: membership, v2 keys
//! ```
//!
//! | file | what |
//! |---|---|
//! | [`segments`] | the log's files, and with which one to begin |
//! | [`records`] | the records in them: whole, cut off by a crash, or damaged |
//! | [`history`] | what counts of them: entries that no later one has replaced |
//! | [`messages`] | etcd's messages that only its files have |
//! | [`old_keys`] | keys of the v2 API, which stay behind |
//!
//! Everything is read from the front, twice at most, in bounded memory. The bytes are foreign: whatever they say is an answer
//! or an [`Error`].

pub mod history;
pub mod messages;
pub mod old_keys;
mod records;
mod segments;

pub use history::{Entries, Entry, EntryBody, History};
pub use old_keys::OldKeys;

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
