//! Reads entries that are no longer cached from their segments, and verifies them.

use super::entry::LogEntry;
use super::error::LogError;
use super::index::Place;
use super::record::{self, HEADER_BYTES, Record};
use super::segment::{Segment, Sequence};
use bytes::Bytes;
use quorate_base::env::DiskFile;
use quorate_base::types::Position;
use std::io;
use std::path::PathBuf;

/// Approximate maximum size of one disk read.
const READ_BYTES: u32 = 1 << 20;

/// Entries of one segment that are fetched with a single read.
pub(super) struct Run {
    segment: Segment,
    entries: Vec<(Position, Place)>,
}

impl Run {
    pub(super) fn new(segment: Segment, position: Position, place: Place) -> Self {
        Self {
            segment,
            entries: vec![(position, place)],
        }
    }

    pub(super) fn push(&mut self, position: Position, place: Place) {
        self.entries.push((position, place));
    }

    pub(super) fn can_take(&self, next: Place) -> bool {
        let (Some((_, first)), Some((_, last))) = (self.entries.first(), self.entries.last())
        else {
            return false;
        };
        // A truncation can leave a gap before the next entry, but offsets never go backwards.
        next.sequence == first.sequence
            && next.offset > last.offset
            && next.offset - first.offset <= READ_BYTES
    }

    /// `read` takes a length and an offset, like [`DiskFile::read_vec_at`].
    pub(super) fn read(
        &self,
        read: impl Fn(&dyn DiskFile, usize, u64) -> io::Result<Vec<u8>>,
        path: impl Fn(Sequence) -> PathBuf,
        entries: &mut Vec<LogEntry>,
    ) -> io::Result<()> {
        let (Some((_, first)), Some((_, last))) = (self.entries.first(), self.entries.last())
        else {
            return Ok(());
        };
        let length =
            (last.offset - first.offset) as usize + HEADER_BYTES + last.payload_bytes as usize;
        let buffer = Bytes::from(read(&*self.segment.file, length, first.offset.into())?);
        for (position, place) in &self.entries {
            let bytes = buffer.slice((place.offset - first.offset) as usize..);
            let payload = self.check(*position, &bytes).ok_or_else(|| {
                let file = path(self.segment.header.sequence);
                let reason = "an entry read back is not what was written".to_owned();
                LogError::Damaged {
                    file,
                    offset: place.offset.into(),
                    reason,
                }
            })?;
            entries.push(LogEntry {
                position: *position,
                payload,
            });
        }
        Ok(())
    }

    fn check(&self, position: Position, bytes: &Bytes) -> Option<Bytes> {
        let header = record::header_at(bytes, self.segment.header.seed())?;
        let payload = header.payload(bytes)?;
        (header.record(payload)? == Record::Entry(position)).then(|| bytes.slice_ref(payload))
    }
}
