//! Manages a member's snapshots: finds them at startup, builds new ones, and tracks the current
//! one.
//!
//! A single worker thread both creates checkpoints and removes old state directories, so a store's
//! files are never removed while a checkpoint links them. An install runs concurrently, on the
//! apply thread. A build of the replaced store can therefore finish after the install, and its
//! result must not become the current snapshot ([`Kept`]).

use super::dir::SnapshotDir;
use super::file::{DATA, SnapshotFile};
use super::label::Label;
use super::manifest::{Manifest, is_snapshot_dir};
use super::resources::Resources;
use super::transfers::SnapshotTransfers;
use crate::apply::handles::SharedStore;
use crate::type_config::{LogId, TypeConfig};
use openraft::alias::SnapshotOf;
use parking_lot::Mutex;
use quorate_base::env::{Disk, Randomness, Worker};
use quorate_base::types::Position;
use quorate_store::mvcc::Store;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// openraft's snapshot type: the metadata and the directory.
pub(crate) type Snapshot = SnapshotOf<TypeConfig, SnapshotDir>;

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
    refusal: Mutex<Option<Refusal>>,
    has_room: AtomicBool,
    has_room_with_ballast: AtomicBool,
    are_copied: AtomicBool,
}

/// The last offered snapshot didn't fit on the disk.
#[derive(Clone, Copy)]
struct Refusal {
    free_bytes_wanted: u64,
    at: Instant,
}

/// How long this member remembers that it refused a snapshot for lack of disk space.
///
/// The refusal can keep it on standby, where it is offered no snapshots. So it must forget the refusal to find out
/// whether the snapshot has become smaller.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(30);

/// Invariant: `current`, if set, is not older than `floor`.
#[derive(Default)]
struct Kept {
    current: Option<Snapshot>,
    /// The last log ID of the most recently installed snapshot. If a newly built snapshot ends before this, it was
    /// taken from the old store, which the install has replaced.
    floor: Option<LogId>,
}

