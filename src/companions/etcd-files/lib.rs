//! Reads and writes etcd's files: the output of `etcdctl snapshot save`, and the database of a stopped member.
//!
//! Both are bbolt databases ([`crate::bbolt`]), and a snapshot has its SHA-256 appended. The `key` bucket is
//! effectively a log: it stores every change under its revision, with the key's full metadata. So an import replays the
//! changes instead of converting them, and can check each resulting revision and version against the file.
//!
//! * [`bbolt`]: the pages and trees of the database.
//! * [`row`]: the rows of the `key` bucket.
//! * [`contents`] and [`auth`]: the small buckets, with leases, the compacted revision, users and roles.
//! * [`import`](mod@import): turns a database into a member's state.
//! * [`hash`]: computes etcd's `HashKV` directly from a file.
//! * [`export`]: streams a member's state as an etcd snapshot, using `sort` to order versions by revision.
//! * [`past`]: whether one database is from the past of another.
//! * [`mod@summary`]: the output of `etcdutl snapshot status`.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod auth;
pub mod bbolt;
pub mod contents;
pub mod export;
pub mod hash;
pub mod import;
pub mod log;
pub mod past;
pub mod row;
mod sort;
pub mod summary;

pub use export::{Export, Remarks};
pub use hash::{HashKv, hash_kv};
pub use import::{Imported, empty_store, import};
pub use summary::summary;

use bbolt::Database;
use quorate_base::env::DiskFile;
use quorate_base::sha256::Sha256;
use quorate_store::mvcc;
use quorate_store::mvcc::write::replay::ReplayError;
use std::io;

/// The size of the SHA-256 at the end of a snapshot. Pages are multiples of 512 bytes, so etcd can tell from the file's
/// length whether the SHA-256 is present.
const TRAILER_BYTES: usize = 32;
/// The read size for computing the checksum.
const READ_BYTES: usize = 1 << 20;

/// Why an etcd file can't be imported. Each message is a single sentence.
#[derive(Debug, thiserror::Error)]
pub enum EtcdError {
    #[error(transparent)]
    File(#[from] bbolt::Error),
    #[error(transparent)]
    State(#[from] mvcc::Error),
    #[error(
        "this database file lacks the checksum that `snapshot save` appends: if it was copied \
         while etcd was stopped, use --skip-hash-check"
    )]
    NoChecksum,
    #[error("the snapshot is damaged: SHA-256 mismatch")]
    Sha,
    #[error("revision {revision}: {what}")]
    History {
        revision: quorate_base::types::Revision,
        what: &'static str,
    },
    #[error("HashKV mismatch: the restored state has {here}, but the file has {there}")]
    Differs { here: u32, there: u32 },
}

impl From<ReplayError> for EtcdError {
    fn from(error: ReplayError) -> Self {
        match error {
            ReplayError::State(error) => error.into(),
            ReplayError::Damaged { revision, what } => Self::History { revision, what },
        }
    }
}

impl From<io::Error> for EtcdError {
    fn from(error: io::Error) -> Self {
        Self::File(error.into())
    }
}

/// Opens the database in a file.
pub fn open(file: &dyn DiskFile) -> Result<Database<'_>, EtcdError> {
    Ok(Database::open(file, content(file.len()?).0)?)
}

/// Checks a snapshot's SHA-256. The database of a stopped member has none.
pub fn check_sum_if_present(file: &dyn DiskFile, database: &Database<'_>) -> Result<(), EtcdError> {
    if content(file.len()?).1 {
        sum(file, database, true)?;
    }
    Ok(())
}

/// Returns a file's length without its checksum, and whether it has one.
fn content(bytes: u64) -> (u64, bool) {
    let trailer = TRAILER_BYTES as u64;
    let has_trailer = bytes % 512 == trailer;
    let content = if has_trailer { bytes - trailer } else { bytes };
    (content, has_trailer)
}

/// Returns the SHA-256 of a database's pages, which is the same for a snapshot and for a copy of its source database.
/// If `check` is set, also verifies the checksum at the end of the file.
pub fn sum(
    file: &dyn DiskFile,
    database: &Database<'_>,
    check: bool,
) -> Result<[u8; 32], EtcdError> {
    let (content, has_trailer) = content(file.len()?);
    if check && !has_trailer {
        return Err(EtcdError::NoChecksum);
    }
    let (mut sha, mut buffer, mut at) = (Sha256::new(), vec![0; READ_BYTES], 0);
    let mut pages = None;
    while at < content {
        // A file can extend past the database's last page.
        let end = if at < database.bytes() {
            database.bytes()
        } else {
            content
        };
        let length = usize::try_from(end - at)
            .unwrap_or(READ_BYTES)
            .min(READ_BYTES);
        let piece = buffer.get_mut(..length).unwrap_or_default();
        file.read_exact_at(piece, at)?;
        sha.update(piece);
        at += length as u64;
        if at == database.bytes() {
            pages = Some(sha.clone());
        }
    }
    if check {
        let mut said = [0; TRAILER_BYTES];
        file.read_exact_at(&mut said, content)?;
        if said != sha.clone().finalize() {
            return Err(EtcdError::Sha);
        }
    }
    Ok(pages.unwrap_or(sha).finalize())
}

#[cfg(test)]
mod tests;
