//! Lists the files that make up a state, and reads them against their recorded checksums.

use super::format;
use super::manifest::{CURRENT, across_switches, manifest_name};
use super::table_sums::tables;
use crc_fast::{CrcAlgorithm, Digest};
use quorate_base::env::disk::{is_damage, read_file};
use quorate_base::env::disk_real::RealDisk;
use quorate_base::env::{Disk, DiskFile};
use std::io;
use std::path::{Path, PathBuf};

const PIECE_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateFile {
    pub path: PathBuf,
    /// The CRC-32C with which a table was written.
    sum: Option<u32>,
}

/// Reads one file in pieces. Like the rest of this module, it reports damage as an `InvalidData` error that names the
/// file.
pub struct StateFileReader {
    file: StateFile,
    open: Box<dyn DiskFile>,
    at: u64,
    bytes: u64,
    digest: Digest,
}

impl StateFile {
    /// The MANIFEST in use. Without one, RocksDB would create an empty state and delete the tables.
    pub fn manifest(dir: &Path) -> io::Result<PathBuf> {
        across_switches(dir, || Self::find_manifest(dir))
    }

    fn find_manifest(dir: &Path) -> io::Result<PathBuf> {
        let current = dir.join(CURRENT);
        let name = manifest_name(dir).map_err(naming(&current))?;
        match RealDisk.list(dir)?.contains(&name) {
            true => Ok(dir.join(name)),
            false => Err(damaged(&current, "names a missing file")),
        }
    }

    /// Lists the files of the state in `dir`, and verifies the MANIFEST. Blocks.
    pub fn list(dir: &Path) -> io::Result<Vec<Self>> {
        let (manifest, bytes) = across_switches(dir, || {
            let manifest = Self::find_manifest(dir)?;
            let bytes = read_file(&RealDisk, &manifest).map_err(naming(&manifest))?;
            let bytes = bytes.ok_or_else(|| damaged(&manifest, "is missing or unusable"))?;
            io::Result::Ok((manifest, bytes))
        })?;
        let tables = tables(&bytes).map_err(|_| damaged(&manifest, "is damaged"))?;
        let format = dir.join(format::FILE);
        if let Err(super::Error::UnreadableFormat { .. }) = format::check(dir) {
            return Err(damaged(&format, "is damaged"));
        }
        let format = RealDisk.exists(&format)?.then_some(format);
        let small = [manifest, dir.join(CURRENT)].into_iter().chain(format);
        let live = tables.live.keys().map(|name| Self {
            path: dir.join(name),
            sum: tables.sums.get(name).copied(),
        });
        Ok(live
            .chain(small.map(|path| Self { path, sum: None }))
            .collect())
    }

    pub fn name(&self) -> String {
        self.path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }

    pub fn open(&self) -> io::Result<StateFileReader> {
        let open = RealDisk
            .open_to_read(&self.path)
            .map_err(naming(&self.path))?;
        Ok(StateFileReader {
            file: self.clone(),
            at: 0,
            bytes: open.len()?,
            open,
            digest: Digest::new(CrcAlgorithm::Crc32Iscsi),
        })
    }
}

impl StateFileReader {
    /// Reads the next piece from the disk itself, not from the page cache. The checksum is verified at the end of the
    /// file, so don't trust any piece until this returns `None`. Blocks.
    pub fn next_piece(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.next_piece_of(PIECE_BYTES)
    }

    pub fn next_piece_of(&mut self, bytes: usize) -> io::Result<Option<Vec<u8>>> {
        let StateFile { path, sum } = &self.file;
        if self.at == self.bytes {
            return match sum.is_none_or(|sum| u64::from(sum) == self.digest.finalize()) {
                true => Ok(None),
                false => Err(damaged(path, "is damaged")),
            };
        }
        let left = usize::try_from(self.bytes - self.at).unwrap_or(bytes);
        let piece = self.open.read_uncached_at(left.min(bytes), self.at);
        let piece = piece.map_err(naming(path))?;
        self.digest.update(&piece);
        self.at += piece.len() as u64;
        Ok(Some(piece))
    }
}

fn damaged(path: &Path, how: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{} {how}", path.display()),
    )
}

fn naming(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| match error.kind() {
        io::ErrorKind::NotFound => damaged(path, "is missing or unusable"),
        _ if is_damage(&error) => damaged(path, &format!("cannot be read: {error}")),
        _ => error,
    }
}