impl Snapshots {
    /// Finds the newest complete snapshot and removes all others, except partly received ones,
    /// which a sender may resume. `worker` creates and moves files. Blocks, and needs a tokio
    /// runtime.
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
            } else if is_snapshot_dir(disk.as_ref(), &dir, &name) {
                find(&path, &resources)?
            } else {
                continue;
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
                refusal: Mutex::default(),
                has_room: AtomicBool::new(true),
                has_room_with_ballast: AtomicBool::new(true),
                are_copied: AtomicBool::new(false),
            }),
        })
    }

    /// How much free space this member needs for a snapshot that it has recently refused, or else 0.
    pub fn free_bytes_wanted(&self) -> u64 {
        let refusal = *self.shared.refusal.lock();
        let recent = refusal.filter(|it| it.at.elapsed() < REFUSAL_LIFETIME);
        recent.map_or(0, |it| it.free_bytes_wanted)
    }

    /// Like [`Self::free_bytes_wanted`], however long ago the refusal was.
    pub fn free_bytes_last_wanted(&self) -> u64 {
        self.shared
            .refusal
            .lock()
            .map_or(0, |it| it.free_bytes_wanted)
    }

    pub(super) fn set_free_bytes_wanted(&self, bytes: Option<u64>) {
        *self.shared.refusal.lock() = bytes.map(|free_bytes_wanted| Refusal {
            free_bytes_wanted,
            at: Instant::now(),
        });
    }

    /// Whether the disk has room to flush the state and build a snapshot. Routine builds wait for that, because they
    /// would otherwise use up the ballast.
    pub fn has_room(&self) -> bool {
        self.shared.has_room.load(Ordering::Relaxed)
    }

    /// Like [`Self::has_room`], but counts the ballast's space too. Without that room, a copy can stop the member.
    pub(crate) fn has_room_with_ballast(&self) -> bool {
        self.shared.has_room_with_ballast.load(Ordering::Relaxed)
    }

    pub fn set_has_room(&self, has_room: bool, with_ballast: bool) {
        self.shared.has_room.store(has_room, Ordering::Relaxed);
        (self.shared.has_room_with_ballast).store(with_ballast, Ordering::Relaxed);
    }

    /// Whether each snapshot takes as much space as the state, because the file system has no hard links.
    pub fn are_copied(&self) -> bool {
        self.shared.are_copied.load(Ordering::Relaxed)
    }

    pub fn set_copied(&self) {
        self.shared.are_copied.store(true, Ordering::Relaxed);
    }

    pub fn current(&self) -> Option<Snapshot> {
        self.shared.kept.lock().current.clone()
    }

    /// Whether the current snapshot, if any, holds what its manifest says. That file has no checksum. Blocks.
    pub fn is_label_true(&self) -> bool {
        self.current().is_none_or(|Snapshot { meta, snapshot }| {
            let held = Store::read_checkpoint(&snapshot.data_dir()).ok();
            let label = held.map(|it| Label {
                last: it.applied,
                membership: it.membership,
            });
            let files = SnapshotFile::list(self.disk().as_ref(), &snapshot.data_dir());
            label.and_then(|it| it.to_meta().ok()) == Some(meta)
                && files.is_ok_and(|files| snapshot.files().iter().all(|it| files.contains(it)))
        })
    }

    /// Durably gives up the current snapshot. Consensus must not be running. Blocks.
    pub fn discard(&self) -> io::Result<()> {
        if let Some(current) = self.current() {
            let name = self.fresh_name("tmp-");
            let aside = self.dir().join(&name);
            self.disk()
                .rename(&self.dir().join(current.snapshot.id()), &aside)?;
            self.shared.kept.lock().current = None;
            self.disk().sync_dir(self.dir())?;
            remove(name, aside, self.resources());
        }
        Ok(())
    }

    /// Whether a snapshot was installed, but no snapshot of the new state has been built yet.
    pub fn is_due(&self) -> bool {
        let kept = self.shared.kept.lock();
        kept.current.is_none() && kept.floor.is_some()
    }

    /// Records that the state was replaced by one that covers the log up to `last`. This
    /// invalidates older snapshots, and builds of the old state that are still running.
    pub(crate) fn installed(&self, last: Option<LogId>) {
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

    /// Makes a snapshot the current one unless it is older. Returns the one to use.
    fn adopt(&self, snapshot: Snapshot) -> Snapshot {
        let mut kept = self.shared.kept.lock();
        let last = &snapshot.meta.last_log_id;
        if let Some(current) = &kept.current
            && current.meta.last_log_id > *last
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

    /// Removes the directory of a replaced state gradually, like an old snapshot.
    pub(crate) fn remove_state(&self, state: &Path) -> io::Result<()> {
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

    /// Returns an unused path for a temporary file. The next start removes the file, even after a
    /// crash.
    pub fn temporary(&self) -> PathBuf {
        self.dir().join(self.fresh_name("tmp-"))
    }

    pub(super) fn fresh_name(&self, prefix: &str) -> String {
        format!("{prefix}{:016x}", self.fresh_number())
    }

    pub(super) fn fresh_number(&self) -> u64 {
        self.shared.randomness.next_u64()
    }

    /// Builds a snapshot of whichever store is current when the worker runs the job.
    pub async fn build(&self, store: SharedStore) -> io::Result<Snapshot> {
        let this = self.clone();
        self.worker()
            .run(move || this.build_blocking(&store.load_full()))
            .await?
    }

    /// Builds a new snapshot if the current one keeps more than `bytes` of tables on disk that the
    /// store has since dropped. Returns whether it did.
    pub async fn rebuild_if_pinning(&self, store: SharedStore, bytes: u64) -> io::Result<bool> {
        let this = self.clone();
        let rebuild = move || {
            let (Some(current), store) = (this.current(), store.load_full()) else {
                return Ok(false);
            };
            let live = this.disk().list(store.dir())?;
            let pinned = current.snapshot.files().iter().filter(|file| {
                file.name.ends_with(".sst") && live.binary_search(&file.name).is_err()
            });
            if pinned.map(|file| file.bytes).sum::<u64>() <= bytes || !this.has_room() {
                return Ok(false);
            }
            this.build_blocking(&store).map(|_| true)
        };
        self.worker().run(rebuild).await?
    }

    /// [`Self::build`] on the caller's thread, which must be the worker's.
    pub(crate) fn build_blocking(&self, store: &Store) -> io::Result<Snapshot> {
        let tmp = self.shared.dir.join(self.fresh_name("tmp-"));
        let built = self.build_in(store, &tmp);
        if built.is_err()
            && let Err(error) = self.disk().remove_dir_all(&tmp)
        {
            // The next startup removes the partial snapshot.
            tracing::debug!(%error, "cannot remove partial snapshot");
        }
        let snapshot = self.adopt(built?);
        let index = snapshot.meta.last_log_id.map_or(0, |it| it.index);
        if let Err(error) = self.remove_received_before(index) {
            tracing::warn!(%error, "cannot remove a partly received snapshot");
        }
        Ok(snapshot)
    }

    /// Removes partly received snapshots that end before `index`. They are kept so that a transfer can resume, but that
    /// never happens once this member has caught up from the log.
    fn remove_received_before(&self, index: u64) -> io::Result<()> {
        for name in self.disk().list(self.dir())? {
            let id = name.strip_prefix("recv-");
            let last = id.and_then(|id| u64::from_str_radix(id.split('-').nth(1)?, 16).ok());
            if last.is_some_and(|last| last < index) {
                self.disk().remove_dir_all(&self.dir().join(name))?;
            }
        }
        Ok(())
    }

    fn build_in(&self, store: &Store, tmp: &Path) -> io::Result<Snapshot> {
        let shared = &self.shared;
        let disk = self.disk().as_ref();
        disk.create_dir_all(tmp)?;
        let data = tmp.join(DATA);
        // Reading the checkpoint reopens the table files, so it can find damage that the state's caches hide.
        let label = (store.checkpoint(&data))
            .and_then(|()| Store::read_checkpoint(&data))
            .inspect_err(|error| store.record_damage(error))
            .map_err(io::Error::other)?;
        let label = Label {
            last: label.applied,
            membership: label.membership,
        };
        let files = SnapshotFile::list(disk, &data)?;
        // RocksDB synced the SST files when it wrote them. Syncing them again would flush the
        // disk's write cache once per file.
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

/// Returns the snapshot in `dir`, if it is complete.
fn find(dir: &Path, resources: &Resources) -> io::Result<Option<Snapshot>> {
    let Some(manifest) = Manifest::read(resources.disk.as_ref(), dir)? else {
        return Ok(None);
    };
    let (Ok(meta), true) = (manifest.label().to_meta(), dir.ends_with(&manifest.id)) else {
        return Ok(None);
    };
    let dir = dir.to_owned();
    let snapshot = SnapshotDir::new(manifest.id, dir, manifest.files, resources.clone());
    Ok(Some(Snapshot { meta, snapshot }))
}

/// Removes a directory that doesn't hold a complete snapshot.
fn remove(name: String, dir: PathBuf, resources: &Resources) {
    // A partly built snapshot may have no files yet.
    let files = SnapshotFile::list(resources.disk.as_ref(), &dir.join(DATA)).unwrap_or_default();
    SnapshotDir::new(name, dir, files, resources.clone()).retire();
}
