//! A file that only holds disk space, in case another program takes all the rest.
//!
//! RocksDB must write before it can open or drop anything, and a failed flush stops the member. So the engine takes what
//! a flush or a checkpoint lacks from this file. The whole file is removed when a member with a full disk starts,
//! compacts or defragments. If it were removed earlier, the other program would just take that space too.

use super::{Engine, Error};
use quorate_base::disk_space::CATCH_UP_MARGIN_BYTES;
use quorate_base::env::Disk;
use quorate_base::env::disk::is_full;
use quorate_base::layout::Layout;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

const BYTES_MIN: u64 = 4 << 20;
/// Enough for two flushes of full memtables: the one that failed, and the rows that arrived during it.
const BYTES_MAX: u64 = 128 << 20;
/// A flush or a checkpoint leaves this much for the log and RocksDB's small files.
pub const FLUSH_MARGIN_BYTES: u64 = 2 << 20;

#[derive(Clone)]
pub struct Ballast {
    disk: Arc<dyn Disk>,
    member_dir: PathBuf,
    path: PathBuf,
}

impl fmt::Debug for Ballast {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Ballast").field(&self.path).finish()
    }
}

impl Ballast {
    pub fn new(disk: Arc<dyn Disk>, member_dir: &Path) -> Self {
        Self {
            disk,
            member_dir: member_dir.to_owned(),
            path: member_dir.join(Layout::Ballast),
        }
    }

    /// How many bytes the ballast gives to a flush of `memtables` bytes that is followed by a copy of `copy` bytes.
    ///
    /// It covers all of a large flush that would fit only narrowly, so that there is still room to catch up afterward.
    pub fn share(free: u64, memtables: u64, copy: u64) -> u64 {
        let needed = memtables + FLUSH_MARGIN_BYTES;
        let missing = (needed + copy).saturating_sub(free);
        match memtables > FLUSH_MARGIN_BYTES && free < needed + CATCH_UP_MARGIN_BYTES {
            true => missing.max(memtables),
            false => missing,
        }
    }

    /// Grows the file along with the state, if that takes less than half of the `spare` bytes.
    pub fn keep(&self, state_bytes: u64, spare: u64) -> io::Result<()> {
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

    pub fn bytes(&self) -> u64 {
        self.disk.bytes_freed_with(&self.path).unwrap_or(0)
    }

    pub fn shrink_by(&self, bytes: u64) -> io::Result<()> {
        let file = self.disk.open(&self.path)?;
        file.set_len(file.len()?.saturating_sub(bytes))
    }

    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes(&self.member_dir)
    }

    /// Whether the file system reports so little free space that the next start will remove the file.
    pub fn looks_full(&self) -> io::Result<bool> {
        Ok(self.free_bytes()? < self.bytes().max(BYTES_MAX / 2))
    }

    /// Removes the file if the disk is full. A member calls this itself only before it writes outside its engine.
    pub fn release_if_full(&self) {
        if self.looks_full().is_ok_and(|it| it) {
            self.release();
        }
    }

    pub fn release(&self) {
        let release = || {
            if self.disk.exists(&self.path)? {
                self.disk.remove_file(&self.path)?;
                tracing::warn!("the disk is full; removed the ballast file to make room");
            }
            io::Result::Ok(())
        };
        if let Err(error) = release() {
            tracing::warn!(%error, "cannot remove the ballast file");
        }
    }

    fn make_room(&self, memtables: u64, copy: u64) -> io::Result<()> {
        let free = self.free_bytes()?;
        let bytes = Self::share(free, memtables, copy);
        if bytes == 0 || self.disk.file_bytes(&self.path).unwrap_or(0) == 0 {
            return Ok(());
        }
        tracing::info!(
            free,
            bytes,
            "using the ballast file's space to flush recent writes"
        );
        // Freed blocks don't always become available: they can go to root's reserve first. And a copy-on-write file
        // system can need room to shrink a file.
        if self.shrink_by(bytes).is_err()
            || self.free_bytes()? < memtables + copy + FLUSH_MARGIN_BYTES / 2
        {
            self.release();
        }
        Ok(())
    }
}

impl Engine {
    /// Takes from the ballast what a flush lacks, and what a copy of the tables lacks if one follows.
    pub(super) fn make_room(&self, copies_tables: bool) -> Result<(), Error> {
        let Some(ballast) = &self.ballast else {
            return Ok(());
        };
        let state = self.headroom()?;
        let modeled = ballast.disk.modeled_memtable_bytes();
        let memtables = modeled.unwrap_or(state.flushes);
        // Round up, because a simulation's tables vary by a few bytes between runs with the same seed.
        let copy = match copies_tables {
            true => (state.tables + memtables).next_multiple_of(1 << 20),
            false => 0,
        };
        // Write anyway, because the rows may still fit.
        if let Err(error) = ballast.make_room(memtables, copy) {
            tracing::debug!(%error, "cannot determine free disk space");
        }
        Ok(())
    }

    /// Gives all of a full disk's ballast to the rewrites that free space, because they must write before they delete.
    pub(crate) fn make_room_to_reclaim(&self) {
        if let Some(ballast) = &self.ballast {
            ballast.release_if_full();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{EngineOptions, Family};
    use quorate_base::env::disk_memory::MemoryDisk;

    const MIB: u64 = 1 << 20;

    #[test]
    fn ballast_gives_only_to_a_write_that_needs_it() {
        // Each row has the free space, the memtables, the copy and the share, in MiB.
        for (free, memtables, copy, share) in [
            (0, 0, 0, 2),
            (0, 12, 0, 14),
            (3, 1, 0, 0),
            (21, 12, 0, 12),
            (22, 12, 0, 0),
            (22, 12, 40, 32),
            (54, 12, 40, 0),
        ] {
            let found = Ballast::share(free * MIB, memtables * MIB, copy * MIB);
            assert_eq!(found, share * MIB, "{free} {memtables} {copy}");
        }
    }

    #[test]
    fn engine_shrinks_the_ballast_for_its_own_writes_only_if_the_disk_is_full() {
        type Write = fn(&Engine, &Path) -> Result<(), Error>;
        let writes: [Write; 3] = [
            |engine, _| engine.flush(),
            |engine, dir| engine.checkpoint(dir),
            |engine, _| engine.rewrite(Family::Current),
        ];
        for write in writes {
            // Only the ballast is on this disk, because RocksDB needs real files.
            let (disk, member_dir) = (MemoryDisk::default(), Path::new("/member"));
            disk.create_dir_all(member_dir).unwrap();
            let ballast = Ballast::new(Arc::new(disk.clone()), member_dir);
            ballast.keep(4 * MIB, u64::MAX).unwrap();
            let options = EngineOptions {
                ballast: Some(ballast.clone()),
                ..EngineOptions::small()
            };
            let dir = tempfile::tempdir().unwrap();
            let engine = Engine::open(&dir.path().join("state"), &options).unwrap();
            let left_after_write = |free: u64| {
                disk.set_capacity(Some(disk.used() + free));
                let mut batch = engine.batch();
                batch.put(Family::Current, b"key", b"row");
                engine.write(batch).unwrap();
                write(&engine, &dir.path().join(free.to_string())).unwrap();
                ballast.bytes()
            };
            assert_eq!(left_after_write(20 * MIB), 8 * MIB);
            let left = left_after_write(0);
            assert!((MIB..6 * MIB).contains(&left), "{left}");
        }
    }
}
