//! Iterates over a log's records, across all of its segments.
//!
//! ```text
//! length u64: 56 bits; how many zeros follow the record: 3 bits; 4 bits unused; whether zeros follow: 1 bit
//! record     {kind, crc, data}
//! zeros      up to a multiple of 8 bytes
//! ```
//!
//! Integers are little-endian. Segments are preallocated with zeros, so a length of 0 marks the end. The CRC is
//! cumulative: it covers the data of all records since the start of the log.
//!
//! **After a crash**, the last segment can end in a torn record, of which only some sectors reached the disk. That
//! record was never acknowledged, so the log ends before it. Any other invalid record is corruption. A corrupt length
//! could look like a torn record, but each record encodes its length twice, so we can tell them apart.

use super::Error;
use super::messages::WalRecord;
use super::segments::Segment;
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use prost::Message;
use prost::encoding::decode_varint;
use quorate_base::env::{Disk, DiskFile};
use std::io;
use std::path::PathBuf;

/// The read size, unless a record is longer.
const READ_BYTES: u64 = 1 << 20;
/// The maximum size of a record. It is many times the largest request that etcd can be configured to accept.
const RECORD_BYTES_MAX: u64 = 512 << 20;
const LENGTH_BYTES: u64 = 8;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

/// Record types.
pub(super) const METADATA: i64 = 1;
pub(super) const ENTRY: i64 = 2;
pub(super) const STATE: i64 = 3;
const CRC: i64 = 4;
pub(super) const SNAPSHOT: i64 = 5;

pub(super) struct Records<'d> {
    disk: &'d dyn Disk,
    segments: std::vec::IntoIter<Segment>,
    open: Option<OpenSegment>,
    /// The running CRC. It is `None` until the first record supplies the initial value.
    sum: Option<Digest>,
}

struct OpenSegment {
    path: PathBuf,
    file: Box<dyn DiskFile>,
    bytes: u64,
    /// The offsets of the last record read and of the next one.
    last: u64,
    offset: u64,
    is_last: bool,
    /// The read buffer: a file offset, and the bytes that start there.
    piece: (u64, Bytes),
}

/// The result of reading at a record boundary.
enum ParsedRecord {
    Record(Bytes),
    /// The segment ends.
    End,
    /// The file ends in the middle of a record.
    Cut,
}

impl<'d> Records<'d> {
    pub(super) fn new(disk: &'d dyn Disk, segments: Vec<Segment>) -> Self {
        Self {
            disk,
            segments: segments.into_iter(),
            open: None,
            sum: None,
        }
    }

    /// Returns the next record, skipping CRC records, or `None` at the end of the log.
    pub(super) fn next(&mut self) -> Result<Option<WalRecord>, Error> {
        loop {
            let Some(segment) = &mut self.open else {
                let Some(next) = self.segments.next() else {
                    return Ok(None);
                };
                let is_last = self.segments.len() == 0;
                self.open = Some(OpenSegment::new(self.disk, next.path, is_last)?);
                continue;
            };
            let bytes = match segment.next()? {
                ParsedRecord::Record(bytes) => bytes,
                ParsedRecord::Cut if !segment.is_last => {
                    return Err(segment.damaged("truncated record"));
                }
                ParsedRecord::End | ParsedRecord::Cut => {
                    self.open = None;
                    continue;
                }
            };
            match check(&mut self.sum, &bytes) {
                Ok(Some(record)) => return Ok(Some(record)),
                Ok(None) => {}
                Err(_) if segment.is_last && is_torn(segment.last + LENGTH_BYTES, &bytes) => {
                    self.open = None;
                }
                Err(what) => return Err(segment.damaged(what)),
            }
        }
    }

    /// Builds a corruption error for the record that was just read.
    pub(super) fn damaged(&self, what: &'static str) -> Error {
        match &self.open {
            Some(segment) => segment.damaged(what),
            None => Error::Damaged {
                file: "etcd's log".to_owned(),
                offset: 0,
                what,
            },
        }
    }
}

/// Decodes a record and verifies its CRC. Returns `None` for a CRC record, which has no data.
fn check(sum: &mut Option<Digest>, bytes: &Bytes) -> Result<Option<WalRecord>, &'static str> {
    let record = WalRecord::decode(bytes.clone()).map_err(|_| "invalid record")?;
    if record.kind == CRC {
        let expected = sum.as_ref().map(Digest::finalize);
        if expected.is_some_and(|expected| expected != u64::from(record.crc)) {
            return Err("checksum does not continue from the previous file");
        }
        let state = u64::from(!record.crc);
        *sum = Some(Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, state));
        return Ok(None);
    }
    let sum = sum
        .as_mut()
        .ok_or("the file does not start with a checksum")?;
    sum.update(&record.data);
    if sum.finalize() == u64::from(record.crc) {
        Ok(Some(record))
    } else {
        Err("record checksum mismatch")
    }
}

