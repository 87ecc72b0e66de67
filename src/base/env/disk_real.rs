//! The local file system.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of the real file system"
)]

use super::aligned_buffer::BLOCK;
use super::disk_direct::{DirectFile, reopen};
use super::disk_errors::is_unsupported;
use super::private::{DIR_MODE, FILE_MODE};
use super::{Disk, DiskFile};
use rustix::buffer::spare_capacity;
use rustix::fs::{OFlags, StatVfs};
use rustix::io::Errno;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::OnceLock;
use std::thread;

#[derive(Debug, Clone, Copy)]
pub struct RealDisk;

/// Releases the file lock when dropped. Closing the file is not enough, because a child process that another thread is
/// starting shares the descriptor until it calls exec.
struct Locked(File);

impl Drop for Locked {
    fn drop(&mut self) {
        self.0.unlock().unwrap_or_default();
    }
}

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            // Only the owner has access, as in etcd. The file needs its own mode because a backup can be written
            // outside our private directories.
            .mode(FILE_MODE)
            .open(path)?;
        Ok(Box::new(RealFile::from(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Box::new(RealFile::from(file)))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(RealFile::from(File::open(path)?)))
    }

    /// Syncs each file on its own thread, because the kernel merges concurrent syncs into one commit of its journal and
    /// one flush of the disk's cache.
    fn sync_together(&self, files: &[Box<dyn DiskFile>]) -> io::Result<()> {
        thread::scope(|scope| {
            let begun = files.iter().map(|file| {
                let builder = thread::Builder::new().name("sync".to_owned());
                (file, builder.spawn_scoped(scope, || file.sync()))
            });
            let mut begun = Vec::from_iter(begun).into_iter();
            begun.try_for_each(|(file, thread)| match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
                // A container can limit the number of threads.
                Err(_) => file.sync(),
            })
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        // As in etcd, other users have no access.
        DirBuilder::new()
            .recursive(true)
            .mode(DIR_MODE)
            .create(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        // Joining onto `.` turns an empty `dir` into the current directory. `dir` is empty when the caller passes the
        // parent of a bare file name.
        File::open(Path::new(".").join(dir))?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(Locked(file))),
            Err(fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    fn file_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn bytes_freed_with(&self, path: &Path) -> io::Result<u64> {
        let file = fs::metadata(path)?;
        Ok(if file.nlink() == 1 { file.len() } else { 0 })
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<(u64, u64)>> {
        let file = fs::metadata(path)?;
        Ok(Some((file.dev(), file.ino())))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        bytes_of(path, |stat| stat.f_bavail)
    }

    fn capacity_bytes(&self, path: &Path) -> io::Result<u64> {
        bytes_of(path, |stat| stat.f_blocks)
    }
}

fn bytes_of(path: &Path, blocks: fn(&StatVfs) -> u64) -> io::Result<u64> {
    match rustix::fs::statvfs(path) {
        Ok(stat) if stat.f_blocks > 0 => Ok(blocks(&stat).saturating_mul(stat.f_frsize)),
        // ramfs and many FUSE file systems report a size of 0.
        Ok(_) | Err(Errno::NOSYS | Errno::NOTSUP | Errno::PERM) => Ok(u64::MAX),
        Err(error) => Err(error.into()),
    }
}

struct RealFile {
    file: File,
    /// The handles for direct I/O. Both are opened on first use, and are `None` if the file system doesn't support it.
    durable: OnceLock<Option<DirectFile>>,
    uncached: OnceLock<Option<File>>,
}

impl From<File> for RealFile {
    fn from(file: File) -> Self {
        Self {
            file,
            durable: OnceLock::new(),
            uncached: OnceLock::new(),
        }
    }
}

impl RealFile {
    /// Must be called before any write that doesn't use the durable handle.
    fn forget_last_block(&self) {
        if let Some(Some(durable)) = self.durable.get() {
            durable.forget();
        }
    }
}

impl DiskFile for RealFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_vec_at(&self, bytes: usize, offset: u64) -> io::Result<Vec<u8>> {
        // Read into spare capacity, to avoid zeroing the buffer first.
        let mut buffer = Vec::with_capacity(bytes);
        while buffer.len() < bytes {
            let from = offset + buffer.len() as u64;
            match rustix::io::pread(&self.file, spare_capacity(&mut buffer), from) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The capacity may be larger than what was asked for.
        buffer.truncate(bytes);
        Ok(buffer)
    }

    fn read_uncached_at(&self, bytes: usize, offset: u64) -> io::Result<Vec<u8>> {
        let direct = super::disk_direct::read(&self.file, bytes, offset)?;
        direct.map_or_else(|| self.read_vec_at(bytes, offset), Ok)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.forget_last_block();
        self.file.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write_durably_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let direct = self
            .durable
            .get_or_init(|| DirectFile::of(&self.file).ok())
            .as_ref()
            .map(|direct| direct.write(&self.file, bytes, offset));
        match direct {
            // The disk requires larger blocks.
            Some(Err(error)) if is_unsupported(&error) => {}
            Some(done) => return done,
            None => {}
        }
        self.write_all_at(bytes, offset)?;
        self.sync()
    }

    fn write_uncached_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let aligned =
            offset.is_multiple_of(BLOCK as u64) && bytes.as_ptr().align_offset(BLOCK) == 0;
        let whole = if aligned {
            bytes.len() / BLOCK * BLOCK
        } else {
            0
        };
        let (blocks, rest) = bytes.split_at(whole);
        self.forget_last_block();
        let uncached = self
            .uncached
            .get_or_init(|| reopen(&self.file, OFlags::empty()).ok())
            .as_ref()
            .map(|uncached| uncached.write_all_at(blocks, offset));
        match uncached {
            Some(Ok(())) => {}
            Some(Err(error)) if !is_unsupported(&error) => return Err(error),
            // The disk requires larger blocks.
            Some(Err(_)) | None => self.file.write_all_at(blocks, offset)?,
        }
        self.file.write_all_at(rest, offset + whole as u64)
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.forget_last_block();
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::AlignedBuffer;
    use std::time::Duration;

    #[tokio::test]
    async fn uncached_writes_can_be_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let mut expected = Vec::new();
        // Whole blocks, blocks with a remainder, unaligned offsets, and less than one block.
        for (byte, size) in (1..).zip([8192, 4096, 5000, 3000, 9000, 100]) {
            let file = match expected.len() {
                0 => RealDisk.create(&path).unwrap(),
                _ => RealDisk.open(&path).unwrap(),
            };
            let bytes = vec![byte; size];
            let mut pages = AlignedBuffer::with_capacity(size);
            let stall_timeout = Duration::from_secs(1);
            pages
                .fill(&mut bytes.as_slice(), size, stall_timeout)
                .await
                .unwrap();
            file.write_uncached_at(&pages, expected.len() as u64)
                .unwrap();
            expected.extend(bytes);
            assert_eq!(file.len().unwrap(), expected.len() as u64);
            let mut found = vec![0; expected.len()];
            file.read_exact_at(&mut found, 0).unwrap();
            assert!(found == expected);
            assert!(file.read_vec_at(found.len() - 7, 7).unwrap() == expected[7..]);
            assert!(file.read_uncached_at(found.len() - 7, 7).unwrap() == expected[7..]);
        }
        let file = RealDisk.open(&path).unwrap();
        let beyond = file.read_vec_at(expected.len(), 1).unwrap_err();
        assert_eq!(beyond.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn removing_one_of_two_hard_links_frees_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (one, other) = (dir.path().join("one"), dir.path().join("other"));
        let file = RealDisk.create(&one).unwrap();
        file.write_all_at(&[1; 300], 0).unwrap();
        fs::hard_link(&one, &other).unwrap();
        assert_eq!(RealDisk.bytes_freed_with(&one).unwrap(), 0);
        RealDisk.remove_file(&one).unwrap();
        assert_eq!(RealDisk.bytes_freed_with(&other).unwrap(), 300);
    }

    #[test]
    fn durable_write_of_aligned_memory_keeps_its_neighbors() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("file")).unwrap();
        let (zeros, mut expected) = (AlignedBuffer::zeros(BLOCK), Vec::new());
        let ones = [1; BLOCK - 7];
        for bytes in [&*zeros, &ones, &zeros, &[2; 7], &zeros, &zeros[..9], &ones] {
            file.write_durably_at(bytes, expected.len() as u64).unwrap();
            expected.extend_from_slice(bytes);
        }
        let mut found = vec![9; expected.len()];
        file.read_exact_at(&mut found, 0).unwrap();
        assert!(found == expected && *zeros == [0; BLOCK]);
    }

    /// Consecutive writes of many sizes, then a few at other offsets.
    #[test]
    fn durable_writes_can_be_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("file")).unwrap();
        file.write_all_at(&vec![0xee; 1 << 20], 0).unwrap();
        let mut expected = vec![0xee; 1 << 20];
        let mut at = 4096;
        let sizes = [1, 300, 3795, 4096, 1, 8191, 70_000, 4095, 5, 4092, 12];
        for (byte, size) in (1..).zip(sizes) {
            let bytes = vec![byte; size];
            file.write_durably_at(&bytes, at as u64).unwrap();
            expected[at..at + size].copy_from_slice(&bytes);
            at += size;
        }
        let mut found = vec![0; at];
        file.read_exact_at(&mut found, 0).unwrap();
        assert!(found == expected[..at]);
        // Overwrite older data, following a buffered write.
        file.write_all_at(&[0xdd; 100], 4096).unwrap();
        file.write_durably_at(&[0xaa; 10], 4196).unwrap();
        let mut found = vec![0; 110];
        file.read_exact_at(&mut found, 4096).unwrap();
        assert!(found[..100] == [0xdd; 100] && found[100..] == [0xaa; 10]);
        // A buffered change to the last block survives the next durable write to that block.
        file.write_all_at(&[0xbb; 10], 4100).unwrap();
        file.write_durably_at(&[0xcc; 10], 4206).unwrap();
        let mut found = [0; 10];
        file.read_exact_at(&mut found, 4100).unwrap();
        assert_eq!(found, [0xbb; 10]);
        // The data after the block is unchanged.
        let mut next = [0; 10];
        file.read_exact_at(&mut next, 8192).unwrap();
        assert_eq!(next, expected[8192..8202]);
    }
}
