//! The pure rules for how much free disk space each kind of work needs. Every crate asks here before it fills the disk.

use crate::env::disk::free_bytes_min;

#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// A stopped member copies a state, from a peer or from the archive.
    Repair,
    /// A running member copies a state. It leaves more, because it goes on writing.
    BackgroundRepair,
    /// A member receives the leader's snapshot.
    Snapshot,
    /// RocksDB rewrites files. A row moves down one level at a time, so two new copies of it can exist at once.
    Rewrite,
    /// The log prepares a full-size segment. It can do with small ones, so it leaves the last space to the state.
    LogSegment,
    /// An old snapshot is deleted slowly, from a disk of this capacity. Meanwhile, the next snapshot must still fit.
    SlowDeletion { capacity: u64 },
}

impl Purpose {
    /// The free space that work of `bytes` needs, including what it must leave to others.
    pub fn wanted(self, bytes: u64, free: u64) -> u64 {
        bytes.saturating_add(match self {
            Self::Repair => free_bytes_min(0),
            Self::BackgroundRepair => 2 * free_bytes_min(0),
            Self::Snapshot => free_bytes_min(free),
            Self::Rewrite => bytes,
            Self::LogSegment => bytes.saturating_mul(3),
            Self::SlowDeletion { capacity } => 4 * free_bytes_min(capacity),
        })
    }

    pub fn fits(self, bytes: u64, free: u64) -> bool {
        self.wanted(bytes, free) <= free
    }

    /// How many megabytes an operator must free up for the work.
    pub fn missing_megabytes(self, bytes: u64, free: u64) -> u64 {
        self.wanted(bytes, free)
            .saturating_sub(free)
            .div_ceil(1_000_000)
    }
}

/// How many bytes a [rewrite](Purpose::Rewrite) may keep. It stays out of the reserve, unless the disk is so full that
/// only a rewrite can help.
pub fn rewrite_room(free: u64) -> u64 {
    let reserve = free_bytes_min(free);
    free.saturating_sub(reserve).max(free.min(reserve)) / 2
}
