//! Detects that another program has deleted, replaced or truncated a file.
//!
//! Other I/O errors don't count as a loss, because they say nothing about the file.

use super::{Disk, DiskFile};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LostFile {
    #[error("{} is missing", .0.display())]
    Missing(PathBuf),
    #[error("{} is a different file now", .0.display())]
    Replaced(PathBuf),
    #[error("{} was truncated or overwritten", .0.display())]
    Truncated(PathBuf),
}

impl LostFile {
    /// Fails if `result`, from an access to `path`, shows that the file is missing. Returns `None` for any other error.
    pub fn unless_missing<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, Self> {
        match result {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Err(Self::Missing(path.to_owned()))
            }
            result => Ok(result.ok()),
        }
    }

    /// Checks that `path` has at least `bytes`, and returns its length.
    pub fn check_length(disk: &dyn Disk, path: &Path, bytes: u64) -> Result<u64, Self> {
        match Self::unless_missing(path, disk.file_bytes(path))? {
            Some(length) if length < bytes => Err(Self::Truncated(path.to_owned())),
            length => Ok(length.unwrap_or(bytes)),
        }
    }

    /// Checks that `path` still has this [`Disk::file_id`].
    pub fn check_id(disk: &dyn Disk, path: &Path, id: Option<(u64, u64)>) -> Result<(), Self> {
        match Self::unless_missing(path, disk.file_id(path))?
            .flatten()
            .zip(id)
        {
            Some((found, id)) if found != id => Err(Self::Replaced(path.to_owned())),
            _ => Ok(()),
        }
    }

    /// Checks that `path` still names an open `file`.
    pub fn check_open(disk: &dyn Disk, path: &Path, file: &dyn DiskFile) -> Result<(), Self> {
        let stat = file.descriptor().and_then(|it| rustix::fs::fstat(it).ok());
        Self::check_id(disk, path, stat.map(|it| (it.st_dev, it.st_ino)))
    }
}
