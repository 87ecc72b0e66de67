//! A file that only holds disk space, in case another program takes all the rest.
//!
//! RocksDB must write before it can open or drop anything. So the file is removed when a member with a full disk starts
//! or compacts. If it were removed earlier, the other program would just take that space too. Once that program has
//! stopped writing, the file also shrinks to make room for a flush, for missed entries that the quorum needs, or for
//! undo history.

use quorate_base::env::Disk;
use quorate_base::env::disk::is_full;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const BYTES_MIN: u64 = 4 << 20;
/// Enough for two flushes of full memtables: the one that failed, and the rows that arrived during it.
const BYTES_MAX: u64 = 128 << 20;

pub(super) struct Ballast {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Ballast {
    pub(super) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        let path = data_dir.join("member/ballast");
        Self { disk, path }
    }

    /// Grows the file along with the state, if that takes less than half of the `spare` bytes.
    pub(super) fn keep(&self, state_bytes: u64, spare: u64) -> io::Result<()> {
        let bytes = (2 * state_bytes)
            .clamp(BYTES_MIN, BYTES_MAX)
            .next_power_of_two();
        let bytes = if spare < 2 * bytes {
            bytes.min(BYTES_MAX / 2)
        } else {
            bytes
        };
        if spare < 2 * bytes {
            return Ok(());
        }
        let file = match self.disk.exists(&self.path)? {
            true => self.disk.open(&self.path)?,
            false => self.disk.create(&self.path)?,
        };
        match file.len()? {
            held if held < bytes => match file.allocate(bytes) {
                // Undo the attempt. On ext4, a failed allocation keeps the blocks that it got before it hit the quota.
                Err(error) if is_full(&error) => file.set_len(held).and(Err(error)),
                grown => grown,
            },
            held if held > 4 * bytes => file.set_len(bytes),
            _ => Ok(()),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.disk.bytes_freed_with(&self.path).unwrap_or(0)
    }

    pub(super) fn shrink_by(&self, bytes: u64) -> io::Result<()> {
        let file = self.disk.open(&self.path)?;
        file.set_len(file.len()?.saturating_sub(bytes))
    }

    /// Whether the file system reports so little free space that the next start will remove the file.
    pub(super) fn looks_full(&self) -> io::Result<bool> {
        let dir = self.path.parent().unwrap_or(&self.path);
        Ok(self.disk.free_bytes(dir)? < self.bytes().max(BYTES_MAX / 2))
    }

    pub(super) fn release_if(&self, is_full: impl Fn(&Self) -> io::Result<bool>) {
        let release = || {
            if self.disk.exists(&self.path)? && is_full(self)? {
                self.disk.remove_file(&self.path)?;
                tracing::warn!("the disk is full; removed the ballast file to make room");
            }
            io::Result::Ok(())
        };
        if let Err(error) = release() {
            tracing::warn!(%error, "cannot remove the ballast file");
        }
    }
}
