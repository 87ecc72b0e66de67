//! The file system interface for the Raft log and the small identity files.
//!
//! Every call blocks, so callers run on a thread from `env`. Durability is explicit: data is durable after
//! [`DiskFile::sync`] or [`DiskFile::write_durably_at`], and names after [`Disk::sync_dir`] on their directory. A
//! simulated disk can lose anything that wasn't made durable in this way.

pub use super::disk_errors::{is_damage, is_full, names_damage, names_full};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

/// The least disk space that a member keeps in reserve: an eighth of the space that it can use, between 32 and 256 MiB.
///
/// It is for the writes that arrive before the NOSPACE alarm takes effect, and for deletes after that.
pub fn free_bytes_min(usable_bytes: u64) -> u64 {
    (usable_bytes / 8).clamp(32 << 20, 256 << 20)
}

pub trait Disk: Send + Sync + 'static {
    /// Creates a file that must not exist yet, open for reading and writing.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens an existing file for reading only. It doesn't have to be writable.
    fn open_to_read(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.open(path)
    }
    /// Replaces `to` if it exists, atomically.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Gives a file a second name.
    fn hard_link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory only if it is empty.
    fn remove_dir(&self, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Names (not paths) in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Like [`DiskFile::sync`] for each file, but concurrently, so that it takes about as long as one sync. After an
    /// error, no file is guaranteed to be durable.
    fn sync_together(&self, files: &[Box<dyn DiskFile>]) -> io::Result<()> {
        files.iter().try_for_each(|file| file.sync())
    }
    /// Takes an exclusive lock on `path` (created if missing), held until the value is dropped.
    /// A second attempt fails with `WouldBlock`.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    fn file_bytes(&self, path: &Path) -> io::Result<u64> {
        self.open_to_read(path)?.len()
    }
    /// The bytes that removing this file would free: 0 if it has another hard link.
    fn bytes_freed_with(&self, path: &Path) -> io::Result<u64> {
        self.file_bytes(path)
    }
    /// The device and inode of a file or directory, for noticing that another program has replaced it. `None` on a disk
    /// that no other program can change.
    fn file_id(&self, _path: &Path) -> io::Result<Option<(u64, u64)>> {
        Ok(None)
    }
    /// Bytes free for an ordinary process on the file system that holds `path`, or `u64::MAX` if it doesn't say.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Called while space is short. A disk that learns its free space by measuring, as under a quota, measures again.
    fn look_for_more_room(&self) {}
    /// On a simulated disk, the size to assume for RocksDB's memtables. Their real size differs between runs with the
    /// same seed.
    fn modeled_memtable_bytes(&self) -> Option<u64> {
        None
    }
    /// The total size of the file system, or `u64::MAX` if it doesn't say.
    fn capacity_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

#[allow(
    clippy::len_without_is_empty,
    reason = "a file's length, not a collection's"
)]
pub trait DiskFile: Send + Sync {
    /// Fills `buffer` from `offset`, or fails with `UnexpectedEof`.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Reads exactly `bytes` bytes at `offset`, or fails with `UnexpectedEof`.
    fn read_vec_at(&self, bytes: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; bytes];
        self.read_exact_at(&mut buffer, offset)?;
        Ok(buffer)
    }
    /// Like [`Self::read_vec_at`], but bypasses the page cache if possible, to see what is really on the disk.
    /// It also gets past a bad sector nearby, which fails every cached read of the same folio.
    fn read_uncached_at(&self, bytes: usize, offset: u64) -> io::Result<Vec<u8>> {
        self.read_vec_at(bytes, offset)
    }
    /// Writes all of `bytes` at `offset`, growing the file if need be.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the written bytes (and the length) durable: `fdatasync`.
    fn sync(&self) -> io::Result<()>;
    /// Writes all of `bytes` at `offset`, and returns once they are durable. Only for append-only files: up to 4 KiB
    /// after `bytes` can be overwritten with zeros.
    fn write_durably_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)?;
        self.sync()
    }
    /// Like [`Self::write_all_at`], but bypasses the page cache if possible. For bulk data that won't be read soon, in
    /// whole blocks from a [`super::AlignedBuffer`].
    fn write_uncached_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }
    /// The file descriptor, or `None` for a simulated file.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    /// Takes disk space for the first `len` bytes, without writing them.
    fn allocate(&self, len: u64) -> io::Result<()> {
        let file = self.descriptor().ok_or(io::ErrorKind::Unsupported)?;
        Ok(rustix::fs::fallocate(
            file,
            rustix::fs::FallocateFlags::empty(),
            0,
            len,
        )?)
    }
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;
}

/// A directory under `TMPDIR` that only this user can read. It is removed when the value is dropped.
#[cfg(feature = "member")]
pub fn private_temporary_dir() -> io::Result<tempfile::TempDir> {
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let mut builder = tempfile::Builder::new();
    builder.prefix("quorate-").permissions(private).tempdir()
}

/// Reads a whole small file; `None` if it does not exist.
pub fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    if !disk.exists(path)? {
        return Ok(None);
    }
    let file = disk.open_to_read(path)?;
    let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(bytes))
}

/// Like [`read_file`], but a file with a bad sector counts as missing.
pub fn read_unless_damaged(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    match read_file(disk, path) {
        // Check the disk too: if all of it is failing, `exists` also fails, and that error is returned.
        Err(error) if is_damage(&error) => disk.exists(path).map(|_| None),
        read => read,
    }
}

/// Replaces a small file atomically, so that a crash leaves either the old or the new content. It writes a temporary
/// file, syncs it, renames it, and syncs the directory.
pub fn write_file_durably(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let beside = PathBuf::from(format!("{}.tmp", path.display()));
    if disk.exists(&beside)? {
        disk.remove_file(&beside)?;
    }
    let file = disk.create(&beside)?;
    file.write_all_at(bytes, 0)?;
    file.sync()?;
    drop(file);
    disk.rename(&beside, path)?;
    let dir = path
        .parent()
        .ok_or_else(|| io::Error::other("the path has no parent directory"))?;
    disk.sync_dir(dir)
}
