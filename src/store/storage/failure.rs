//! The kinds of storage failure. Each is classified once, where the disk, the log or RocksDB reports it.

use super::Error;
use quorate_base::env::disk::{is_full, names_damage, names_full};
use rocksdb::ErrorKind;
use std::io;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A bad checksum or a bad sector. Only the reads that meet it fail.
    Unreadable,
    /// Rows contradict each other, so any response could be wrong.
    Inconsistent,
    /// The file system is full, or one of its disk quotas is exhausted.
    FullDisk,
    /// Only a check of the files can show whether they are damaged.
    Unexplained,
}

impl Failure {
    pub fn is_damage(self) -> bool {
        matches!(self, Self::Unreadable | Self::Inconsistent)
    }

    /// Classifies an I/O error that isn't known to come from a read.
    pub fn of_io(error: &io::Error) -> Self {
        match is_full(error) {
            true => Self::FullDisk,
            false => Self::Unexplained,
        }
    }

    /// Classifies an error by its text, because RocksDB and openraft keep only the text of the system's error.
    pub fn of_text(text: &str) -> Self {
        let is_read = ["While pread", "While reading"]
            .iter()
            .any(|it| text.contains(it));
        if names_full(text) {
            Self::FullDisk
        } else if is_read && names_damage(text) {
            Self::Unreadable
        } else {
            Self::Unexplained
        }
    }

    pub(super) fn of_engine(error: &rocksdb::Error) -> Self {
        match error.kind() {
            ErrorKind::Corruption => Self::Unreadable,
            _ => Self::of_text(error.as_ref()),
        }
    }
}

impl Error {
    /// Whether this error comes from a failed system call, rather than from RocksDB rejecting data that it read.
    pub fn is_from_system(&self) -> bool {
        match self {
            Self::Engine { source, .. } => source.kind() == ErrorKind::IOError,
            other => matches!(other, Self::Io { .. }),
        }
    }

    /// `None` if nothing is wrong with the disk or the files.
    pub fn failure(&self) -> Option<Failure> {
        match self {
            Self::Engine { source, .. } => Some(Failure::of_engine(source)),
            Self::Io { source, .. } => Some(Failure::of_io(source)),
            Self::Compaction { .. } | Self::UnreadableFormat { .. } => Some(Failure::Unexplained),
            Self::WouldBlock | Self::NewerFormat { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn only_a_failed_read_counts_as_a_bad_sector() {
        let of = |action: &str, errno: Errno| {
            let cause = io::Error::from(errno);
            Failure::of_text(&format!("IO error: {action}: 000012.sst: {cause}"))
        };
        let (read, write) = ("While pread offset 8 len 4096", "While appending to file");
        assert_eq!(of(read, Errno::IO), Failure::Unreadable);
        assert_eq!(of(read, Errno::BADMSG), Failure::Unreadable);
        assert_eq!(of(read, Errno::NODATA), Failure::Unreadable);
        assert_eq!(of(write, Errno::DQUOT), Failure::FullDisk);
        assert_eq!(of(read, Errno::MFILE), Failure::Unexplained);
        assert_eq!(of(write, Errno::IO), Failure::Unexplained);
        assert_eq!(of(write, Errno::NOSPC), Failure::FullDisk);
    }
}
