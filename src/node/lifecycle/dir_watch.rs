//! Notices when another program deletes, replaces or truncates the files of a running member.
//!
//! Writes to open files still succeed then, so the member would keep acknowledging entries that no restart can find.

use crate::schedule::{Check, Facts};
use quorate_base::env::disk::read_file;
use quorate_base::env::{Disk, LostFile, Worker};
use quorate_base::layout::Layout;
use quorate_base::mark::reached;
use quorate_raft::{Consensus, Pins, Snapshots, StateDir};
use quorate_store::state_machine::StateOptions;
use serde::de::IgnoredAny;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// A file counts as lost only if a second check this much later agrees, because the member also removes files itself.
const CONFIRM_AFTER: Duration = Duration::from_millis(100);
/// The delay before replacing a snapshot that has lost a file. If the whole directory is being deleted, this lets the
/// member stop before it builds a snapshot there.
const REPLACE_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The directory is gone or belongs to another process, so the member must not write there.
    Directory(LostFile),
    File(LostFile),
}

#[derive(Clone)]
pub(super) struct DirWatch {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) member_dir: PathBuf,
    pub(super) consensus: Consensus,
    pub(super) pins: Pins,
    /// The file IDs at startup. The lock file stays open, so the file system can't reuse its ID or its directory's.
    dir_id: Option<(u64, u64)>,
    lock_id: Option<(u64, u64)>,
}

impl DirWatch {
    /// Returns `None` for a disk without file IDs, because no other program can change such a disk.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        member_dir: PathBuf,
        consensus: Consensus,
        pins: Pins,
    ) -> Option<Self> {
        let dir_id = disk.file_id(&member_dir).transpose()?.ok();
        let lock_id = disk.file_id(&member_dir.join(Layout::Lock)).ok().flatten();
        Some(Self {
            disk,
            member_dir,
            consensus,
            pins,
            dir_id,
            lock_id,
        })
    }

    /// Blocks.
    pub(super) fn check(&self) -> Result<(), Loss> {
        let (disk, dir) = (self.disk.as_ref(), &self.member_dir);
        LostFile::check_id(disk, dir, self.dir_id).map_err(Loss::Directory)?;
        match LostFile::check_id(disk, &dir.join(Layout::Lock), self.lock_id) {
            Err(replaced @ LostFile::Replaced(_)) => Err(Loss::Directory(replaced)),
            lock => lock.and_then(|()| self.check_files()).map_err(Loss::File),
        }
    }

    fn check_files(&self) -> Result<(), LostFile> {
        self.check_json(&self.member_dir.join(Layout::Identity))?;
        self.pins
            .file()
            .map_or(Ok(()), |file| self.check_json(file))?;
        self.consensus.log().check_files()?;
        self.state_dir()
            .check_files(&self.consensus.store().load_full())
    }

    fn check_json(&self, path: &Path) -> Result<(), LostFile> {
        match read_file(self.disk.as_ref(), path) {
            Ok(None) => Err(LostFile::Missing(path.to_owned())),
            Ok(Some(bytes)) if serde_json::from_slice::<IgnoredAny>(&bytes).is_err() => {
                Err(LostFile::Truncated(path.to_owned()))
            }
            Ok(Some(_)) | Err(_) => Ok(()),
        }
    }

    pub(super) fn state_dir(&self) -> StateDir {
        StateDir::new(
            self.member_dir.clone(),
            self.disk.clone(),
            StateOptions::default(),
        )
    }
}

/// Stops the member once it has lost something that it needs.
pub(crate) struct LostFiles<'a> {
    pub(super) watch: &'a DirWatch,
    pub(super) worker: &'a Worker,
    pub(super) lost: &'a mpsc::Sender<Loss>,
}

impl Check for LostFiles<'_> {
    async fn check(&mut self, _: &Facts) {
        let mut suspected = None;
        while !self.lost.is_closed() {
            let watch = self.watch.clone();
            let Ok(Err(loss)) = self.worker.run(move || watch.check()).await else {
                return;
            };
            if matches!(loss, Loss::Directory(_)) || suspected.as_ref() == Some(&loss) {
                return drop(self.lost.try_send(loss));
            }
            suspected = Some(loss);
            sleep(CONFIRM_AFTER).await;
        }
    }
}

/// Replaces a snapshot that has lost files, unless the member is stopping.
pub(crate) struct LostSnapshot<'a> {
    pub(super) watch: &'a DirWatch,
    pub(super) snapshots: &'a Snapshots,
    pub(super) lost: &'a mpsc::Sender<Loss>,
}

impl Check for LostSnapshot<'_> {
    async fn check(&mut self, _: &Facts) {
        let snapshots = self.snapshots;
        let Some(current) = snapshots.current().filter(|_| snapshots.has_room()) else {
            return;
        };
        let check = move || current.snapshot.check_files();
        let Ok(Err(lost)) = snapshots.worker().run(check).await else {
            return;
        };
        sleep(REPLACE_AFTER).await;
        if self.lost.is_closed() {
            return;
        }
        reached("snapshot-lost-a-file");
        match snapshots.build(self.watch.consensus.store().clone()).await {
            Ok(_) => tracing::warn!(%lost, "replaced a snapshot that had lost a file"),
            Err(error) => tracing::warn!(%lost, %error, "cannot replace the snapshot"),
        }
    }
}
