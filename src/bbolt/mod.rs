//! Floor 1: bbolt, the file format in which etcd keeps everything, and in which its backups come.
//!
//! A file is pages of one size, and two of them, the *metas*, say where its tree begins. The tree's leaves hold *buckets*,
//! which are trees of their own, with sorted keys. A page whose contents are longer goes on in the pages behind it.
//!
//! ```text
//! page 0, 1   the metas: page size, page of the root, number of pages, transaction, checksum
//! page 2      the freelist
//! page 3...   leaves and branches
//! ```
//!
//! We read a file from its beginning to its end, and write one in one go. So there is no free page to look for, nothing is
//! ever changed, and of bbolt's rules only those for whole trees are needed.
//!
//! * [`page`]: what stands in a page, to bytes and back.
//! * [`read`]: a database, its buckets, their rows in order.
//! * [`write`](mod@write): rows in order become a database.

pub mod page;
pub mod read;
pub mod write;

pub use read::{Database, Rows};
pub use write::{Layout, Writer};

use std::io;

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("not an etcd (bbolt) database")]
    Unknown,
    #[error("the database was written on a machine with a different byte order")]
    OtherByteOrder,
    #[error("the database is truncated: found {found} bytes, expected {expected}")]
    Truncated { found: u64, expected: u64 },
    #[error("the database is damaged: page {page}: {what}")]
    Damaged { page: u64, what: &'static str },
}

#[cfg(test)]
mod tests;
