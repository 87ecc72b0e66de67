//! Reads a backup in one sequential pass, verifying it and extracting its files.

use super::{
    BACKUP_FORMAT_VERSION, BLOCK_BYTES, END, MAGIC, MANIFEST_BYTES_MAX, Manifest, SHA_BYTES,
    begins_as_ours,
};
use crc_fast::{CrcAlgorithm, Digest};
use quorate_base::env::threads::both;
use quorate_base::env::{AlignedBuffer, Disk, DiskFile};
use quorate_base::sha256::Sha256;
use std::io;
use std::path::Path;

/// Bytes read at a time.
const READ_BYTES: usize = 4 << 20;

/// Why a file isn't a usable backup. Each message is a single sentence.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("not a Quorate backup")]
    Unknown,
    #[error(
        "the backup has format {found}, newer than this version supports (up to {BACKUP_FORMAT_VERSION})"
    )]
    NewerFormat { found: u32 },
    #[error("the backup is truncated: found {found} bytes, expected {expected}")]
    Truncated { found: u64, expected: u64 },
    #[error("the backup is damaged: {what}")]
    Damaged { what: String },
    #[error("the backup is damaged: its SHA-256 is {found}, expected {expected}")]
    Sha { found: String, expected: String },
}

/// A backup that has been read and verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    pub manifest: Manifest,
    /// The CRC-32C of everything before the SHA-256, used as a short fingerprint.
    pub hash: u32,
    pub sha256: [u8; SHA_BYTES],
    /// The size of the whole file.
    pub bytes: u64,
}

/// Receives a backup's files, in order.
pub trait Sink {
    fn begin(&mut self, name: &str) -> io::Result<()>;
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Called when the file is complete and its checksum has been verified.
    fn end(&mut self) -> io::Result<()>;
}

/// A sink that discards everything.
pub struct Discard;

