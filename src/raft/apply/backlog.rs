//! Reads unapplied entries from the log in chunks.
//!
//! openraft loads all committed entries before it applies the first one. After a restart, or behind a stalled store,
//! that can be hundreds of megabytes. So it gets placeholders without payloads, and the applier reads the real entries
//! as it needs them. They stay in the log meanwhile, because it is purged only up to a snapshot of the applied state.

use crate::log::{LogEntry, SegmentedLog};
use crate::type_config::{Batch, Entry, log_id_of};
use crate::wire::{MEMBERSHIP, entry_from_log};
use bytes::Bytes;
use openraft::EntryPayload;
use quorate_base::types::Position;
use std::io;
use std::ops::Range;

const CHUNK_BYTES: usize = 1 << 20;

pub(crate) struct Backlog<'l> {
    log: &'l SegmentedLog,
    indexes: Range<u64>,
    chunk: std::vec::IntoIter<LogEntry>,
}

/// Returns placeholders for these entries. Membership entries are read in full, because openraft returns them to the
/// caller that requested the change.
pub(crate) fn placeholders(
    log: &SegmentedLog,
    indexes: Range<u64>,
) -> impl Iterator<Item = io::Result<Entry>> {
    let outline = log.outline(indexes.start, indexes.end).into_iter();
    outline.map(|(at, kind)| match kind {
        MEMBERSHIP => Backlog::new(log, at.index..at.index + 1).resolve(placeholder(at)),
        _ => Ok(placeholder(at)),
    })
}

/// Stands for the entry at `position`. A real batch is never empty, because it starts with its format version.
pub(crate) fn placeholder(position: Position) -> Entry {
    Entry {
        log_id: log_id_of(position),
        payload: EntryPayload::Normal(Batch(Bytes::new())),
    }
}

impl<'l> Backlog<'l> {
    pub(crate) fn new(log: &'l SegmentedLog, indexes: Range<u64>) -> Self {
        let chunk = Vec::new().into_iter();
        Self {
            log,
            indexes,
            chunk,
        }
    }

    /// Replaces a placeholder with its entry, and returns a real entry as it is. Calls must come in log order.
    pub(super) fn resolve(&mut self, entry: Entry) -> io::Result<Entry> {
        if !matches!(&entry.payload, EntryPayload::Normal(batch) if batch.0.is_empty()) {
            return Ok(entry);
        }
        let is_earlier = |it: &Entry| it.log_id.index < entry.log_id.index;
        match self
            .find(|it| !it.as_ref().is_ok_and(is_earlier))
            .transpose()?
        {
            Some(found) if found.log_id == entry.log_id => Ok(found),
            _ => Err(io::Error::other(format!(
                "committed entry {} is missing from the Raft log",
                entry.log_id.index
            ))),
        }
    }
}

impl Iterator for Backlog<'_> {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        let Range { start, end } = self.indexes;
        if self.chunk.len() == 0 && start < end {
            match self.log.read(start, end, CHUNK_BYTES) {
                Ok(chunk) => self.chunk = chunk.into_iter(),
                Err(error) => {
                    self.indexes.start = end;
                    return Some(Err(error));
                }
            }
        }
        let entry = self.chunk.next()?;
        self.indexes.start = entry.position.index + 1;
        Some(entry_from_log(entry))
    }
}
