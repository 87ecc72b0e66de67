//! An object with log entries.
//!
//! ```text
//! "QRATEARC" | format u8 = 1 | encryption u8 = 0 | LogObject as protobuf, deflated | CRC-32C u32 of all before, little-endian
//! ```
//!
//! The encryption byte is reserved. A later version can set it, and this one then refuses the object as too new.

use crate::mvcc::{Point, feature_level};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use prost::Message;
use std::io::{self, Read, Write};

const MAGIC: &[u8; 8] = b"QRATEARC";
/// Raised when an older program could no longer read an object.
pub const ARCHIVE_FORMAT_VERSION: u8 = 1;
const NOT_ENCRYPTED: u8 = 0;
/// An object has this many bytes of entries at most, or one larger entry.
pub const ENTRY_BYTES_MAX: usize = 8 << 20;
/// No object is larger, packed or unpacked.
pub(super) const BYTES_MAX: usize = 256 << 20;

#[derive(Clone, PartialEq, Message)]
pub struct LogObject {
    /// The random part of its line.
    #[prost(fixed64, tag = "1")]
    pub line: u64,
    #[prost(fixed64, tag = "2")]
    pub cluster: u64,
    /// The name of the member that wrote it, and whose clock the notes show.
    #[prost(string, tag = "3")]
    pub member: String,
    /// The cluster's feature level when it was written. No entry needs a higher one.
    #[prost(uint32, tag = "4")]
    pub level: u32,
    /// The index of the first entry.
    #[prost(uint64, tag = "5")]
    pub first: u64,
    #[prost(message, repeated, tag = "6")]
    pub entries: Vec<Entry>,
    #[prost(message, repeated, tag = "7")]
    pub notes: Vec<Note>,
    #[prost(uint32, tag = "8")]
    pub mark_format: u32,
    #[prost(message, repeated, tag = "9")]
    pub marks: Vec<Mark>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// As in the log.
    #[prost(bytes = "bytes", tag = "2")]
    pub payload: Bytes,
}

/// A [`Point`].
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Note {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(uint64, tag = "3")]
    pub unix_ms: u64,
}

/// The hash of the writer's state after an entry (`src/mvcc/hash/digest.rs`).
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Mark {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(fixed64, tag = "2")]
    pub hash: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    #[error("a newer version of Quorate wrote this archive ({0}): upgrade this program")]
    Newer(String),
    #[error("{0}")]
    Damaged(&'static str),
}

impl LogObject {
    pub fn pack(&self) -> io::Result<Bytes> {
        let head = [&MAGIC[..], &[ARCHIVE_FORMAT_VERSION, NOT_ENCRYPTED]].concat();
        let mut encoder = DeflateEncoder::new(head, Compression::fast());
        encoder.write_all(&self.encode_to_vec())?;
        let mut bytes = encoder.finish()?;
        bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
        Ok(bytes.into())
    }

    pub fn unpack(bytes: &[u8]) -> Result<Self, ObjectError> {
        let unknown = ObjectError::Damaged("it is not a Quorate archive object");
        let (content, sum) = bytes.split_last_chunk().ok_or(unknown.clone())?;
        let Some([format, encryption, deflated @ ..]) = content.strip_prefix(MAGIC) else {
            return Err(unknown);
        };
        // Every format ends in this checksum, so a damaged byte doesn't look like a newer format.
        if crc_fast::crc32_iscsi(content) != u32::from_le_bytes(*sum) {
            return Err(ObjectError::Damaged("checksum mismatch"));
        }
        if *format > ARCHIVE_FORMAT_VERSION || *encryption != NOT_ENCRYPTED {
            return Err(ObjectError::Newer(format!(
                "format {format}, encryption {encryption}"
            )));
        }
        let mut body = Vec::new();
        let mut decoder = DeflateDecoder::new(deflated).take(BYTES_MAX as u64);
        decoder
            .read_to_end(&mut body)
            .map_err(|_| unknown.clone())?;
        let object = Self::decode(Bytes::from(body)).map_err(|_| unknown)?;
        match object.level > feature_level::KNOWN {
            true => Err(ObjectError::Newer(format!(
                "feature level {}",
                object.level
            ))),
            false => Ok(object),
        }
    }

    pub fn points(&self) -> impl DoubleEndedIterator<Item = Point> {
        self.notes.iter().map(|note| Point {
            index: note.index,
            revision: note.revision,
            unix_ms: note.unix_ms,
        })
    }
}

impl From<Point> for Note {
    fn from(point: Point) -> Self {
        Self {
            index: point.index,
            revision: point.revision,
            unix_ms: point.unix_ms,
        }
    }
}
