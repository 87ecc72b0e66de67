//! All snapshots of a member: finds them at the start, builds new ones, and knows which is current.
//!
//! One worker thread makes the checkpoints and removes old state directories, because a checkpoint
//! links the files of the store that it copies. An install runs beside it, on the apply thread. So
//! a build of the replaced store may end after the install, and must not become current ([`Kept`]).

use super::dir::{DATA, Resources, SnapshotDir, SnapshotFile};
use super::label::Label;
use super::manifest::Manifest;
use super::transfers::SnapshotTransfers;
use crate::env::{Disk, Randomness, Worker};
use crate::mvcc::Store;
use crate::raft::apply::applier::SharedStore;
use crate::raft::type_config::{LogId, TypeConfig};
use crate::types::Position;
use openraft::alias::SnapshotOf;
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::Handle;

/// A snapshot as openraft has it: what it holds, and its directory.
pub(in crate::raft) type Snapshot = SnapshotOf<TypeConfig, SnapshotDir>;

/// The snapshots of one member. Cheap to clone.
#[derive(Clone)]
pub struct Snapshots {
    shared: Arc<Shared>,
}

struct Shared {
    dir: PathBuf,
    resources: Resources,
    randomness: Arc<dyn Randomness>,
    kept: Mutex<Kept>,
}

/// Invariant: `current` is none, or not older than `floor`.
#[derive(Default)]
struct Kept {
    current: Option<Snapshot>,
    /// The end of the last installed snapshot. A build that ends earlier copied the store before
    /// it.
    floor: Option<LogId>,
}

impl Snapshots {
    /// Finds the newest complete snapshot and removes everything else, except half-received ones,
    /// which a sender may resume. `worker` makes and moves files. Blocking; needs a tokio runtime.
    pub fn open(
        dir: PathBuf,
        disk: Arc<dyn Disk>,
        randomness: Arc<dyn Randomness>,
        worker: Worker,
    ) -> io::Result<Self> {
        let resources = Resources {
            disk,
            worker,
            transfers: SnapshotTransfers::default(),
            runtime: Handle::current(),
        };
        let disk = &resources.disk;
        disk.create_dir_all(&dir)?;
        let mut newest: Option<Snapshot> = None;
        for name in disk.list(&dir)? {
            let path = dir.join(&name);
            if name.starts_with("recv-") {
                continue;
            }
            let found = if name.starts_with("tmp-") || name.starts_with("inst-") {
                None
            } else {
                find(&path, &resources)?
            };
            let Some(found) = found else {
                remove(name, path, &resources);
                continue;
            };
            let newer = newest.as_ref().is_none_or(|best| {
                best.meta.last_log_id.as_ref() < found.meta.last_log_id.as_ref()
            });
            let loser = if newer {
                newest.replace(found)
            } else {
                Some(found)
            };
            if let Some(loser) = loser {
                loser.snapshot.retire();
            }
        }
        let kept = Mutex::new(Kept {
            current: newest,
            floor: None,
        });
        Ok(Self {
            shared: Arc::new(Shared {
                dir,
                resources,
                randomness,
                kept,
            }),
        })
    }

    pub fn current(&self) -> Option<Snapshot> {
        self.shared.kept.lock().current.clone()
    }

    /// Whether the snapshot after an install is not built yet: there is none, although there should
    /// be one.
    pub fn is_due(&self) -> bool {
        let kept = self.shared.kept.lock();
        kept.current.is_none() && kept.floor.is_some()
    }

    /// Takes note that the state was replaced by one that holds everything up to `last`. Older
    /// snapshots no longer count, nor do builds of the old state that are still under way.
    pub(in crate::raft) fn installed(&self, last: Option<LogId>) {
        let mut kept = self.shared.kept.lock();
        kept.floor = last;
        if kept
            .current
            .as_ref()
            .is_some_and(|current| current.meta.last_log_id <= last)
            && let Some(old) = kept.current.take()
        {
            old.snapshot.retire();
        }
    }

    /// Forgets a snapshot that ends before the log begins. A crash during an install leaves the old
    /// snapshot in place; openraft would send it to followers again and again, in vain, because it
    /// builds a new one only if there is none at all.
    pub fn forget_older_than(&self, needed: Position) {
        let mut kept = self.shared.kept.lock();
        let old = kept.current.take_if(|current| {
            let last = current.meta.last_log_id.as_ref();
            last.is_none_or(|last| last.index < needed.index)
        });
        if let Some(old) = old {
            tracing::warn!(
                id = old.snapshot.id(),
                needed = needed.index,
                "snapshot is older than the log; building a new one"
            );
            old.snapshot.retire();
        }
    }

