//! Backups, which hold a member's whole state in one self-describing file.
//!
//! `Maintenance.Snapshot` streams such a file ([`mod@write`]) to clients that send the
//! [`OWN_FORMAT`](quorate_base::types::OWN_FORMAT) key. `quorate snapshot restore` and `status` read it ([`read`]).
//! Writing and reading each take one sequential pass, in bounded memory.
//!
//! ```text
//! "QRATEBAK" | version u32 = 1 | manifest length u32 | manifest, JSON | CRC-32C u32
//! for each file in the manifest: its bytes | CRC-32C u32
//! "QRATEEND" | zeros up to a multiple of 512 bytes
//! SHA-256 of everything before, 32 bytes
//! ```
//!
//! Integers are little-endian. The files are a RocksDB checkpoint, as in a Raft snapshot. The padding and the trailer
//! are for etcd's clients, which expect a backup's length to be 32 modulo 512, with a SHA-256 at the end.
//!
//! Other clients get a snapshot in etcd's format, which can be restored too. See `src/companions/etcd-files/`.

pub mod manifest;
pub mod read;
pub mod write;

pub use manifest::{FileEntry, Manifest};

/// A summary of a backup in either format, with the fields that etcdutl prints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// A checksum of the contents.
    pub hash: u32,
    pub revision: quorate_base::types::Revision,
    /// The number of live keys.
    pub keys: u64,
    pub bytes: u64,
    /// etcd's storage version, or empty if the file has none.
    pub version: String,
}

/// The format version of backups. Increment it when a change makes them unreadable for older releases.
pub const BACKUP_FORMAT_VERSION: u32 = 1;

/// Whether these are the first bytes of a backup in our own format.
pub fn begins_as_ours(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC)
}

const MAGIC: &[u8; 8] = b"QRATEBAK";
const END: &[u8; 8] = b"QRATEEND";
/// Everything before the SHA-256 is padded to a multiple of this size.
const BLOCK_BYTES: u64 = 512;
const SHA_BYTES: usize = 32;
/// The maximum size of a manifest. A typical one lists a few hundred files, and this leaves room for three million
/// revocations.
const MANIFEST_BYTES_MAX: u32 = 256 << 20;

#[cfg(test)]
mod tests;

/// A callback that receives the progress of a restore, in thousandths. Returning an error aborts the restore.
pub type Report<'a> = &'a mut dyn FnMut(u64) -> std::io::Result<()>;
