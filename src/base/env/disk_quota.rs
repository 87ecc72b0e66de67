//! The free space under a file system's quota, which `statvfs` doesn't show for users, groups or btrfs subvolumes.
//!
//! A member learns of such a quota when a write fails, and leaves a mark (an empty file) in its directory. At the next
//! start, it measures the free space by growing that file until the kernel refuses. From then on, it subtracts the
//! directory's growth from that result. Measuring briefly uses up the quota, so it is repeated only while space is
//! short.

use super::disk::is_full;
use super::{Disk, DiskFile};
use crate::layout::Layout;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub const MARK: &str = Layout::OverQuota.name();
const STEP_BYTES: u64 = 4 << 20;
/// If a measurement finds this much free space, the quota is ignored until a write exceeds it again. It is enough for
/// all that a member sets aside: the largest disk reserve and the ballast file.
const AMPLE_BYTES: u64 = 2 << 30;
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// The deepest files are `snapshot/ID/data/FILE`.
const DEPTH: u32 = 4;

/// Records that a write in `dir` found no room, although the file system reports some.
pub fn mark(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if !disk.exists(&dir.join(MARK))? {
        disk.create(&dir.join(MARK))?;
    }
    disk.sync_dir(dir)
}

/// If `dir` has the `MARK` file, returns a disk whose free space respects the quota. Call this before anything writes
/// there.
pub fn respecting(disk: &Arc<dyn Disk>, dir: &Path) -> Option<Arc<dyn Disk>> {
    let limited = QuotaDisk {
        disk: disk.clone(),
        dir: dir.to_owned(),
        limit: Mutex::new(None),
    };
    *limited.limit.lock() = Some(limited.measure(0)?);
    Some(Arc::new(limited))
}

struct QuotaDisk {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// `None` once a measurement has found no limit to respect. A measurement grows the `MARK` file, so it holds this
    /// lock to keep that size from counting as used.
    limit: Mutex<Option<Limit>>,
}

#[derive(Clone, Copy)]
struct Limit {
    /// How large the directory can get.
    bytes: u64,
    measured: Instant,
}

impl QuotaDisk {
    /// Measures the free space, starting from `known` bytes that are believed to be free. Returns `None` if there is no
    /// limit to respect.
    fn measure(&self, known: u64) -> Option<Limit> {
        let path = self.dir.join(MARK);
        let file = self.disk.open(&path).ok()?;
        // Leave half of the file system's own space to other programs.
        let ample = AMPLE_BYTES.min(self.disk.free_bytes(&self.dir).ok()? / 2);
        let (mut room, mut grown) = (known, Ok(()));
        while room < ample && grown.is_ok() {
            let next = room + STEP_BYTES.max(room / 16);
            grown = file.allocate(next).map(|()| room = next);
        }
        // If this fails, the mark keeps its space until the next measurement.
        file.set_len(0).and_then(|()| file.sync()).ok();
        if grown.is_err_and(|it| is_full(&it)) {
            return Some(Limit {
                bytes: self.used() + room,
                measured: Instant::now(),
            });
        }
        // If the mark can't be removed, the only cost is another measurement at the next start.
        self.disk.remove_file(&path).ok();
        None
    }

    /// The total size of the directory's files. Hard links to a file have the same file name, and count once. Errors
    /// are ignored, because files come and go.
    fn used(&self) -> u64 {
        let (mut files, mut left) = (BTreeMap::new(), vec![(self.dir.clone(), DEPTH)]);
        while let Some((path, depth)) = left.pop() {
            match self.disk.list(&path) {
                Ok(names) if depth > 0 => {
                    left.extend(names.iter().map(|it| (path.join(it), depth - 1)));
                }
                _ => {
                    let id = self.disk.file_id(&path).ok();
                    let name = path.file_name().map(ToOwned::to_owned);
                    files.insert((id, name), self.disk.file_bytes(&path).unwrap_or(0));
                }
            }
        }
        // Round up to keep the simulation deterministic: RocksDB's files differ by a few bytes between runs with the
        // same seed.
        files.values().sum::<u64>().next_multiple_of(1 << 20)
    }

    fn room(&self, limit: Limit) -> u64 {
        limit.bytes.saturating_sub(self.used())
    }
}

#[warn(clippy::missing_trait_methods)]
impl Disk for QuotaDisk {
    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let limit = self.limit.lock();
        let room = limit.map_or(u64::MAX, |it| self.room(it));
        Ok(self.disk.free_bytes(path)?.min(room))
    }

    fn capacity_bytes(&self, path: &Path) -> io::Result<u64> {
        let limit = self.limit.lock().map_or(u64::MAX, |it| it.bytes);
        Ok(self.disk.capacity_bytes(path)?.min(limit))
    }

    fn look_for_more_room(&self) {
        let mut limit = self.limit.lock();
        if let Some(old) = limit.filter(|it| it.measured.elapsed() >= MEASURE_INTERVAL) {
            *limit = self.measure(self.room(old));
        }
    }

    fn sync_together(&self, files: &[Box<dyn DiskFile>]) -> io::Result<()> {
        self.disk.sync_together(files)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.disk.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(path)
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open_to_read(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.disk.lock(path)
    }

    fn file_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.file_bytes(path)
    }

    fn bytes_freed_with(&self, path: &Path) -> io::Result<u64> {
        self.disk.bytes_freed_with(path)
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<(u64, u64)>> {
        self.disk.file_id(path)
    }

    fn modeled_memtable_bytes(&self) -> Option<u64> {
        self.disk.modeled_memtable_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::disk_memory::MemoryDisk;

    const MIB: u64 = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn free_space_follows_a_quota_until_that_is_lifted() {
        let (memory, dir) = (MemoryDisk::default(), Path::new("/member"));
        let plain: Arc<dyn Disk> = Arc::new(memory.clone());
        plain.create_dir_all(&dir.join("log")).unwrap();
        memory.set_quota(Some(40 * MIB));
        assert!(respecting(&plain, dir).is_none());
        mark(&memory, dir).unwrap();
        let disk = respecting(&plain, dir).unwrap();
        let free = || disk.free_bytes(dir).unwrap() / MIB;
        assert_eq!((free(), memory.used()), (40, 0));
        let file = disk.create(&dir.join("log/1.seg")).unwrap();
        file.allocate(30 * MIB).unwrap();
        assert_eq!(free(), 10);
        for (quota, expected) in [(Some(40), 10), (Some(60), 30), (None, u64::MAX / MIB)] {
            memory.set_quota(quota.map(|it| it * MIB));
            tokio::time::advance(MEASURE_INTERVAL).await;
            disk.look_for_more_room();
            assert_eq!((free(), memory.used()), (expected, 30 * MIB));
        }
        assert!(!disk.exists(&dir.join(MARK)).unwrap());
    }
}