impl Sink for Discard {
    fn begin(&mut self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn write(&mut self, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn end(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn start(file: &dyn DiskFile) -> Result<Reader<'_>, BackupError> {
    let bytes = file.len()?;
    if !is_backup(file, bytes)? {
        return Err(BackupError::Unknown);
    }
    Ok(Reader {
        file,
        offset: 0,
        bytes,
        sha: Sha256::new(),
        crc: Digest::new(CrcAlgorithm::Crc32Iscsi),
    })
}

/// Reads only the manifest, without verifying the rest of the backup.
pub fn manifest(disk: &dyn Disk, path: &Path) -> Result<Manifest, BackupError> {
    start(disk.open_to_read(path)?.as_ref())?.manifest()
}

/// Reads a backup and passes its files to `sink`. The CRCs are always verified, and the final SHA-256 only if
/// `check_sha` is set. After an error, everything that `sink` received must be discarded.
pub fn read(
    disk: &dyn Disk,
    path: &Path,
    check_sha: bool,
    sink: &mut dyn Sink,
) -> Result<Verified, BackupError> {
    let file = disk.open_to_read(path)?;
    let mut reader = start(file.as_ref())?;
    let bytes = reader.bytes;
    let manifest = reader.manifest()?;
    reader.check_length(&manifest)?;
    for entry in &manifest.files {
        sink.begin(&entry.name)?;
        reader.file(&entry.name, entry.bytes, sink)?;
        sink.end()?;
    }
    reader.end()?;
    let crc = u32::try_from(reader.crc.finalize()).map_err(io::Error::other)?;
    let sha256: [u8; SHA_BYTES] = reader.sha.clone().finalize();
    let mut said = [0; SHA_BYTES];
    file.read_exact_at(&mut said, reader.offset)?;
    if check_sha && said != sha256 {
        return Err(BackupError::Sha {
            found: hex(&sha256),
            expected: hex(&said),
        });
    }
    Ok(Verified {
        manifest,
        hash: crc,
        sha256,
        bytes,
    })
}

/// Whether a file starts with the magic bytes of a Quorate backup.
pub fn is_ours(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    let file = disk.open_to_read(path)?;
    is_backup(file.as_ref(), file.len()?)
}

fn is_backup(file: &dyn DiskFile, bytes: u64) -> io::Result<bool> {
    let mut start = [0; MAGIC.len()];
    if bytes < start.len() as u64 {
        return Ok(false);
    }
    file.read_exact_at(&mut start, 0)?;
    Ok(begins_as_ours(&start))
}

struct Reader<'f> {
    file: &'f dyn DiskFile,
    offset: u64,
    bytes: u64,
    sha: Sha256,
    crc: Digest,
}

impl Reader<'_> {
    /// Reads the next bytes, and adds them to the whole-file checksums.
    fn take(&mut self, buffer: &mut [u8]) -> Result<(), BackupError> {
        self.read(buffer)?;
        self.hash(buffer);
        Ok(())
    }

    fn hash(&mut self, bytes: &[u8]) {
        self.sha.update(bytes);
        self.crc.update(bytes);
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<(), BackupError> {
        let expected = self.offset + buffer.len() as u64;
        if expected > self.bytes {
            return Err(BackupError::Truncated {
                found: self.bytes,
                expected,
            });
        }
        self.file.read_exact_at(buffer, self.offset)?;
        self.offset = expected;
        Ok(())
    }

    fn u32(&mut self) -> Result<u32, BackupError> {
        let mut bytes = [0; 4];
        self.take(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }

    fn manifest(&mut self) -> Result<Manifest, BackupError> {
        self.take(&mut [0; MAGIC.len()])?;
        let version = self.u32()?;
        if version > BACKUP_FORMAT_VERSION {
            return Err(BackupError::NewerFormat { found: version });
        }
        let length = self.u32()?;
        if length > MANIFEST_BYTES_MAX {
            return Err(damaged("invalid manifest length"));
        }
        let mut json = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.take(&mut json)?;
        // So far, the whole-file CRC covers exactly the header.
        let crc = u32::try_from(self.crc.finalize()).map_err(io::Error::other)?;
        if self.u32()? != crc {
            return Err(damaged("manifest checksum mismatch"));
        }
        let manifest: Manifest = serde_json::from_slice(&json)
            .map_err(|error| quorate_base::json_error::describe(&error))
            .map_err(|error| damaged(&format!("cannot parse the manifest: {error}")))?;
        let is_name = |name: &str| !name.is_empty() && !name.contains('/') && name != "..";
        if !manifest.files.iter().all(|file| is_name(&file.name)) {
            return Err(damaged("the manifest names a file outside the backup"));
        }
        Ok(manifest)
    }

    /// Checks the file's length against the manifest, to fail before reading any contents.
    fn check_length(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let mut expected = self.offset + END.len() as u64;
        for file in &manifest.files {
            expected = expected
                .checked_add(file.bytes)
                .and_then(|sum| sum.checked_add(4))
                .filter(|sum| *sum < 1 << 60)
                .ok_or_else(|| damaged("invalid file sizes in the manifest"))?;
        }
        let expected = expected.next_multiple_of(BLOCK_BYTES) + SHA_BYTES as u64;
        if self.bytes < expected {
            return Err(BackupError::Truncated {
                found: self.bytes,
                expected,
            });
        }
        if self.bytes > expected {
            return Err(damaged("unexpected data after its end"));
        }
        Ok(())
    }

    fn file(&mut self, name: &str, bytes: u64, sink: &mut dyn Sink) -> Result<(), BackupError> {
        let mut crc = Digest::new(CrcAlgorithm::Crc32Iscsi);
        let mut buffer = AlignedBuffer::zeros(READ_BYTES);
        let mut left = bytes;
        while left > 0 {
            let take = usize::try_from(left).unwrap_or(READ_BYTES).min(READ_BYTES);
            let piece = &mut buffer[..take];
            self.read(piece)?;
            let write = || {
                crc.update(piece);
                sink.write(piece)
            };
            both(|| self.hash(piece), write).1?;
            left -= take as u64;
        }
        let crc = u32::try_from(crc.finalize()).map_err(io::Error::other)?;
        if self.u32()? == crc {
            Ok(())
        } else {
            Err(damaged(&format!("checksum mismatch in {name}")))
        }
    }

    fn end(&mut self) -> Result<(), BackupError> {
        let mut end = [0; END.len()];
        self.take(&mut end)?;
        let padding = self.offset.next_multiple_of(BLOCK_BYTES) - self.offset;
        let mut zeros = vec![0; usize::try_from(padding).map_err(io::Error::other)?];
        self.take(&mut zeros)?;
        if end == *END && zeros.iter().all(|byte| *byte == 0) {
            Ok(())
        } else {
            Err(damaged("invalid trailer"))
        }
    }
}

fn damaged(what: &str) -> BackupError {
    BackupError::Damaged {
        what: what.to_owned(),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
