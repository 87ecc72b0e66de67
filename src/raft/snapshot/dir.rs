//! One snapshot on disk. All its readers share it, and the last one removes it once it is retired.

use super::gradual_delete::delete;
use super::transfers::SnapshotTransfers;
use crate::env::disk::read_file;
use crate::env::{Disk, DiskFile, Worker};
use crate::storage::table_sums;
use crc_fast::{CrcAlgorithm, Digest};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;

/// The directory of the checkpoint, inside the snapshot's directory.
pub(super) const DATA: &str = "data";
/// Bytes read at a time when a file is checksummed.
const READ_BYTES: usize = 1 << 20;

/// One file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFile {
    pub name: String,
    pub bytes: u64,
}

impl SnapshotFile {
    /// The files of a checkpoint.
    pub(super) fn list(disk: &dyn Disk, data: &Path) -> io::Result<Vec<Self>> {
        let mut files = Vec::new();
        for name in disk.list(data)? {
            let bytes = disk.open(&data.join(&name))?.len()?;
            files.push(Self { name, bytes });
        }
        Ok(files)
    }
}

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
        // On the worker, for the last user may be Raft's thread.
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

/// What all snapshots of a member share.
#[derive(Clone)]
pub(super) struct Resources {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) worker: Worker,
    pub(super) transfers: SnapshotTransfers,
    /// Runs the gradual deletion of large snapshots.
    pub(super) runtime: Handle,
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

    /// The thread that reads its files, for they may be on a slow disk.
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

    /// Opens the file with this number.
    pub(super) fn open_listed(&self, number: usize) -> io::Result<Box<dyn DiskFile>> {
        let listed = self.files().get(number).ok_or(io::ErrorKind::NotFound)?;
        self.open_file(&listed.name)
    }

    /// Has the directory removed when its last user drops it.
    pub fn retire(&self) {
        self.inner.remove_on_drop.store(true, Ordering::Relaxed);
    }

    /// CRC-32C of each file, in order. Those of tables are as RocksDB computed them when it wrote
    /// the tables, so a receiver notices what the disk changed since. Blocking; reads next to
    /// nothing.
    ///
    /// # Errors
    /// A file cannot be read, or RocksDB's manifest has no checksums.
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

    /// Reads all files, after a receiver got other bytes than were written. The files are links to
    /// the member's own, so damage found here ([`SnapshotTransfers::damage`]) is damage of its
    /// state. Blocking.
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

/// A CRC-32C to be fed.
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
