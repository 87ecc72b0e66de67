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
/// Missed entries leave this much free. The log grows by whole segments of 16 MiB.
const BACKLOG_MARGIN_BYTES: u64 = 24 << 20;

#[derive(Clone, Copy, Default)]
pub(super) struct Space {
    pub(super) free: u64,
    /// The disk counts as full if it has fewer free bytes than this.
    pub(super) wanted: u64,
    /// How many bytes of missed entries still fit, even if they use up most of the reserve.
    pub(super) backlog_room: u64,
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
    /// `queued` is the size of the commands that aren't in the log yet. `unapplied` is the size of the log entries that
    /// aren't applied yet. `claimed` is what deletes in flight are going to copy. Blocks.
    pub(super) fn check(
        &self,
        store: &Store,
        queued: u64,
        unapplied: u64,
        claimed: u64,
    ) -> io::Result<Space> {
        let fixed = free_bytes_min(self.disk.capacity_bytes(&self.data_dir)?);
        let free = self.disk.free_bytes(&self.data_dir)?;
        // A member that can't take the snapshot that it needs is of no use to a quorum, and the others must know that.
        let for_snapshot = self.compactor.snapshots.free_bytes_wanted();
        if self.is_simulated {
            return Ok(Space {
                free,
                wanted: fixed.max(for_snapshot),
                backlog_room: u64::MAX,
            });
        }
        let needs = store.headroom().map_err(io::Error::other)?;
        let unwritten = COPIES * queued + (COPIES - 1) * unapplied + claimed + needs.flushes;
        let pending = unwritten + needs.compaction;
        let pauses = free < fixed / 2 + pending;
        match store.pause_compactions(pauses) {
            Ok(true) if pauses => {
                tracing::info!(free, "RocksDB's compactions are waiting for disk space");
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot pause or resume RocksDB's compactions"),
        }
        let mut wanted = fixed + pending;
        let ballast = Ballast::new(self.disk.clone(), &self.data_dir);
        if let Err(error) = ballast.keep(needs.tables + needs.flushes, free.saturating_sub(wanted))
        {
            tracing::debug!(%error, "cannot create the ballast file");
        }
        if free < wanted + needs.compaction {
            // These are the output of a running compaction, or inputs that a snapshot still links to. The reserve is
            // meant for them, so they must not raise the alarm.
            let temporary = self.table_bytes(store.dir()).saturating_sub(needs.tables);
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
            backlog_room: free.saturating_sub(unwritten + BACKLOG_MARGIN_BYTES) / COPIES,
        })
    }

    /// The size of the tables of the state and its snapshots. Hard links have the same name, and count once. Errors are
    /// ignored, because files come and go.
    fn table_bytes(&self, state: &Path) -> u64 {
        let list = |dir: &Path| self.disk.list(dir).unwrap_or_default().into_iter();
        let snapshots = self.data_dir.join("member/snapshot");
        let dirs = list(&snapshots).map(|name| snapshots.join(name).join("data"));
        let mut tables = BTreeMap::new();
        for dir in dirs.chain([state.to_owned()]) {
            let names = list(&dir).filter(|name| name.ends_with(".sst"));
            tables.extend(names.map(|name| (name.clone(), dir.join(name))));
        }
        let size = |path: &PathBuf| self.disk.open_to_read(path).ok()?.len().ok();
        tables.values().filter_map(size).sum()
    }
}
