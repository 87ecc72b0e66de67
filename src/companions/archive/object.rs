//! An object with log entries.
//!
//! ```text
//! "QRATEARC" | format u8 = 1 | encryption u8 | LogObject as protobuf, deflated | CRC-32C u32
//! ```
//!
//! If the encryption byte is 1, the deflated part is wrapped in an age file. The CRC is little-endian, and covers
//! everything before it as stored, so damage can be told from a wrong key. A program rejects an encryption byte that
//! it doesn't know as too new.

use super::keys::Keys;
pub use super::object_error::ObjectError;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use prost::Message;
use quorate_store::mvcc::{Point, feature_level};
use std::io::{self, Read, Write};

const MAGIC: &[u8; 8] = b"QRATEARC";
/// The format version of log objects. Increment it when a change makes them unreadable for older releases.
pub const ARCHIVE_FORMAT_VERSION: u8 = 1;
const NOT_ENCRYPTED: u8 = 0;
const AGE: u8 = 1;
/// The maximum total size of an object's entries, unless it holds a single larger entry.
pub const ENTRY_BYTES_MAX: usize = 8 << 20;
/// The maximum size of an object, packed or unpacked.
pub(super) const BYTES_MAX: usize = 256 << 20;

#[derive(Clone, PartialEq, Message)]
pub struct LogObject {
    /// The random part of the timeline's ID.
    #[prost(fixed64, tag = "1")]
    pub line: u64,
    #[prost(fixed64, tag = "2")]
    pub cluster: u64,
    /// The name of the member that wrote the object. The times in `notes` come from its clock.
    #[prost(string, tag = "3")]
    pub member: String,
    /// The cluster's feature level when the object was written. No entry in the object needs a higher level.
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
    /// The feature level that `upgrade hold` kept the cluster from rising to.
    #[prost(uint32, optional, tag = "10")]
    pub held_level: Option<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The entry's payload, encoded as in the Raft log.
    #[prost(bytes = "bytes", tag = "2")]
    pub payload: Bytes,
}

/// The protobuf form of a [`Point`].
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Note {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(uint64, tag = "3")]
    pub unix_ms: u64,
}

/// The hash of the writer's state after an entry (`src/store/mvcc/hash/digest.rs`).
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Mark {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(fixed64, tag = "2")]
    pub hash: u64,
}

impl LogObject {
    /// Encrypts the object, unless `keys` is empty.
    pub fn pack(&self, keys: &Keys) -> io::Result<Bytes> {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&self.encode_to_vec())?;
        let deflated = encoder.finish()?;
        let mut bytes = MAGIC.to_vec();
        if let Some(mut encryptor) = keys.encryptor()? {
            bytes.extend([ARCHIVE_FORMAT_VERSION, AGE]);
            bytes.extend_from_slice(&encryptor.push(&deflated)?);
            bytes.extend_from_slice(&encryptor.finish()?);
        } else {
            bytes.extend([ARCHIVE_FORMAT_VERSION, NOT_ENCRYPTED]);
            bytes.extend_from_slice(&deflated);
        }
        bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
        Ok(bytes.into())
    }

    /// Reads an unencrypted object whatever the keys are.
    pub fn unpack(bytes: &[u8], keys: &Keys) -> Result<Self, ObjectError> {
        let unknown = ObjectError::Damaged("it is not a Quorate archive object");
        let (content, sum) = bytes.split_last_chunk().ok_or(unknown.clone())?;
        let Some([format, encryption, stored @ ..]) = content.strip_prefix(MAGIC) else {
            return Err(unknown);
        };
        // All format versions end with this checksum. Check it first, so that a corrupt version byte isn't mistaken for
        // a newer format.
        if crc_fast::crc32_iscsi(content) != u32::from_le_bytes(*sum) {
            return Err(ObjectError::Damaged("checksum mismatch"));
        }
        if *format > ARCHIVE_FORMAT_VERSION || *encryption > AGE {
            return Err(ObjectError::Newer(format!(
                "format {format}, encryption {encryption}"
            )));
        }
        let decrypted = (*encryption == AGE).then(|| keys.decrypt(stored));
        let decrypted = decrypted.transpose()?;
        let deflated = decrypted.as_deref().unwrap_or(stored);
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
