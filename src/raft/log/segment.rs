//! One segment file: its name, header and file handle.
//!
//! A segment is named after its sequence number (`0000000000000003.seg`), and sequence numbers are
//! consecutive. The first 4 KiB hold the header, and the records follow. A spare file, which will
//! become a segment later, is named after its incarnation (`00000000000000a2.spare`).
//!
//! ```text
//!  0  8 bytes "QRATELOG"
//!  8  u32 format version
//! 12  u32 length of the file at creation (0 if an older build did not store it)
//! 16  u64 sequence
//! 24  u64 incarnation   unique within the directory; seeds the records' checksums
//! 32  u32 crc32c of bytes 0..32
//! ```

use super::error::LogError;
use super::record::{u32_at, u64_at};
use quorate_base::env::DiskFile;
use std::path::Path;
use std::sync::Arc;

pub(super) const FORMAT_VERSION: u32 = 1;
/// Offset of the first record.
pub(super) const RECORDS_AT: u64 = 4096;
/// Minimum size of a segment.
pub(super) const SEGMENT_BYTES_MIN: u64 = 2 * RECORDS_AT;

const MAGIC: &[u8; 8] = b"QRATELOG";
const HEADER_BYTES: usize = 36;

/// A segment's sequence number. Only 32 bits, because the index stores one per entry.
pub(super) type Sequence = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) sequence: Sequence,
    pub(super) incarnation: u64,
    /// The file's length at creation, including the header. 0 if an older build didn't store it.
    pub(super) bytes: u32,
}

/// The result of parsing a segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ParsedHeader {
    Header(SegmentHeader),
    Newer(u32),
    Nothing,
}

impl SegmentHeader {
    /// The seed of the records' header checksums. It also serves as the first record's `previous`
    /// link.
    pub(super) fn seed(&self) -> u32 {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.incarnation.to_le_bytes());
        bytes[8..].copy_from_slice(&u64::from(self.sequence).to_le_bytes());
        crc_fast::crc32_iscsi(&bytes)
    }

    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.bytes.to_le_bytes());
        bytes[16..24].copy_from_slice(&u64::from(self.sequence).to_le_bytes());
        bytes[24..32].copy_from_slice(&self.incarnation.to_le_bytes());
        let checksum = crc_fast::crc32_iscsi(&bytes[..32]);
        bytes[32..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Reads the version before it checks the checksum, which a later format may store elsewhere.
    pub(super) fn decode(bytes: &[u8]) -> ParsedHeader {
        let Some(bytes) = bytes.first_chunk::<HEADER_BYTES>() else {
            return ParsedHeader::Nothing;
        };
        if &bytes[..8] != MAGIC {
            return ParsedHeader::Nothing;
        }
        let version = u32_at(bytes, 8);
        let mut ours = *bytes;
        ours[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        let is_flipped = (version ^ FORMAT_VERSION).is_power_of_two()
            && crc_fast::crc32_iscsi(&ours[..32]) == u32_at(bytes, 32);
        if version > FORMAT_VERSION && !is_flipped {
            return ParsedHeader::Newer(version);
        }
        let sequence = Sequence::try_from(u64_at(bytes, 16));
        match sequence {
            Ok(sequence)
                if version == FORMAT_VERSION
                    && crc_fast::crc32_iscsi(&bytes[..32]) == u32_at(bytes, 32) =>
            {
                ParsedHeader::Header(Self {
                    sequence,
                    incarnation: u64_at(bytes, 24),
                    bytes: u32_at(bytes, 12),
                })
            }
            _ => ParsedHeader::Nothing,
        }
    }

    /// Reads the header at the start of a file. A file that is too short has no header.
    pub(super) fn read(file: &dyn DiskFile, path: &Path) -> Result<ParsedHeader, LogError> {
        let mut bytes = [0; HEADER_BYTES];
        let length = file.len().map_err(LogError::io("measure", path))?;
        if length < bytes.len() as u64 {
            return Ok(ParsedHeader::Nothing);
        }
        file.read_exact_at(&mut bytes, 0)
            .map_err(LogError::io("read", path))?;
        Ok(Self::decode(&bytes))
    }
}

/// An open segment file that has its final name.
#[derive(Clone)]
pub(super) struct Segment {
    pub(super) header: SegmentHeader,
    pub(super) file: Arc<dyn DiskFile>,
    /// The segment's capacity. The writer moves to the next segment when a record would end beyond
    /// it.
    pub(super) bytes: u64,
}

impl Segment {
    /// Whether a restart has ended the segment, and truncated it after its last record.
    pub(super) fn is_short(&self) -> bool {
        self.bytes < self.header.bytes.into()
    }
}

pub(super) const SUFFIX: &str = ".seg";
/// The suffix of segments in old data directories. Cleanup jobs tend to delete `*.log` files, so opening the log
/// renames them.
pub(super) const OLD_SUFFIX: &str = ".log";

pub(super) fn segment_name(sequence: Sequence, suffix: &str) -> String {
    format!("{sequence:016x}{suffix}")
}

pub(super) fn spare_name(incarnation: u64) -> String {
    format!("{incarnation:016x}.spare")
}

pub(super) fn parse_segment_name(name: &str) -> Option<Sequence> {
    Sequence::try_from(parse(name, SUFFIX).or_else(|| parse(name, OLD_SUFFIX))?).ok()
}

/// Whether `name` is a `.log` segment that also exists as `.seg`. A sync tool that never deletes files leaves such
/// duplicates after the rename.
pub(super) fn is_leftover(sorted_names: &[String], name: &str) -> bool {
    let renamed = parse_segment_name(name).map(|sequence| segment_name(sequence, SUFFIX));
    renamed.is_some_and(|it| it != name && sorted_names.binary_search(&it).is_ok())
}

pub(super) fn parse_spare_name(name: &str) -> Option<u64> {
    parse(name, ".spare")
}

fn parse(name: &str, ending: &str) -> Option<u64> {
    let digits = name.strip_suffix(ending)?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip_and_unrelated_names_are_rejected() {
        for suffix in [SUFFIX, OLD_SUFFIX] {
            assert_eq!(parse_segment_name(&segment_name(0xfe, suffix)), Some(0xfe));
        }
        assert_eq!(parse_spare_name(&spare_name(u64::MAX)), Some(u64::MAX));
        for name in [
            "1.log",
            "000000000000000g.log",
            "0000000000000001.spare",
            "LOCK",
            ".log",
        ] {
            assert_eq!(parse_segment_name(name), None, "{name}");
        }
    }

    #[test]
    fn header_round_trips_and_corruption_is_detected() {
        let header = SegmentHeader {
            sequence: 3,
            incarnation: 0xa2,
            bytes: 1 << 20,
        };
        let bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), ParsedHeader::Header(header));
        for at in 0..bytes.len() {
            let mut damaged = bytes;
            damaged[at] ^= 0x10;
            assert_ne!(
                SegmentHeader::decode(&damaged),
                ParsedHeader::Header(header),
                "byte {at}"
            );
        }
        let mut newer = bytes;
        newer[8] = 2;
        assert_eq!(SegmentHeader::decode(&newer), ParsedHeader::Newer(2));
    }
}
