//! Rehearses a power cut at the moment when a member begins to rely on its disk.
//!
//! A missing sync loses data only if the power fails soon afterward, and a client notices only if it fails on a
//! majority. This check finds the missing sync without a real power cut.

use super::syncs::unseen;
use super::{MEMBER, SimDisk};
use quorate::env::disk_memory::MemoryDisk;
use quorate_base::witness::Promise;
use quorate_raft::log::stored_state;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// The log's unsynced paths at the last rehearsal, for entries and for votes. Reading the whole log after every write
/// would take too long, so a rehearsal is repeated only when these paths change.
#[derive(Default)]
pub(super) struct Rehearsed([Option<BTreeSet<PathBuf>>; 2]);

impl SimDisk {
    /// Whether the entry, vote or state that the member considers durable (`promise`) would survive a power cut that
    /// loses all unsynced data. `None` if the check was skipped.
    pub fn keeps(&self, promise: Promise) -> Option<bool> {
        self.alive().ok()?;
        let memory = &self.inner.memory;
        if promise == Promise::State {
            return unseen(|| self.has_durable_state()).ok();
        }
        let unsynced = memory.unsynced(&Path::new(MEMBER).join("log"));
        let mut rehearsed = self.inner.rehearsed.lock();
        let last = &mut rehearsed.0[usize::from(matches!(promise, Promise::Vote { .. }))];
        if (last.as_ref()).is_some_and(|it| unsynced.is_empty() || *it == unsynced) {
            return None;
        }
        *last = Some(unsynced);
        let is_kept = log_keeps(&memory.durable_part(), promise);
        // Don't report a log that a fault has damaged, because the member may not have noticed the damage yet.
        let is_broken = !is_kept && self.faults().was_damaged() && !log_keeps(memory, promise);
        (!is_broken).then_some(is_kept)
    }

    /// Makes sure that the next promise is checked. A check is normally skipped while the log's unsynced paths stay the
    /// same, so call this after a change that they don't show, such as a truncation.
    pub fn rehearse_next_promise(&self) {
        *self.inner.rehearsed.lock() = Rehearsed::default();
    }

    fn has_durable_state(&self) -> io::Result<bool> {
        let memory = &self.inner.memory;
        let current = Path::new(MEMBER).join("state.current");
        let name = memory.bytes(&current)?;
        let dir = self.root().join(MEMBER);
        let dir = dir.join(String::from_utf8_lossy(&name).as_ref());
        let shadow = self.shadow();
        let mut is_durable = memory.unsynced(&current).is_empty() && shadow.is_durable(&dir)?;
        for entry in dir.read_dir()? {
            let (name, path) = entry.map(|it| (it.file_name(), it.path()))?;
            if name == "CURRENT" || path.extension().is_some_and(|it| it == "sst") {
                is_durable &= shadow.is_durable(&path)?;
            }
        }
        Ok(is_durable)
    }
}

fn log_keeps(disk: &MemoryDisk, promise: Promise) -> bool {
    let Ok(state) = stored_state(disk, &Path::new(MEMBER).join("log")) else {
        return false;
    };
    let term = state.vote.map_or(0, |it| it.term);
    match promise {
        // Accept a missing entry if the term is later, because the write that stored the entry may also have replaced
        // it on behalf of a later leader.
        Promise::Entry(entry) => {
            state.last.is_some_and(|it| it.index >= entry.index) || term > entry.term
        }
        Promise::Vote { term: promised } => term >= promised,
        Promise::State => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::Trace;
    use quorate::env::Disk;
    use quorate::env::disk::write_file_durably;

    #[test]
    fn new_state_is_durable_only_with_its_tables_and_all_their_names() {
        let root = tempfile::tempdir().unwrap();
        for skipped in 0..4 {
            let root = root.path().join(skipped.to_string());
            let disk = SimDisk::new(&root, 1, 1, Default::default(), Trace::default()).unwrap();
            let (member, state) = (root.join(MEMBER), root.join("member/state-000002"));
            disk.create_dir_all(&member).unwrap();
            write_file_durably(&disk, &member.join("state.current"), b"state-000002").unwrap();
            disk.create_dir_all(&state).unwrap();
            let table = disk.create(&state.join("000001.sst")).unwrap();
            table.write_all_at(b"rows", 0).unwrap();
            let syncs: [&dyn Fn() -> io::Result<()>; 3] =
                [&|| table.sync(), &|| disk.sync_dir(&state), &|| {
                    disk.sync_dir(&member)
                }];
            for (_, sync) in syncs.iter().enumerate().filter(|it| it.0 != skipped) {
                sync().unwrap();
            }
            assert_eq!(disk.keeps(Promise::State), Some(skipped == 3));
        }
    }
}