    /// Makes a snapshot the current one if it is newer. Returns the one to use.
    fn adopt(&self, snapshot: Snapshot) -> Snapshot {
        let mut kept = self.shared.kept.lock();
        let last = &snapshot.meta.last_log_id;
        if let Some(current) = &kept.current
            && current.meta.last_log_id >= *last
        {
            snapshot.snapshot.retire();
            return current.clone();
        }
        if *last < kept.floor {
            snapshot.snapshot.retire();
            return snapshot;
        }
        if let Some(old) = kept.current.replace(snapshot.clone()) {
            old.snapshot.retire();
        }
        snapshot
    }

    /// Removes the directory of a replaced state, gradually, as an old snapshot.
    pub(in crate::raft) fn remove_state(&self, state: &Path) -> io::Result<()> {
        let name = self.fresh_name("tmp-");
        let dir = self.shared.dir.join(&name);
        self.disk().create_dir_all(&dir)?;
        self.disk().rename(state, &dir.join(DATA))?;
        remove(name, dir, self.resources());
        Ok(())
    }

    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.shared.resources.disk
    }

    pub fn worker(&self) -> &Worker {
        &self.shared.resources.worker
    }

    pub(super) fn resources(&self) -> &Resources {
        &self.shared.resources
    }

    pub fn transfers(&self) -> &SnapshotTransfers {
        &self.shared.resources.transfers
    }

    /// A name that no other directory has.
    /// A free place for a file that is gone with its process, whatever happens.
    pub fn temporary(&self) -> PathBuf {
        self.dir().join(self.fresh_name("tmp-"))
    }

    pub(super) fn fresh_name(&self, prefix: &str) -> String {
        format!("{prefix}{:016x}", self.fresh_number())
    }

    pub(super) fn fresh_number(&self) -> u64 {
        self.shared.randomness.next_u64()
    }

    /// Makes a snapshot of the store that is in use when the worker gets to it.
    pub async fn build(&self, store: SharedStore) -> io::Result<Snapshot> {
        let this = self.clone();
        self.worker()
            .run(move || this.build_blocking(&store.load_full()))
            .await?
    }

    /// [`Self::build`] on the caller's thread, which must be the worker's.
    pub(in crate::raft) fn build_blocking(&self, store: &Store) -> io::Result<Snapshot> {
        let tmp = self.shared.dir.join(self.fresh_name("tmp-"));
        let built = self.build_in(store, &tmp);
        if built.is_err()
            && let Err(error) = self.disk().remove_dir_all(&tmp)
        {
            // The next start removes it.
            tracing::debug!(%error, "cannot remove partial snapshot");
        }
        Ok(self.adopt(built?))
    }

    fn build_in(&self, store: &Store, tmp: &Path) -> io::Result<Snapshot> {
        let shared = &self.shared;
        let disk = self.disk().as_ref();
        disk.create_dir_all(tmp)?;
        let data = tmp.join(DATA);
        store.checkpoint(&data).map_err(io::Error::other)?;
        let label = Store::read_checkpoint(&data).map_err(io::Error::other)?;
        let label = Label {
            last: label.applied,
            membership: label.membership,
        };
        let files = SnapshotFile::list(disk, &data)?;
        // RocksDB synced the tables when it wrote them. Syncing them again would flush the disk's
        // own cache once per table.
        let copied = files.iter().filter(|file| !file.name.ends_with(".sst"));
        for file in copied {
            disk.open(&data.join(&file.name))?.sync()?;
        }
        disk.sync_dir(&data)?;
        let last = label.last.unwrap_or(Position { term: 0, index: 0 });
        let id = format!(
            "{:x}-{:x}-{:08x}",
            last.term,
            last.index,
            shared.randomness.next_u64() >> 32
        );
        Manifest::new(id.clone(), &label, files.clone()).write(disk, tmp)?;
        let dir = shared.dir.join(&id);
        disk.rename(tmp, &dir)?;
        disk.sync_dir(&shared.dir)?;
        let snapshot = SnapshotDir::new(id, dir, files, shared.resources.clone());
        Ok(Snapshot {
            meta: label.to_meta()?,
            snapshot,
        })
    }
}

/// The snapshot in a directory, if there is a whole one.
fn find(dir: &Path, resources: &Resources) -> io::Result<Option<Snapshot>> {
    let Some(manifest) = Manifest::read(resources.disk.as_ref(), dir)? else {
        return Ok(None);
    };
    let meta = manifest.label().to_meta()?;
    let dir = dir.to_owned();
    let snapshot = SnapshotDir::new(manifest.id, dir, manifest.files, resources.clone());
    Ok(Some(Snapshot { meta, snapshot }))
}

/// Removes a directory that holds no snapshot, or no longer one.
fn remove(name: String, dir: PathBuf, resources: &Resources) {
    // A snapshot that was half built may have no files yet.
    let files = SnapshotFile::list(resources.disk.as_ref(), &dir.join(DATA)).unwrap_or_default();
    SnapshotDir::new(name, dir, files, resources.clone()).retire();
}
