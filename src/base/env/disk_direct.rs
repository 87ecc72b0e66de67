//! Reads and writes that bypass the page cache, including durable writes.
//!
//! A durable write is one call with `O_DIRECT` and `O_DSYNC`, instead of a write and an `fdatasync`. The kernel then
//! doesn't copy the data into its pages or search for dirty ones. In return, whole blocks must be written, from aligned
//! memory. So the partial last block of each write is kept for the next write to complete.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of the real file system"
)]

use super::aligned_buffer::{AlignedBuffer, BLOCK};
use super::disk_errors::is_unsupported;
use parking_lot::Mutex;
use rustix::fs::OFlags;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

/// Opens a second handle to a file, whose writes bypass the page cache. Fails if the file system doesn't support that.
pub(super) fn reopen(file: &File, flags: OFlags) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .custom_flags((OFlags::DIRECT | flags).bits().cast_signed())
        // Open it through /proc, because the file may have been renamed since it was opened.
        .open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Returns `None` if the file system doesn't support such a read, or if the file ends early.
pub(super) fn read(file: &File, bytes: usize, offset: u64) -> io::Result<Option<Vec<u8>>> {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .custom_flags(OFlags::DIRECT.bits().cast_signed());
    let Ok(direct) = options.open(format!("/proc/self/fd/{}", file.as_raw_fd())) else {
        return Ok(None);
    };
    let before = usize::try_from(offset % BLOCK as u64).map_err(io::Error::other)?;
    let whole = (before + bytes).next_multiple_of(BLOCK);
    let mut space = vec![0; whole + BLOCK];
    let start = space.as_ptr().align_offset(BLOCK).min(BLOCK);
    let mut done = 0;
    // Keep reading, because a read can stop just before a bad block, and only the next read returns the error.
    while done < before + bytes {
        let from = offset - before as u64 + done as u64;
        match direct.read_at(&mut space[start + done..start + whole], from) {
            Ok(0) => return Ok(None),
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if is_unsupported(&error) => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    space.truncate(start + before + bytes);
    space.drain(..start + before);
    Ok(Some(space))
}

/// A second handle to an append-only file. Its writes are durable when they return.
pub(super) struct DirectFile {
    file: File,
    staged: Mutex<Staged>,
}

/// The last write.
#[derive(Default)]
struct Staged {
    /// The offset at which the write ended, and the contents of its last block up to that offset.
    end: u64,
    tail: Vec<u8>,
}

impl DirectFile {
    /// Fails if the file system doesn't support direct I/O.
    pub(super) fn of(file: &File) -> io::Result<Self> {
        Ok(Self {
            file: reopen(file, OFlags::DSYNC)?,
            staged: Mutex::default(),
        })
    }

    /// Invalidates the cached last block, because the file was changed through another handle.
    pub(super) fn forget(&self) {
        self.staged.lock().end = 0;
    }

    /// Writes `bytes` at `offset`, padded with zeros to the end of the block. The start of the first block is read
    /// through `by`, unless this write continues the previous one.
    pub(super) fn write(&self, by: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut staged = self.staged.lock();
        let before = usize::try_from(offset % BLOCK as u64).map_err(io::Error::other)?;
        let start = offset - before as u64;
        if staged.end != offset || staged.tail.len() != before {
            staged.tail.resize(before, 0);
            by.read_exact_at(&mut staged.tail, start)?;
        }
        let Staged { end, tail } = &mut *staged;
        let is_aligned = before == 0
            && bytes.len().is_multiple_of(BLOCK)
            && bytes.as_ptr().align_offset(BLOCK) == 0;
        let copy = (!is_aligned).then(|| AlignedBuffer::padded(&[tail, bytes]));
        let blocks = copy.as_deref().unwrap_or(bytes);
        // Invalidate the cached last block until the write has succeeded.
        *end = 0;
        self.file.write_all_at(blocks, start)?;
        *end = offset + bytes.len() as u64;
        let whole = (before + bytes.len()) / BLOCK * BLOCK;
        tail.clear();
        tail.extend_from_slice(&blocks[whole..before + bytes.len()]);
        Ok(())
    }
}
