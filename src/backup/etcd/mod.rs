//! etcd's own files: what `etcdctl snapshot save` writes, and the database of a stopped member.
//!
//! Both are a bbolt database ([`crate::bbolt`]), a snapshot with its SHA-256 behind it. Its bucket `key` is a log: every
//! change under its revision, with all of the key's numbers. So it is not converted but replayed, and every number that
//! comes out can be compared with the one in the file.
//!
//! * [`row`]: the rows of `key`. [`contents`] [`rights`]: the small buckets: leases, what was compacted; users and roles.
//! * [`import`](mod@import): all of it becomes the state of a member. [`hash`]: etcd's `HashKV` of the file itself.
//! * [`export`]: the state of a member as such a snapshot. `sort`: versions in the order of their revisions.
//! * [`mod@summary`]: what `etcdutl snapshot status` tells.

pub mod contents;
pub mod export;
pub mod hash;
pub mod import;
pub mod log;
pub mod rights;
pub mod row;
mod sort;
pub mod summary;

pub use export::Export;
pub use hash::{HashKv, hash_kv};
pub use import::{Imported, import};
pub use summary::summary;

use crate::bbolt::{self, Database};
use crate::env::DiskFile;
use crate::mvcc;
use crate::mvcc::write::replay::ReplayError;
use crate::sha256::Sha256;
use std::io;

/// Of the SHA-256 behind a snapshot. etcd knows by the file's length whether it is there: pages are multiples of 512.
const TRAILER_BYTES: usize = 32;
/// Read at a time for the checksum.
const READ_BYTES: usize = 1 << 20;

/// Why a file of etcd's cannot be taken over: one sentence.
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
        revision: crate::types::Revision,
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

/// How many bytes of a file are not its checksum, and whether it has one.
fn content(bytes: u64) -> (u64, bool) {
    let trailer = TRAILER_BYTES as u64;
    let has_trailer = bytes % 512 == trailer;
    let content = if has_trailer { bytes - trailer } else { bytes };
    (content, has_trailer)
}

/// The SHA-256 of a database's pages: the same for a snapshot and for a copy of the database from which it was made. With
/// `check` the one at the file's end has to be right.
///
/// # Errors
/// The file cannot be read, has no checksum, or another one.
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
        // Behind its last page a file may go on.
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
