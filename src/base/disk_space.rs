//! Computes how much free disk space each kind of work needs. Other crates check these rules before they write a lot of
//! data. No I/O.

use crate::env::disk::free_bytes_min;

/// If the quorum needs a member whose disk is full, that member can use its reserved space to catch up, but leaves this
/// much free.
pub const CATCH_UP_MARGIN_BYTES: u64 = 8 << 20;

#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// A stopped member copies the state machine's files from a peer or from the archive.
    ///
    /// It can use its reserved disk space, because it takes no writes meanwhile and removes the damaged files
    /// afterward.
    Repair,
    /// A running member copies those files. This must leave more space free than `Repair`, because the member keeps
    /// writing during the copy.
    BackgroundRepair,
    /// A member receives the leader's snapshot.
    Snapshot,
    /// A member whose disk is full receives the leader's snapshot, because the quorum needs that member. Otherwise the
    /// whole cluster could be down.
    SnapshotForQuorum,
    /// RocksDB rewrites files. This needs twice their size, because a row moves down RocksDB's levels one at a time,
    /// and so two new copies of it can exist at once.
    Rewrite,
    /// The log prepares a full-size segment. It does so only if there is plenty of free space, and otherwise uses small
    /// segments. That leaves the last space on a disk to the state machine.
    LogSegment,
    /// An old snapshot is deleted gradually, so it keeps its space for a while. That requires room for the next
    /// snapshot in the meantime. `capacity` is the size of the disk.
    SlowDeletion { capacity: u64 },
}

impl Purpose {
    /// Returns the free space needed to write `bytes` for this purpose, including a margin. `free` is the disk's
    /// current free space.
    pub fn wanted(self, bytes: u64, free: u64) -> u64 {
        bytes.saturating_add(match self {
            Self::Repair | Self::SnapshotForQuorum => CATCH_UP_MARGIN_BYTES,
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

    /// Returns how many megabytes an operator must free before `bytes` can be written for this purpose.
    pub fn missing_megabytes(self, bytes: u64, free: u64) -> u64 {
        self.wanted(bytes, free)
            .saturating_sub(free)
            .div_ceil(1_000_000)
    }
}

/// Returns the most live data, in bytes, that a [rewrite](Purpose::Rewrite) has room to copy. A rewrite normally leaves
/// the disk's reserve free. On a nearly full disk it can use the reserve, because nothing else can free space.
pub fn rewrite_room(free: u64) -> u64 {
    let reserve = free_bytes_min(free);
    free.saturating_sub(reserve).max(free.min(reserve)) / 2
}
