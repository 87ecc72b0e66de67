//! A copy of the state for a backup: a checkpoint that never becomes a snapshot.
//!
//! It is named like a snapshot being built, so that the next start removes it after a crash.

use super::dir::SnapshotDir;
use super::file::{DATA, SnapshotFile};
use super::snapshots::Snapshots;
use crate::apply::handles::SharedStore;
use quorate_base::env::{Disk, Worker};
use quorate_store::history::History;
use quorate_store::mvcc::{CheckpointInfo, Head, Store};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Hard links to the state's files at one point in time. They use disk space until this is dropped.
pub struct StateCopy {
    dir: SnapshotDir,
    disk: Arc<dyn Disk>,
    /// The revision and other metadata of the copied state, read from the copy itself.
    pub head: Head,
    pub history: History,
    /// CRC-32C of each file as it was written, in order.
    pub sums: Vec<u32>,
}

impl StateCopy {
    pub fn data_dir(&self) -> PathBuf {
        self.dir.data_dir()
    }

    pub fn files(&self) -> &[SnapshotFile] {
        self.dir.files()
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Makes the member verify its own files, after a reader of the copy found a checksum mismatch.
    pub fn look_for_damage(&self) {
        let dir = self.dir.clone();
        self.worker().post(move || {
            if let Err(error) = dir.look_for_damage() {
                tracing::warn!(%error, "cannot check the state for damage");
            }
        });
    }

    /// The worker that reads the copy's files, because the disk may be slow.
    pub fn worker(&self) -> &Worker {
        self.dir.worker()
    }
}

impl Snapshots {
    /// Copies whichever state is current when the worker runs the job. Fails at once if the copy would fill the disk, because
    /// that could stop the member.
    pub async fn copy(&self, store: SharedStore) -> io::Result<StateCopy> {
        if self.are_copied() && !self.has_room_with_ballast() {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the file system has no hard links, and no room for a copy of the state: free up space, or use another member",
            ));
        }
        let this = self.clone();
        let copy = move || this.copy_blocking(&store.load_full());
        self.worker().run(copy).await?
    }

    fn copy_blocking(&self, store: &Store) -> io::Result<StateCopy> {
        let disk = self.disk().clone();
        let id = self.fresh_name("tmp-");
        let dir = self.dir().join(&id);
        let copied = copy_into(store, disk.as_ref(), &dir);
        if copied.is_err()
            && let Err(error) = disk.remove_dir_all(&dir)
        {
            // The next startup removes the partial copy.
            tracing::debug!(%error, "cannot remove partial state copy");
        }
        let (info, files) = copied?;
        let dir = SnapshotDir::new(id, dir, files, self.resources().clone());
        dir.retire();
        let sums = dir.checksums()?.to_vec();
        Ok(StateCopy {
            dir,
            disk,
            history: History::of_checkpoint(&info),
            head: info.head,
            sums,
        })
    }
}

fn copy_into(
    store: &Store,
    disk: &dyn Disk,
    dir: &Path,
) -> io::Result<(CheckpointInfo, Vec<SnapshotFile>)> {
    disk.create_dir_all(dir)?;
    let data = dir.join(DATA);
    store.checkpoint(&data).map_err(io::Error::other)?;
    let info = Store::read_checkpoint(&data).map_err(io::Error::other)?;
    Ok((info, SnapshotFile::list(disk, &data)?))
}
