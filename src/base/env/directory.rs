//! Locks and notes on a directory itself. They add no file, so an empty directory stays empty.
#![allow(clippy::disallowed_methods, reason = "env is the one home of files")]

use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

const NOTE: &str = "user.quorate.runs";
/// ext4 keeps all of a directory's extended attributes in one block.
const NOTE_BYTES_MAX: usize = 4096;

/// Held until it is dropped.
pub struct Claim {
    _dir: File,
}

/// `None` if the directory can't be opened, or another process has claimed it. Without support for locks, every claim
/// succeeds.
pub fn claim(dir: &Path) -> Option<Claim> {
    // Appending `.` makes the open fail unless this is a directory.
    let dir = File::open(dir.join(".")).ok()?;
    let is_taken = matches!(dir.try_lock(), Err(TryLockError::WouldBlock));
    (!is_taken).then_some(Claim { _dir: dir })
}

/// Whether a process has claimed this directory, or has locked this file.
pub fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|it| matches!(it.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

pub fn note(dir: &Path) -> Option<Vec<u8>> {
    let mut bytes = vec![0_u8; NOTE_BYTES_MAX];
    let length = getxattr(dir, NOTE, bytes.as_mut_slice()).ok()?;
    bytes.truncate(length);
    Some(bytes)
}

/// Fails on a file system without extended attributes.
pub fn set_note(dir: &Path, bytes: &[u8]) -> io::Result<()> {
    if note(dir).as_deref() == Some(bytes) {
        return Ok(());
    }
    Ok(setxattr(dir, NOTE, bytes, XattrFlags::empty())?)
}

pub fn remove_note(dir: &Path) -> io::Result<()> {
    Ok(removexattr(dir, NOTE)?)
}
