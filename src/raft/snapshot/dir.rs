//! One snapshot on disk, shared by all its readers. Once it is retired, the last reader removes it.

use super::file::{DATA, SnapshotFile};
use super::gradual_delete::delete;
use super::resources::Resources;
use super::transfers::SnapshotTransfers;
use crc_fast::{CrcAlgorithm, Digest};
use quorate_base::env::disk::read_file;
use quorate_base::env::{DiskFile, LostFile, Worker};
use quorate_store::storage::table_sums;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// Bytes read at a time when a file is checksummed.
const READ_BYTES: usize = 1 << 20;

/// A complete snapshot directory. Dropping the last clone of a retired one removes it.
#[derive(Clone)]
pub struct SnapshotDir {
    inner: Arc<Inner>,
}

struct Inner {
    id: String,
    dir: PathBuf,
    files: Vec<SnapshotFile>,
    resources: Resources,
    checksums: OnceLock<Vec<u32>>,
    remove_on_drop: AtomicBool,
}

impl Drop for Inner {
    fn drop(&mut self) {
        if !self.remove_on_drop.load(Ordering::Relaxed) {
            return;
        }
        // Delete on the worker, because the last reference may be dropped on Raft's thread.
        let (resources, dir) = (self.resources.clone(), std::mem::take(&mut self.dir));
        let files = std::mem::take(&mut self.files);
        self.resources.worker.post(move || {
            if let Err(error) = delete(&resources, &dir, files)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(dir = %dir.display(), %error, "cannot remove old snapshot");
            }
        });
    }
}

impl SnapshotDir {
    pub(super) fn new(
        id: String,
        dir: PathBuf,
        files: Vec<SnapshotFile>,
        resources: Resources,
    ) -> Self {
        let inner = Inner {
            id,
            dir,
            files,
            resources,
            checksums: OnceLock::new(),
            remove_on_drop: AtomicBool::new(false),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    pub fn id(&self) -> &str {
        &self.inner.id
    }

    pub fn files(&self) -> &[SnapshotFile] {
        &self.inner.files
    }

    pub fn data_dir(&self) -> PathBuf {
        self.inner.dir.join(DATA)
    }

    /// The worker that reads the snapshot's files, because the disk may be slow.
    pub fn worker(&self) -> &Worker {
        &self.inner.resources.worker
    }

    /// The snapshots that this member is sending.
    pub fn transfers(&self) -> &SnapshotTransfers {
        &self.inner.resources.transfers
    }

    pub fn open_file(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.inner.resources.disk.open(&self.data_dir().join(name))
    }

    /// Opens the file at this index in the snapshot's file list.
    pub(super) fn open_listed(&self, number: usize) -> io::Result<Box<dyn DiskFile>> {
        let listed = self.files().get(number).ok_or(io::ErrorKind::NotFound)?;
        self.open_file(&listed.name)
    }

    /// Checks that the snapshot can still be sent. Blocks.
    pub fn check_files(&self) -> Result<(), LostFile> {
        let (disk, data) = (self.inner.resources.disk.as_ref(), self.data_dir());
        for file in self.files() {
            LostFile::check_length(disk, &data.join(&file.name), file.bytes)?;
        }
        Ok(())
    }

    /// Marks the directory for removal when the last reference is dropped.
    pub fn retire(&self) {
        self.inner.remove_on_drop.store(true, Ordering::Relaxed);
    }

    /// CRC-32C of each file, in order. For SST files, these are the checksums that RocksDB computed
    /// when it wrote them, so a receiver also detects later corruption on this member's disk.
    /// Blocks, but reads very little.
    pub fn checksums(&self) -> io::Result<&[u32]> {
        if let Some(known) = self.inner.checksums.get() {
            return Ok(known);
        }
        let (disk, data) = (self.inner.resources.disk.as_ref(), self.data_dir());
        let mut written = BTreeMap::new();
        for file in &self.inner.files {
            if file.name.starts_with("MANIFEST-")
                && let Some(manifest) = read_file(disk, &data.join(&file.name))?
            {
                written = table_sums(&manifest).map_err(io::Error::other)?;
            }
        }
        let mut sums = Vec::with_capacity(self.inner.files.len());
        for file in &self.inner.files {
            sums.push(match written.get(&file.name) {
                Some(sum) => *sum,
                None => self.checksum(file)?,
            });
        }
        Ok(self.inner.checksums.get_or_init(|| sums))
    }

    fn checksum(&self, file: &SnapshotFile) -> io::Result<u32> {
        checksum(self.open_file(&file.name)?.as_ref(), file.bytes)
    }

    /// Verifies all files after a receiver reported a checksum mismatch. They are hard links to the
    /// member's own files, so corruption found here ([`SnapshotTransfers::damage`]) is corruption
    /// of its state. Blocks.
    pub fn look_for_damage(&self) -> io::Result<()> {
        for (file, written) in self.inner.files.iter().zip(self.checksums()?) {
            if self.checksum(file)? != *written {
                let what = format!("{} differs from what was written", file.name);
                self.transfers().found_damage(what);
                break;
            }
        }
        Ok(())
    }
}

/// Starts an incremental CRC-32C.
pub(super) fn digest() -> Digest {
    Digest::new(CrcAlgorithm::Crc32Iscsi)
}

/// CRC-32C of the first `bytes` of a file.
pub(super) fn checksum(file: &dyn DiskFile, bytes: u64) -> io::Result<u32> {
    let mut digest = digest();
    let mut buffer = vec![0; READ_BYTES];
    let mut offset = 0;
    while offset < bytes {
        let take = usize::try_from(bytes - offset)
            .unwrap_or(READ_BYTES)
            .min(READ_BYTES);
        file.read_exact_at(&mut buffer[..take], offset)?;
        digest.update(&buffer[..take]);
        offset += take as u64;
    }
    u32::try_from(digest.finalize()).map_err(io::Error::other)
}
