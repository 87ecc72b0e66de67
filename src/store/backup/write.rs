//! Streams a backup from a checkpoint on disk.

use super::{BACKUP_FORMAT_VERSION, BLOCK_BYTES, END, MAGIC, MANIFEST_BYTES_MAX, Manifest};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use quorate_base::env::{Disk, DiskFile};
use quorate_base::sha256::Sha256;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The size of a piece. The last piece is the SHA-256, and the one before it can be shorter.
pub const PIECE_BYTES: usize = 128 << 10;

const CRC_BYTES: u64 = 4;

/// A piece of a backup, and the number of bytes that follow it, excluding the SHA-256.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub bytes: Bytes,
    pub remaining: u64,
}

/// Produces a backup, reading the checkpoint's files on demand. Its methods block.
pub struct BackupWriter {
    disk: Arc<dyn Disk>,
    data: PathBuf,
    parts: VecDeque<Part>,
    remaining: u64,
    /// `None` once the SHA-256 has been returned.
    sha: Option<Sha256>,
}

enum Part {
    Bytes { bytes: Vec<u8>, taken: usize },
    Unopened { name: String, bytes: u64, crc: u32 },
    File(Box<OpenFile>),
}

struct OpenFile {
    file: Box<dyn DiskFile>,
    offset: u64,
    bytes: u64,
    read: Digest,
    /// The CRC-32C that the digest `read` must have once the whole file has been read.
    crc: u32,
}

impl Part {
    fn bytes(bytes: impl Into<Vec<u8>>) -> Self {
        Self::Bytes {
            bytes: bytes.into(),
            taken: 0,
        }
    }
}

impl BackupWriter {
    /// The files in `manifest` must be in `data`, and must not change. `sums` has their CRC-32Cs in the same order. The
    /// checksums must have been computed when the files were written, so that any later corruption is detected.
    pub fn new(
        disk: Arc<dyn Disk>,
        data: PathBuf,
        manifest: &Manifest,
        sums: &[u32],
    ) -> io::Result<Self> {
        let head = encode_head(manifest)?;
        let files = manifest.files.iter().map(|file| file.bytes + CRC_BYTES);
        let before_end = head.len() as u64 + files.sum::<u64>() + END.len() as u64;
        let padding = before_end.next_multiple_of(BLOCK_BYTES) - before_end;
        let mut end = END.to_vec();
        end.resize(
            END.len() + usize::try_from(padding).map_err(io::Error::other)?,
            0,
        );
        let mut parts = VecDeque::from([Part::bytes(head)]);
        let summed = manifest.files.iter().zip(sums);
        parts.extend(summed.map(|(file, crc)| Part::Unopened {
            name: file.name.clone(),
            bytes: file.bytes,
            crc: *crc,
        }));
        parts.push_back(Part::bytes(end));
        Ok(Self {
            disk,
            data,
            parts,
            remaining: before_end + padding,
            sha: Some(Sha256::new()),
        })
    }

    /// The number of bytes left, excluding the SHA-256.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Returns the next piece, or `None` after the SHA-256. Fails with `InvalidData` if a state file doesn't match its
    /// checksum.
    pub fn next_piece(&mut self) -> io::Result<Option<Piece>> {
        let Some(mut sha) = self.sha.take() else {
            return Ok(None);
        };
        if self.remaining == 0 {
            let bytes = Bytes::copy_from_slice(&sha.finalize());
            return Ok(Some(Piece {
                bytes,
                remaining: 0,
            }));
        }
        let mut piece = vec![0; PIECE_BYTES];
        let mut filled = 0;
        while filled < piece.len() && self.fill(&mut piece, &mut filled)? {}
        piece.truncate(filled);
        sha.update(&piece);
        self.sha = Some(sha);
        self.remaining = self
            .remaining
            .checked_sub(filled as u64)
            .ok_or_else(|| io::Error::other("the backup exceeded its announced size"))?;
        Ok(Some(Piece {
            bytes: piece.into(),
            remaining: self.remaining,
        }))
    }

    /// Copies bytes from the first remaining part into `piece`. Returns false if no parts are left.
    fn fill(&mut self, piece: &mut [u8], filled: &mut usize) -> io::Result<bool> {
        let Some(part) = self.parts.front_mut() else {
            return Ok(false);
        };
        let unfilled = &mut piece[*filled..];
        match part {
            Part::Bytes { bytes, taken } => {
                let rest = &bytes[*taken..];
                let take = rest.len().min(unfilled.len());
                unfilled[..take].copy_from_slice(&rest[..take]);
                *taken += take;
                *filled += take;
                if *taken == bytes.len() {
                    self.parts.pop_front();
                }
            }
            Part::Unopened { name, bytes, crc } => {
                *part = Part::File(Box::new(OpenFile {
                    file: self.disk.open(&self.data.join(&*name))?,
                    offset: 0,
                    bytes: *bytes,
                    read: Digest::new(CrcAlgorithm::Crc32Iscsi),
                    crc: *crc,
                }));
            }
            Part::File(open) => {
                let left = usize::try_from(open.bytes - open.offset).unwrap_or(usize::MAX);
                let take = left.min(unfilled.len());
                open.file
                    .read_exact_at(&mut unfilled[..take], open.offset)?;
                open.read.update(&unfilled[..take]);
                open.offset += take as u64;
                *filled += take;
                if open.offset == open.bytes {
                    if open.read.finalize() != u64::from(open.crc) {
                        let what = "checksum mismatch in a state file";
                        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
                    }
                    *part = Part::bytes(open.crc.to_le_bytes());
                }
            }
        }
        Ok(true)
    }
}

fn encode_head(manifest: &Manifest) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(manifest).map_err(io::Error::other)?;
    let length = u32::try_from(json.len()).ok();
    let length = length.filter(|length| *length <= MANIFEST_BYTES_MAX);
    let length = length.ok_or_else(|| {
        io::Error::other(
            "the lists of files and revocations exceed 256 MiB: use `snapshot save --format etcd`",
        )
    })?;
    let mut head = MAGIC.to_vec();
    head.extend_from_slice(&BACKUP_FORMAT_VERSION.to_le_bytes());
    head.extend_from_slice(&length.to_le_bytes());
    head.extend_from_slice(&json);
    let crc = crc_fast::crc32_iscsi(&head);
    head.extend_from_slice(&crc.to_le_bytes());
    Ok(head)
}
