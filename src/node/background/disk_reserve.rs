//! Works out how much disk space a member must keep free, and keeps RocksDB within it.
//!
//! The reserve covers everything that is still written after the member stops accepting data: queued commands,
//! unapplied entries, flushes, and the largest compaction.

use crate::upkeep::{Ballast, Compactor};
use quorate_base::env::Disk;
use quorate_base::env::disk::free_bytes_min;
use quorate_store::mvcc::Store;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A value is written to the log, under its key, and as an event.
const COPIES: u64 = 3;
/// The log's next segment is zero-filled at twice the rate of the current one, up to this size.
const SEGMENT_BYTES: u64 = 16 << 20;
/// Missed entries leave this much free.
const BACKLOG_MARGIN_BYTES: u64 = 8 << 20;
/// A flush or a snapshot leaves this much for the log and RocksDB's small files.
const FLUSH_MARGIN_BYTES: u64 = 2 << 20;
/// Catching up leaves this much of the ballast for the next start.
const BALLAST_KEPT_BYTES: u64 = 8 << 20;
/// The usable space counts as steady if it shrinks by less than this between two checks.
const STEADY_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Default)]
pub(super) struct Space {
    pub(super) free: u64,
    /// The disk counts as full if it has fewer free bytes than this.
    pub(super) wanted: u64,
    /// How many bytes of missed entries still fit, even if they use up most of the reserve.
    pub(super) backlog_room: u64,
    /// The free space, plus the member's own files.
    pub(super) usable: u64,
    /// No other program is filling the disk right now.
    pub(super) is_steady: bool,
}

/// What a member holds outside its state, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Load {
    /// Commands that aren't in the log yet.
    pub(super) queued: u64,
    /// Log entries that aren't applied yet.
    pub(super) unapplied: u64,
    /// What deletes in flight are going to copy.
    pub(super) claimed: u64,
    pub(super) log: u64,
    /// The member has no room for entries that it missed, and nothing may commit without it.
    pub(super) blocks_quorum: bool,
}

#[derive(Clone)]
pub(super) struct DiskReserve {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) data_dir: PathBuf,
    pub(super) compactor: Compactor,
    /// A simulated member finishes every flush and compaction at once, so it needs only the fixed reserve.
    pub(super) is_simulated: bool,
}

