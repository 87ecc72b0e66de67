//! Writes past the page cache, and those of them that are durable when they return.
//!
//! These are one call with `O_DIRECT` and `O_DSYNC` in place of a write and an `fdatasync`: nothing is copied
//! into pages of the kernel's, and it need not look for dirty ones. The price is that blocks are
//! written whole, from memory that begins where a block may. So the last block of a write, which
//! the next one fills up, is remembered.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of the real file system"
)]

use super::aligned_buffer::BLOCK;
use parking_lot::Mutex;
use rustix::fs::OFlags;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

/// A file that stays open keeps no larger buffer.
const KEPT_BYTES_MAX: usize = 64 * 1024;

/// A second handle to a file, whose writes go past the page cache. Fails where the file system knows none.
pub(super) fn reopen(file: &File, flags: OFlags) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .custom_flags((OFlags::DIRECT | flags).bits().cast_signed())
        // Through /proc: the file may have been renamed since it was opened.
        .open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// A second handle to a file that grows at its end: writes are durable when they return.
pub(super) struct DirectFile {
    file: File,
    staged: Mutex<Staged>,
}

/// The last write.
#[derive(Default)]
struct Staged {
    /// Whole blocks, from the first place on that is aligned.
    buffer: Vec<u8>,
    /// Where the write ended, and what its last block held up to there.
    end: u64,
    tail: Vec<u8>,
}

impl DirectFile {
    /// Fails where the file system knows no such writes.
    pub(super) fn of(file: &File) -> io::Result<Self> {
        Ok(Self {
            file: reopen(file, OFlags::DSYNC)?,
            staged: Mutex::default(),
        })
    }

    /// The file was changed in another way: what its last block holds is read again.
    pub(super) fn forget(&self) {
        self.staged.lock().end = 0;
    }

    /// Writes `bytes` at `offset`, and zeros behind them to the end of the block. What stands before
    /// them in their first block is read with `by`, unless they follow on the last write.
    pub(super) fn write(&self, by: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut staged = self.staged.lock();
        let before = usize::try_from(offset % BLOCK as u64).map_err(io::Error::other)?;
        let start = offset - before as u64;
        if staged.end != offset || staged.tail.len() != before {
            staged.tail.resize(before, 0);
            by.read_exact_at(&mut staged.tail, start)?;
        }
        let length = (before + bytes.len()).next_multiple_of(BLOCK);
        let Staged { buffer, end, tail } = &mut *staged;
        buffer.resize(buffer.len().max(length + BLOCK), 0);
        let aligned = buffer.as_ptr().align_offset(BLOCK);
        let blocks = buffer
            .get_mut(aligned..aligned + length)
            .ok_or_else(|| io::Error::other("cannot allocate aligned memory"))?;
        let (head, rest) = blocks.split_at_mut(before);
        let (middle, behind) = rest.split_at_mut(bytes.len());
        head.copy_from_slice(tail);
        middle.copy_from_slice(bytes);
        behind.fill(0);
        // Nothing is known about the block until the write has succeeded.
        *end = 0;
        self.file.write_all_at(blocks, start)?;
        *end = offset + bytes.len() as u64;
        let whole = (before + bytes.len()) / BLOCK * BLOCK;
        tail.clear();
        tail.extend_from_slice(&blocks[whole..before + bytes.len()]);
        buffer.truncate(KEPT_BYTES_MAX);
        buffer.shrink_to(KEPT_BYTES_MAX);
        Ok(())
    }
}
