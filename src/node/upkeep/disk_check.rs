//! Measures disk usage, and applies the [rules for the disk reserve](crate::disk_budget::disk_reserve).

use crate::compactor::Compactor;
use crate::disk_budget::disk_reserve::{DiskFacts, Load, Space, reserve};
use quorate_base::env::Disk;
use quorate_base::layout::Layout;
use quorate_store::mvcc::Store;
use quorate_store::storage::Headroom;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Sizes that depend on RocksDB are rounded up to a multiple of this, because they vary slightly even between
/// simulation runs with the same seed.
const SIZE_STEP: u64 = 1 << 20;

#[derive(Clone)]
pub(super) struct DiskCheck {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) data_dir: PathBuf,
    pub(super) compactor: Compactor,
}

impl DiskCheck {
    /// `before` is the result of the previous check. Blocks.
    pub(super) fn check(
        &self,
        store: &Store,
        load: Load,
        before: Option<Space>,
    ) -> io::Result<Space> {
        let snapshots = &self.compactor.snapshots;
        let budget = &self.compactor.disk_budget;
        let mut facts = DiskFacts {
            capacity: budget.disk.capacity_bytes(&self.data_dir)?,
            free: budget.disk.free_bytes(&self.data_dir)?,
            ballast: budget.ballast_bytes(),
            state: self.state(store)?,
            load,
            copied: snapshots
                .are_copied()
                .then(|| self.table_bytes("tmp-", None)),
            for_snapshot: snapshots.free_bytes_wanted(),
            temporary: 0,
            usable_before: before.map(|it| it.usable),
        };
        let plan = reserve(&facts);
        snapshots.set_has_room(plan.can_build_snapshot, plan.can_build_with_ballast);
        budget.carry_out(&plan, &facts, store)?;
        if plan.is_tight {
            facts.temporary = self
                .table_bytes("", Some(store.dir()))
                .saturating_sub(facts.state.tables)
                .next_multiple_of(SIZE_STEP);
            if facts.temporary > 0 {
                self.compactor.hurry();
            }
        }
        // Under a file system quota, `look_for_more_room` measures free space by briefly filling it, which could fail a
        // concurrent write. So call it only when space is short and RocksDB isn't compacting.
        if plan.space.free < plan.space.wanted_for_recovery() && !facts.state.is_compacting {
            budget.disk.look_for_more_room();
        }
        // Read the free space again, because files may have been removed meanwhile. `facts` still counts those files,
        // so cap the capacity to keep their bytes from counting twice in the usable space.
        facts.free = facts.free.max(budget.disk.free_bytes(&self.data_dir)?);
        facts.capacity = plan.space.usable;
        Ok(reserve(&facts).space)
    }

    fn state(&self, store: &Store) -> io::Result<Headroom> {
        let mut state = store.headroom().map_err(io::Error::other)?;
        if let Some(bytes) = self.disk.modeled_memtable_bytes() {
            state.flushes = bytes;
            // Like memtable sizes, table sizes vary by a few bytes between runs of a simulation.
            state.tables = state.tables.next_multiple_of(SIZE_STEP);
            state.compaction = state.compaction.next_multiple_of(SIZE_STEP);
        }
        Ok(state)
    }

    /// The size of the tables of `state`, and of the snapshots whose names start with `prefix`. Hard links have the same
    /// name, and count once. Errors are ignored, because files come and go.
    fn table_bytes(&self, prefix: &str, state: Option<&Path>) -> u64 {
        let list = |dir: &Path| self.disk.list(dir).unwrap_or_default().into_iter();
        let snapshots = Layout::Snapshots.under(&self.data_dir);
        let names = list(&snapshots).filter(|name| name.starts_with(prefix));
        // RocksDB builds a checkpoint in `data.tmp`, and then renames it to `data`.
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
