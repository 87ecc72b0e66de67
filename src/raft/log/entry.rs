//! The types of the log's interface.

use bytes::Bytes;
use quorate_base::knob::Knob;
use quorate_base::types::Position;
use std::io;

/// The largest payload of one entry. It is limited because offsets inside a segment must fit in 32 bits.
pub(super) const PAYLOAD_BYTES_MAX: usize = 1 << 30;

/// A log entry. The log doesn't interpret the payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    pub position: Position,
    pub payload: Bytes,
}

/// Consecutive entries of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub term: u64,
    pub first: u64,
    pub last: u64,
    /// Whether the payloads can be read. Otherwise only the positions are known.
    pub is_intact: bool,
}

impl Span {
    /// Groups ascending positions, each with whether it is intact.
    pub fn join(entries: impl IntoIterator<Item = (Position, bool)>) -> Vec<Self> {
        let mut spans: Vec<Self> = Vec::new();
        for (Position { term, index }, is_intact) in entries {
            match spans.last_mut() {
                Some(span)
                    if (span.term, span.last + 1, span.is_intact) == (term, index, is_intact) =>
                {
                    span.last = index;
                }
                _ => spans.push(Self {
                    term,
                    first: index,
                    last: index,
                    is_intact,
                }),
            }
        }
        spans
    }

    pub fn start(&self) -> Position {
        Position {
            term: self.term,
            index: self.first,
        }
    }

    pub fn end(&self) -> Position {
        Position {
            term: self.term,
            index: self.last,
        }
    }
}

/// Raft's hard state: the term, the candidate voted for, and whether a quorum granted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    pub term: u64,
    pub node: u64,
    pub committed: bool,
}

/// The vote and the bounds of the log, including the effects of queued operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct LogState {
    pub vote: Option<Vote>,
    /// The last entry that was purged.
    pub purged: Option<Position>,
    /// The last entry, or the last purged entry if the log is empty.
    pub last: Option<Position>,
}

/// Called when an operation is durable or has failed. Each callback is called exactly once, in
/// queue order. It usually runs on the writer's thread, so it must be quick. `Ok` is a watermark:
/// everything queued earlier is durable too.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// Size of a preallocated segment. A new log's first segment is smaller, so that the log opens
    /// quickly.
    pub segment_bytes: u64,
    /// Cache size for the newest payloads. Entries that aren't durable yet stay cached regardless.
    pub cache_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: Knob::SegmentBytes.or(16 << 20),
            cache_bytes: 16 << 20,
        }
    }
}

/// Counters since the log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Syncs on the append path: one per group, plus one whenever a segment fills up.
    pub fsyncs: u64,
    pub bytes_written: u64,
    pub entries_appended: u64,
    pub groups: u64,
    /// Total size of the segments that are still needed. This is a gauge, not a counter.
    pub bytes_kept: u64,
}
