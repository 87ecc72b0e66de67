//! What the program sent and received. Times are microseconds since the run began.

use super::transcript::Transcript;
use bytes::Bytes;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Program,
    Member,
}

#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// In the order in which they ended.
    pub(super) calls: Vec<Call>,
    pub(super) connections: Vec<Connection>,
    /// In the order in which they were confirmed.
    pub(super) watchers: Vec<Watcher>,
    pub(super) leases: BTreeMap<i64, Lease>,
    /// What the program did that can mislead the judges, such as "compacted the history".
    pub(super) disturbance: Option<&'static str>,
    pub(super) transcript: Transcript,
}

/// A unary call, a lease's renewal, or the failure of a stream.
#[derive(Clone, Debug, Default)]
pub(super) struct Call {
    /// Such as `Put`.
    pub(super) method: String,
    /// Counts from 1.
    pub(super) copy: usize,
    pub(super) node: usize,
    pub(super) sent: u64,
    pub(super) ended: u64,
    /// Whether it can change the store. A renewal doesn't count, because it is harmless to repeat.
    pub(super) writes: bool,
    /// The first key that it names.
    pub(super) key: Bytes,
    pub(super) reads: Vec<Span>,
    pub(super) error: Option<Error>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Error {
    pub(super) kind: String,
    /// Whether the call certainly had no effect.
    pub(super) is_rejection: bool,
}

impl Error {
    pub(super) fn open(kind: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            is_rejection: false,
        }
    }
}

impl Call {
    pub(super) fn is_unknown_write(&self) -> bool {
        self.writes && self.error.as_ref().is_some_and(|it| !it.is_rejection)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Connection {
    pub(super) copy: usize,
    pub(super) node: usize,
    /// It wasn't plain HTTP. Most likely the program tried TLS.
    pub(super) is_unreadable: bool,
    /// Whether the program has asked a quiet member for a sign of life, with a ping or a health check.
    pub(super) has_pinged: bool,
    /// The longest time without a byte from the member, while a call or a stream was open.
    pub(super) longest_quiet: u64,
    pub(super) has_unguarded_watch: bool,
}

/// A key, or a range of keys, as etcd's requests give it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) key: Bytes,
    pub(super) end: Bytes,
}

impl Span {
    /// Copies the bytes, because they would keep their whole message in memory.
    pub(super) fn new(key: &[u8], end: &[u8]) -> Self {
        Self {
            key: Bytes::copy_from_slice(key),
            end: Bytes::copy_from_slice(end),
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => key == self.key,
            end => key >= &self.key[..] && (end == [0] || key < end),
        }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.end.is_empty() { "" } else { "…" };
        write!(formatter, "{}{more}", self.key.escape_ascii())
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Watcher {
    pub(super) copy: usize,
    pub(super) node: usize,
    pub(super) span: Span,
    pub(super) skips_puts: bool,
    pub(super) skips_deletes: bool,
    /// The first revision that the watcher should receive.
    pub(super) start: i64,
    pub(super) opened: u64,
    pub(super) closed: Option<u64>,
    /// Whether the watch ended with an error or a closed connection, rather than being canceled by the program.
    pub(super) is_broken: bool,
    /// When each response with events arrived, and its last revision.
    pub(super) deliveries: Vec<(u64, i64)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Lease {
    pub(super) ttl: i64,
    pub(super) is_renewed: bool,
    /// When the program first asked to revoke it.
    pub(super) revoked: Option<u64>,
}
