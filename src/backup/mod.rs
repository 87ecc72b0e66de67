//! Floor 3: backups. The whole state of a member in one file that describes itself, and back.
//!
//! `Maintenance.Snapshot` streams such a file ([`mod@write`]) to whoever asks for it ([`OWN_FORMAT`]); `quorate snapshot
//! restore` and `status` read it ([`read`]). Both go through it once, from the front, in bounded memory.
//!
//! ```text
//! "QRATEBAK" | version u32 = 1 | bytes of the manifest u32 | manifest, JSON | CRC-32C u32
//! of each file that the manifest names: its bytes | CRC-32C u32
//! "QRATEEND" | zeros up to a multiple of 512 bytes
//! SHA-256 of everything before, 32 bytes
//! ```
//!
//! Integers are little-endian. The files are a RocksDB checkpoint, as in a Raft snapshot. etcd's
//! clients check of a backup that its length leaves 32 when divided by 512, and find the SHA-256
//! at its end: that is why it ends as it does.
//!
//! Everybody else gets a snapshot as etcd makes it, and such are restored as well: [`etcd`].

pub mod etcd;
pub mod manifest;
pub mod read;
pub mod write;

pub use manifest::{FileEntry, Manifest};

/// The metadata key by which a client asks for our own format. It is made of links to files and copied back as it is; etcd's
/// is made row by row.
pub const OWN_FORMAT: &str = "quorate-backup";

/// What a backup holds, of whatever kind, in etcdutl's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// A short name for the content.
    pub hash: u32,
    pub revision: crate::types::Revision,
    /// Live ones.
    pub keys: u64,
    pub bytes: u64,
    /// etcd's storage version; empty if the file does not say one.
    pub version: String,
}

/// Raised when an older build could no longer read a backup.
pub const BACKUP_FORMAT_VERSION: u32 = 1;

/// Whether these are the first bytes of a backup in our own format.
pub fn begins_as_ours(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC)
}

const MAGIC: &[u8; 8] = b"QRATEBAK";
const END: &[u8; 8] = b"QRATEEND";
/// The part before the SHA-256 is a multiple of this.
const BLOCK_BYTES: u64 = 512;
const SHA_BYTES: usize = 32;
/// No manifest is longer: it names some hundred files.
const MANIFEST_BYTES_MAX: u32 = 16 << 20;

#[cfg(test)]
mod tests;

/// Receives the progress of a restore, in thousandths. An error from it interrupts the restore.
pub type Report<'a> = &'a mut dyn FnMut(u64) -> std::io::Result<()>;