impl DiskReserve {
    /// `before` is the result of the previous check. Blocks.
    pub(super) fn check(
        &self,
        store: &Store,
        load: Load,
        before: Option<Space>,
    ) -> io::Result<Space> {
        let capacity = self.disk.capacity_bytes(&self.data_dir)?;
        let free = self.disk.free_bytes(&self.data_dir)?;
        // A member that can't take the snapshot that it needs is of no use to a quorum, and the others must know that.
        let for_snapshot = self.compactor.snapshots.free_bytes_wanted();
        if self.is_simulated {
            return Ok(Space {
                free,
                wanted: free_bytes_min(capacity).max(for_snapshot),
                backlog_room: u64::MAX,
                usable: capacity,
                is_steady: true,
            });
        }
        let needs = store.headroom().map_err(io::Error::other)?;
        let ballast = Ballast::new(self.disk.clone(), &self.data_dir);
        let ballast_bytes = ballast.bytes();
        let usable = capacity.min(free.saturating_add(needs.tables + load.log + ballast_bytes));
        let is_steady = before.is_some_and(|it| it.usable.saturating_sub(usable) < STEADY_BYTES);
        let fixed = free_bytes_min(usable);
        let copy = match self.compactor.snapshots.are_copied() {
            true => needs.tables + needs.flushes,
            false => 0,
        };
        let for_build = needs.flushes + copy + FLUSH_MARGIN_BYTES;
        self.compactor.snapshots.set_has_room(free >= for_build);
        let unwritten =
            COPIES * load.queued + (COPIES - 1) * load.unapplied + load.claimed + needs.flushes;
        let pending = unwritten + needs.compaction + self.left_to_copy(copy);
        let pauses = free < fixed / 2 + pending;
        match store.pause_compactions(pauses) {
            Ok(true) if pauses => {
                tracing::info!(free, "RocksDB's compactions are waiting for disk space");
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot pause or resume RocksDB's compactions"),
        }
        if is_steady && flushes_early(free, needs.flushes, ballast_bytes) {
            tracing::info!(
                free,
                "using the ballast file's space to flush recent writes"
            );
            ballast.shrink_by(needs.flushes)?;
            store.flush().map_err(io::Error::other)?;
        } else if is_steady && load.blocks_quorum && ballast_bytes > BALLAST_KEPT_BYTES {
            tracing::info!(free, "using the ballast file's space to catch up");
            ballast.shrink_by(ballast_bytes - BALLAST_KEPT_BYTES)?;
        }
        let mut wanted = fixed + pending;
        if let Err(error) = ballast.keep(needs.tables + needs.flushes, free.saturating_sub(wanted))
        {
            tracing::debug!(%error, "cannot create the ballast file");
        }
        if free < wanted + needs.compaction {
            // These are the output of a running compaction, or inputs that a snapshot still links to. The reserve is
            // meant for them, so they must not raise the alarm.
            let temporary = self
                .table_bytes("", Some(store.dir()))
                .saturating_sub(needs.tables);
            wanted -= temporary.min(needs.compaction);
            if temporary > 0 {
                self.compactor.hurry();
            }
        }
        // Files may have been removed during the count.
        let free = free.max(self.disk.free_bytes(&self.data_dir)?);
        Ok(Space {
            free,
            wanted: wanted.max(for_snapshot),
            backlog_room: backlog_room(free.saturating_sub(unwritten)),
            usable,
            is_steady,
        })
    }

    /// A snapshot that is being copied uses the space that is reserved for it, so it must not raise the alarm.
    fn left_to_copy(&self, bytes: u64) -> u64 {
        match bytes {
            0 => 0,
            _ => bytes.saturating_sub(self.table_bytes("tmp-", None)),
        }
    }

    /// The size of the tables of `state`, and of the snapshots whose names start with `prefix`. Hard links have the same
    /// name, and count once. Errors are ignored, because files come and go.
    fn table_bytes(&self, prefix: &str, state: Option<&Path>) -> u64 {
        let list = |dir: &Path| self.disk.list(dir).unwrap_or_default().into_iter();
        let snapshots = self.data_dir.join("member/snapshot");
        let names = list(&snapshots).filter(|name| name.starts_with(prefix));
        // RocksDB stages a checkpoint under the second name.
        let dirs =
            names.flat_map(|name| ["data", "data.tmp"].map(|it| snapshots.join(&name).join(it)));
        let mut tables = BTreeMap::new();
        for dir in dirs.chain(state.map(Path::to_owned)) {
            let names = list(&dir).filter(|name| name.ends_with(".sst"));
            tables.extend(names.map(|name| (name.clone(), dir.join(name))));
        }
        let size = |path: &PathBuf| self.disk.file_bytes(path).ok();
        tables.values().filter_map(size).sum()
    }
}

/// How many bytes of missed entries fit into `spare` bytes.
fn backlog_room(spare: u64) -> u64 {
    let spare = spare.saturating_sub(BACKLOG_MARGIN_BYTES);
    (spare.saturating_sub(SEGMENT_BYTES) / COPIES).max(spare / (COPIES + 2))
}

/// Whether to flush the memtables into the ballast's space. Otherwise the next delete could start a flush that doesn't
/// fit, which stops the member. With almost nothing free, another program is probably waiting to take that space.
fn flushes_early(free: u64, memtables: u64, ballast: u64) -> bool {
    let needed = memtables + FLUSH_MARGIN_BYTES;
    memtables > FLUSH_MARGIN_BYTES
        && ballast > 0
        && (STEADY_BYTES..needed + BACKLOG_MARGIN_BYTES).contains(&free)
        && free + ballast >= needed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballast_is_spent_only_on_a_flush_that_needs_it_and_then_fits() {
        // Each row has the free space, the memtables and the ballast, in MiB.
        for (free, memtables, ballast, expected) in [
            (20, 30, 64, true),
            (100, 30, 64, false),
            (20, 30, 4, false),
            (0, 30, 64, false),
            (5, 1, 64, false),
        ] {
            let flushes = flushes_early(free << 20, memtables << 20, ballast << 20);
            assert_eq!(flushes, expected, "{free} {memtables} {ballast}");
        }
    }
}
