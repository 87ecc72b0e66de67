//! Reads and writes bbolt, the file format of etcd's database and snapshots.
//!
//! A file consists of fixed-size pages. Two *meta* pages point to the root of a tree. Its leaves hold *buckets*, which
//! are themselves trees with sorted keys. Contents that don't fit in one page overflow into the following pages.
//!
//! ```text
//! page 0, 1   meta pages: page size, root page, number of pages, transaction ID, checksum
//! page 2      the freelist
//! page 3...   leaves and branches
//! ```
//!
//! We only ever read a file sequentially, or write a new file from scratch. So we never allocate free pages or modify a
//! tree, and only need bbolt's rules for a valid, complete tree.
//!
//! * [`page`]: the encoding of pages.
//! * [`read`]: iterates over a database's buckets and rows.
//! * [`write`](mod@write): builds a database from sorted rows.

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
