//! Atomic storage of keys and values. This is the only module that uses RocksDB.
//!
//! An [`Engine`] is one RocksDB directory with five column families ([`Family`]). It has no write-ahead log, because
//! the Raft log serves as one. A [`Batch`] is written atomically, and all families are flushed together
//! (`atomic_flush`). So a crash reverts the whole state to one earlier moment, never to a mixture. This means that a
//! *written* row may not be *durable* yet. [`Engine::get_durable`] reads only durable rows.
//!
//! A [`View`] is a RocksDB snapshot that borrows its engine. `mvcc` uses the snapshot's sequence number to find out
//! which published batch it shows.
//!
//! * [`options`]: RocksDB's options, with the reasons for them.
//! * [`engine`]: opening, writing, flushing, sizes, and dropping old files.
//! * `layout`: keeps the tables' indexes small when keys are long.
//! * `failure`: the kinds of failure.
//! * `background`: when flushes and compactions run. A simulation waits for them.
//! * `filters`: the rows that compactions leave out.
//! * `headroom`: the disk space that flushes and compactions need.
//! * `ballast`: a file that holds space back for them.
//! * `small_files`: merges the files that RocksDB never would.
//! * `resize`: changes how much memory an open engine uses.
//! * `checkpoint`: copies of the directory, with or without hard links.
//! * `manifest`: finds the MANIFEST, even while RocksDB switches to a new one.
//! * `lost_files`: notices lost files, and copies the rows that are still readable.
//! * `salvage`: reads damaged tables without RocksDB.
//! * `state_files`: reads the files against their checksums.
//! * [`batch`]: changes that are written atomically.
//! * [`view`]: point reads and cursors.
//! * [`keys`]: the column families and their key layouts.
//! * [`mod@table_sums`]: the checksums that RocksDB recorded for its table files.
//! * [`varint`]: variable-length integers.
//! * [`mod@format`]: the directory's format version, which is checked before RocksDB opens it.

mod background;
mod ballast;
pub mod batch;
mod checkpoint;
pub mod engine;
mod failure;
mod filters;
pub mod format;
mod headroom;
pub mod keys;
mod layout;
mod lost_files;
mod manifest;
mod memory_only;
pub mod options;
mod resize;
mod salvage;
mod small_files;
mod state_files;
mod table_sums;
pub mod varint;
pub mod view;

pub use background::BackgroundWork;
pub use ballast::{Ballast, FLUSH_MARGIN_BYTES};
pub use batch::Batch;
pub use engine::Engine;
pub use failure::Failure;
pub use filters::Sieve;
pub use format::is_flipped_version;
pub use headroom::{COMPACTION_BYTES_MAX, EVENT_COMPACTION_BYTES_MAX, Headroom};
pub use keys::Family;
pub use memory_only::from_memory;
pub use options::EngineOptions;
pub use salvage::Holes;
pub use state_files::{StateFile, StateFileReader};
pub use table_sums::table_sums;
pub use view::{Bounds, Cursor, Frozen, Pinned, Scan, View};

use std::path::PathBuf;

/// A storage error. All except `WouldBlock` and `Compaction` are fatal to the member.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("state engine: cannot {action}")]
    Engine {
        action: &'static str,
        #[source]
        source: rocksdb::Error,
    },
    #[error("state engine: a compaction failed; see {}", .log.display())]
    Compaction { log: PathBuf },
    #[error("a read that must not block has met too many deleted rows, or needs the disk")]
    WouldBlock,
    #[error("state directory {}: cannot {action}", .path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(
        "state directory {} has format {found}, written by a newer version; this version only \
         supports up to {supported}", .path.display()
    )]
    NewerFormat {
        path: PathBuf,
        found: u64,
        supported: u64,
    },
    #[error("state directory {}: its FORMAT file does not contain a valid version", .path.display())]
    UnreadableFormat { path: PathBuf },
}

impl Error {
    fn engine(action: &'static str) -> impl FnOnce(rocksdb::Error) -> Self {
        move |source| Self::Engine { action, source }
    }
}
