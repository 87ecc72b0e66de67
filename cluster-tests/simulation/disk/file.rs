//! An open file on a simulated disk, either in memory or real.

use super::SimDisk;
use super::faults::Operation;
use super::syncs::unseen;
use quorate::env::DiskFile;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Tags that identify changes to in-memory files in the trace.
const WRITE: u64 = 1 << 40;
const SYNC: u64 = 2 << 40;
const SET_LEN: u64 = 3 << 40;
pub(super) const SYNC_DIR: u64 = 4 << 40;

pub(super) enum Side {
    Memory(Box<dyn DiskFile>),
    Real(File),
}

pub(super) struct SimFile {
    disk: SimDisk,
    side: Side,
    /// Whether the file belongs to a state. Its contents must stay out of the trace, because RocksDB's files contain
    /// IDs that no seed controls.
    ///
    /// States are normally real files, but a diverged one is kept in memory, where writes are otherwise traced in full.
    is_of_state: bool,
}

impl SimFile {
    pub(super) fn new(disk: SimDisk, side: Side, path: &Path) -> Self {
        let dir = path.parent().and_then(Path::file_name).unwrap_or_default();
        let is_of_state = dir.to_string_lossy().starts_with("state-");
        Self {
            disk,
            side,
            is_of_state,
        }
    }

    /// Records the effect of a successful or failed sync, as the kernel would apply it.
    fn sync_real(&self, file: &File, admitted: &io::Result<()>) -> io::Result<()> {
        let metadata = file.metadata()?;
        // Look up the current path, because the file may have moved since it was opened.
        let path = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let mut shadow = self.disk.shadow();
        let noted = match admitted {
            Ok(()) => shadow.sync_file(&path, &metadata),
            Err(_) => shadow.fail_sync(&path, &metadata),
        };
        match noted {
            // A power cut can't affect a file that has been unlinked.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            noted => noted,
        }
    }
}

impl DiskFile for SimFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk.admit(Operation::Read)?;
        match &self.side {
            Side::Memory(file) => file.read_exact_at(buffer, offset),
            Side::Real(file) => unseen(|| file.read_exact_at(buffer, offset)),
        }
    }

    fn read_uncached_at(&self, bytes: usize, offset: u64) -> io::Result<Vec<u8>> {
        let Side::Memory(file) = &self.side else {
            return self.read_vec_at(bytes, offset);
        };
        self.disk.admit(Operation::Read)?;
        file.read_uncached_at(bytes, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.admit(Operation::Write)?;
        match &self.side {
            Side::Memory(file) => {
                file.write_all_at(bytes, offset)?;
                let traced = if self.is_of_state { &[] } else { bytes };
                self.disk.trace(WRITE ^ offset, traced);
                Ok(())
            }
            Side::Real(file) => {
                let metadata = file.metadata()?;
                let end = offset.saturating_add(bytes.len() as u64);
                let grown = end.saturating_sub(metadata.len());
                self.disk.inner.faults.spend(grown)?;
                unseen(|| file.write_all_at(bytes, offset))
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        crate::marks::disk_step();
        self.disk.alive()?;
        let admitted = self.disk.inner.faults.inject(Operation::Sync);
        match &self.side {
            Side::Memory(file) => {
                if admitted.is_err() {
                    self.disk.inner.memory.fail_sync_after(1);
                }
                let synced = file.sync();
                self.disk.trace(SYNC ^ u64::from(synced.is_ok()), &[]);
                admitted.and(synced)
            }
            Side::Real(file) => {
                self.sync_real(file, &admitted)?;
                admitted
            }
        }
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let len = len.max(self.len()?);
        let Side::Memory(file) = &self.side else {
            return self.set_len(len);
        };
        self.disk.admit(Operation::Write)?;
        file.allocate(len)?;
        self.disk.trace(SET_LEN ^ len, &[]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.admit(Operation::Write)?;
        match &self.side {
            Side::Memory(file) => {
                file.set_len(len)?;
                self.disk.trace(SET_LEN ^ len, &[]);
                Ok(())
            }
            Side::Real(file) => file.set_len(len),
        }
    }

    fn len(&self) -> io::Result<u64> {
        match &self.side {
            Side::Memory(file) => file.len(),
            Side::Real(file) => Ok(file.metadata()?.len()),
        }
    }
}