impl OpenSegment {
    fn new(disk: &dyn Disk, path: PathBuf, is_last: bool) -> Result<Self, Error> {
        let io = |source| Error::Io {
            file: path.display().to_string(),
            source,
        };
        let file = disk.open_to_read(&path).map_err(io)?;
        let bytes = file.len().map_err(io)?;
        Ok(Self {
            path,
            file,
            bytes,
            last: 0,
            offset: 0,
            is_last,
            piece: (0, Bytes::new()),
        })
    }

    fn next(&mut self) -> Result<ParsedRecord, Error> {
        let at = self.offset;
        self.last = at;
        let left = self.bytes - at;
        if left < LENGTH_BYTES {
            return Ok(if left == 0 {
                ParsedRecord::End
            } else {
                ParsedRecord::Cut
            });
        }
        let word = self.read(at, LENGTH_BYTES)?;
        let word = word
            .first_chunk()
            .map_or(0, |word| u64::from_le_bytes(*word));
        if word == 0 {
            return Ok(ParsedRecord::End);
        }
        let length = word & ((1 << 56) - 1);
        let zeros = if word >> 63 == 1 { (word >> 56) & 7 } else { 0 };
        let left = left - LENGTH_BYTES;
        if length > RECORD_BYTES_MAX {
            return Err(self.damaged("record is too long"));
        }
        if length + zeros > left {
            let there = self.read(at + LENGTH_BYTES, left.min(SECTOR_BYTES))?;
            return match says_other_length(at + LENGTH_BYTES, &there, length) {
                true => Err(self.damaged("record has conflicting lengths")),
                false => Ok(ParsedRecord::Cut),
            };
        }
        let record = self.read(at + LENGTH_BYTES, length)?;
        self.offset = at + LENGTH_BYTES + length + zeros;
        Ok(ParsedRecord::Record(record))
    }

    /// Reads a byte range, which must lie within the file.
    fn read(&mut self, offset: u64, count: u64) -> Result<Bytes, Error> {
        let (start, piece) = &self.piece;
        let within = |start: u64, piece: &Bytes| {
            let from = usize::try_from(offset.checked_sub(start)?).ok()?;
            let to = from.checked_add(usize::try_from(count).ok()?)?;
            (to <= piece.len()).then(|| piece.slice(from..to))
        };
        if let Some(found) = within(*start, piece) {
            return Ok(found);
        }
        let length = count.max(READ_BYTES).min(self.bytes - offset);
        let read = usize::try_from(length)
            .map_err(io::Error::other)
            .and_then(|length| self.file.read_vec_at(length, offset));
        let read = read.map_err(|source| Error::Io {
            file: self.path.display().to_string(),
            source,
        })?;
        self.piece = (offset, Bytes::from(read));
        let found = within(offset, &self.piece.1);
        found.ok_or_else(|| self.damaged("the file shrank while it was being read"))
    }

    /// Builds a corruption error for the record that was just read.
    fn damaged(&self, what: &'static str) -> Error {
        Error::Damaged {
            file: self.path.display().to_string(),
            offset: self.last,
            what,
        }
    }
}

/// Whether the record at `offset` is torn, meaning that only some of its sectors reached the disk.
fn is_torn(offset: u64, record: &[u8]) -> bool {
    let length = record.len() as u64;
    !says_other_length(offset, record, length)
        && sectors(offset, record).any(|sector| sector.iter().all(|byte| *byte == 0))
}

/// Splits a record at sector boundaries.
fn sectors(offset: u64, record: &[u8]) -> impl Iterator<Item = &[u8]> {
    let in_first = SECTOR_BYTES - offset % SECTOR_BYTES;
    let in_first = usize::try_from(in_first).map_or(record.len(), |bytes| bytes.min(record.len()));
    let (first, others) = record.split_at(in_first);
    std::iter::once(first).chain(others.chunks(512))
}

/// Whether the record's protobuf encoding implies a length other than `length`. Only the first sector is examined,
/// because it was either written together with the length prefix or not written at all.
fn says_other_length(offset: u64, record: &[u8], length: u64) -> bool {
    let Some(first) = sectors(offset, record).next() else {
        return false;
    };
    let own_length = || {
        let mut rest = first;
        loop {
            match decode_varint(&mut rest).ok()? {
                // The `kind` and `crc` fields.
                0x08 | 0x10 => drop(decode_varint(&mut rest).ok()?),
                0x1a => {
                    let data = decode_varint(&mut rest).ok()?;
                    return data.checked_add((first.len() - rest.len()) as u64);
                }
                _ => return None,
            }
        }
    };
    own_length().is_some_and(|own| own != length)
}
