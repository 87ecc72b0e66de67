//! The records of a log, one by one, through all its segments.
//!
//! ```text
//! length u64: 56 bits; how many zeros follow the record: 3 bits; 4 bits unused; whether zeros follow: 1 bit
//! record     {kind, crc, data}
//! zeros      up to a multiple of 8 bytes
//! ```
//!
//! Integers are little-endian. A length of 0 ends the segment: its file was filled with zeros in advance. The crc is that of
//! the data of all records since the log began.
//!
//! **After a crash** the last segment may end in a record of which the disk has only some sectors. It was never acknowledged,
//! and the log ends before it. Any other record that is not what it was is damage. The two look alike if only a length is
//! damaged, but a record says its length twice.

use super::Error;
use super::messages::Record;
use super::segments::Segment;
use crate::env::{Disk, DiskFile};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use prost::Message;
use prost::encoding::decode_varint;
use std::io;
use std::path::PathBuf;

/// Bytes read at a time, if a record is not longer.
const READ_BYTES: u64 = 1 << 20;
/// Many times what an etcd can be told to take in one request.
const RECORD_BYTES_MAX: u64 = 512 << 20;
const LENGTH_BYTES: u64 = 8;
/// What a disk writes at once.
const SECTOR_BYTES: u64 = 512;

/// The kinds of records.
pub(super) const METADATA: i64 = 1;
pub(super) const ENTRY: i64 = 2;
pub(super) const STATE: i64 = 3;
const CRC: i64 = 4;
pub(super) const SNAPSHOT: i64 = 5;

pub(super) struct Records<'d> {
    disk: &'d dyn Disk,
    segments: std::vec::IntoIter<Segment>,
    open: Option<OpenSegment>,
    /// Of all data so far. None before the first record, which says with what to begin.
    sum: Option<Digest>,
}

struct OpenSegment {
    path: PathBuf,
    file: Box<dyn DiskFile>,
    bytes: u64,
    /// Of the record that was read last, and of the next one.
    last: u64,
    offset: u64,
    is_last: bool,
    /// A piece of the file, and where it begins.
    piece: (u64, Bytes),
}

/// What stands where a record should begin.
enum Found {
    Record(Bytes),
    /// The segment ends.
    End,
    /// The file ends, and the record should go on.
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

    /// The next record, but for those that carry on the sum. None: the log ends.
    pub(super) fn next(&mut self) -> Result<Option<Record>, Error> {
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
                Found::Record(bytes) => bytes,
                Found::Cut if !segment.is_last => {
                    return Err(segment.damaged("truncated record"));
                }
                Found::End | Found::Cut => {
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

    /// Says what is wrong with the record that was just read.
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

/// Decodes a record and compares its sum. None: it only said the sum.
fn check(sum: &mut Option<Digest>, bytes: &Bytes) -> Result<Option<Record>, &'static str> {
    let record = Record::decode(bytes.clone()).map_err(|_| "invalid record")?;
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

    fn next(&mut self) -> Result<Found, Error> {
        let at = self.offset;
        self.last = at;
        let left = self.bytes - at;
        if left < LENGTH_BYTES {
            return Ok(if left == 0 { Found::End } else { Found::Cut });
        }
        let word = self.read(at, LENGTH_BYTES)?;
        let word = word
            .first_chunk()
            .map_or(0, |word| u64::from_le_bytes(*word));
        if word == 0 {
            return Ok(Found::End);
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
                false => Ok(Found::Cut),
            };
        }
        let record = self.read(at + LENGTH_BYTES, length)?;
        self.offset = at + LENGTH_BYTES + length + zeros;
        Ok(Found::Record(record))
    }

    /// Bytes that are there.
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

    /// Finds fault with the record that was read last.
    fn damaged(&self, what: &'static str) -> Error {
        Error::Damaged {
            file: self.path.display().to_string(),
            offset: self.last,
            what,
        }
    }
}

/// Whether a record that begins at `offset` is one of which the disk has some sectors and others not.
fn is_torn(offset: u64, record: &[u8]) -> bool {
    let length = record.len() as u64;
    !says_other_length(offset, record, length)
        && sectors(offset, record).any(|sector| sector.iter().all(|byte| *byte == 0))
}

/// What a record has of each sector.
fn sectors(offset: u64, record: &[u8]) -> impl Iterator<Item = &[u8]> {
    let in_first = SECTOR_BYTES - offset % SECTOR_BYTES;
    let in_first = usize::try_from(in_first).map_or(record.len(), |bytes| bytes.min(record.len()));
    let (first, others) = record.split_at(in_first);
    std::iter::once(first).chain(others.chunks(512))
}

/// Whether the record itself says that it has not this `length`. Only its first sector is asked: it was written with the
/// length, or not at all.
fn says_other_length(offset: u64, record: &[u8], length: u64) -> bool {
    let Some(first) = sectors(offset, record).next() else {
        return false;
    };
    let own_length = || {
        let mut rest = first;
        loop {
            match decode_varint(&mut rest).ok()? {
                // Kind and crc.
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
