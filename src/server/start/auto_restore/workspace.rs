//! An automatic restore's files in the [staging](quorate_directory::staging) directory.
//!
//! The plan's file is written first and removed last, so it marks an interrupted restore as automatic. An automatic
//! restore can be redone, but a manual one can't, because its operator may have wanted another point in time.

use crate::start::Start;
use anyhow::ensure;
use quorate_base::env::disk::{read_file, write_file_durably};
use quorate_base::env::{Disk, Env, Worker};
use quorate_base::layout::Layout;
use quorate_base::types::Revision;
use quorate_directory::NewCluster;
use quorate_directory::data_dir::{Contents, may_be_data, sync_parent};
use quorate_directory::from_archive::Reached;
use quorate_directory::staging::{Bump, Filled, Staging};
use quorate_directory::start::{Peer, Plan};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const PLAN: &str = Layout::RestorePlan.name();

fn names(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<String>> {
    match disk.exists(dir)? {
        true => disk.list(dir),
        false => Ok(Vec::new()),
    }
}

/// Whether the data directory holds no member, or only one whose first start never finished.
pub(in crate::start) fn is_empty(disk: &dyn Disk, data_dir: &Path) -> anyhow::Result<bool> {
    Ok(match Contents::of(data_dir, disk)? {
        // A member that has lost only its identity file still has data.
        Contents::Nothing { incarnation: 0 } | Contents::UnfinishedRestore => {
            let names = names(disk, &data_dir.join(Layout::Member))?;
            (names.iter())
                .all(|name| !may_be_data(name) || name.starts_with(Layout::Identity.name()))
        }
        Contents::Nothing { .. } => true,
        Contents::Member { .. } | Contents::Restored(_) | Contents::Etcd => false,
    })
}

pub(in crate::start) fn has_manual_restore(disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
    let names = names(disk, &data_dir.join(Layout::Restoring))?;
    Ok(names.iter().any(|name| name != Layout::Lock.name())
        && !names.iter().any(|name| name.starts_with(PLAN)))
}

pub(in crate::start) fn is_installed(disk: &dyn Disk, data_dir: &Path) -> bool {
    let plan = data_dir.join(Layout::Member).join(PLAN);
    disk.exists(&plan).unwrap_or(false)
}

pub(in crate::start) struct Workspace {
    env: Env,
    worker: Worker,
    data_dir: PathBuf,
    /// Opened on first use, so that a member that finds its cluster running writes nothing.
    staging: Option<Arc<Staging>>,
}

impl Workspace {
    pub(super) fn new(start: &Start<'_>) -> Self {
        Self {
            env: start.env.clone(),
            worker: start.worker.clone(),
            data_dir: start.config.data_dir.clone(),
            staging: None,
        }
    }

    /// Runs `job` on the worker with the locked staging directory, the disk and the data directory.
    async fn with<T: Send + 'static>(
        &mut self,
        job: impl FnOnce(&Staging, &dyn Disk, &Path) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let staging = self.lock()?;
        let (disk, data_dir) = (self.env.disk.clone(), self.data_dir.clone());
        let job = move || job(&staging, disk.as_ref(), &data_dir);
        self.worker.run(job).await?
    }

    /// The staging directory stays locked as long as the result exists.
    pub(super) fn lock(&mut self) -> anyhow::Result<Arc<Staging>> {
        let staging = match self.staging.take() {
            Some(staging) => staging,
            None => Arc::new(Staging::open(&self.data_dir, &self.env)?),
        };
        Ok(self.staging.insert(staging).clone())
    }

    fn exists(&self) -> io::Result<bool> {
        Ok(self
            .env
            .disk
            .exists(&self.data_dir.join(Layout::Restoring))?
            && !has_manual_restore(self.env.disk.as_ref(), &self.data_dir)?)
    }

    /// The plan that an earlier process has staged. Anything less complete is removed.
    pub(super) async fn staged_plan(&mut self, me: &Peer) -> anyhow::Result<Option<Plan>> {
        if !self.exists()? {
            return Ok(None);
        }
        let me = me.clone();
        let read = self.with(move |staging, disk, data_dir| {
            let json = read_file(disk, &data_dir.join(Layout::Restoring).join(PLAN))?;
            let plan = json.and_then(|json| serde_json::from_slice::<Plan>(&json).ok());
            let Some((identity, _)) = staging.sealed()? else {
                return Ok(None);
            };
            Ok(plan.filter(|plan| {
                let planned = plan.new_cluster(&me);
                planned.is_ok_and(|it| (it.cluster, it.node) == (identity.cluster, identity.node))
            }))
        });
        let plan = read.await?;
        if plan.is_none() {
            self.discard().await?;
        }
        Ok(plan)
    }

    /// Returns an empty state directory.
    pub(super) async fn begin(&mut self) -> anyhow::Result<PathBuf> {
        self.with(|staging, disk, data_dir| {
            write_file_durably(disk, &data_dir.join(Layout::Restoring).join(PLAN), b"")?;
            disk.sync_dir(data_dir)?;
            sync_parent(disk, data_dir)?;
            Ok(staging.start_over_keeping(PLAN)?)
        })
        .await
    }

    /// Turns the rebuilt state into a member of the planned cluster, durably. Returns its revision.
    pub(super) async fn stage(
        &mut self,
        plan: &Plan,
        new_cluster: NewCluster,
        state: PathBuf,
        filled: Filled<Reached>,
    ) -> anyhow::Result<Revision> {
        let json = serde_json::to_vec_pretty(plan)?;
        let bump = match plan.is_provisional {
            true => Bump::AtLeast(plan.bump),
            false => Bump::Exactly(plan.bump),
        };
        self.with(move |staging, disk, data_dir| {
            write_file_durably(disk, &data_dir.join(Layout::Restoring).join(PLAN), &json)?;
            let made = staging.finish(&state, &new_cluster, bump, None, filled)?;
            Ok(made.revision)
        })
        .await
    }

    pub(in crate::start) async fn install(&mut self) -> anyhow::Result<()> {
        self.with(|staging, disk, data_dir| {
            ensure!(is_empty(disk, data_dir)?, "the data directory is not empty");
            // Rename an unfinished first start before deleting it, so that a crash cannot leave half of it behind.
            let (member, unused) = (
                data_dir.join(Layout::Member),
                data_dir.join(Layout::Restoring).join("unused"),
            );
            if disk.exists(&member)? {
                disk.rename(&member, &unused)?;
                disk.sync_dir(data_dir)?;
            }
            if disk.exists(&unused)? {
                disk.remove_dir_all(&unused)?;
            }
            Ok(staging.install()?)
        })
        .await
    }

    /// Removes the staging directory, if there is one, and releases its lock.
    pub(in crate::start) async fn discard(&mut self) -> anyhow::Result<()> {
        if self.exists()? {
            self.with(|staging, _, _| {
                staging.clear_except(PLAN)?;
                Ok(staging.discard()?)
            })
            .await?;
        }
        self.staging = None;
        Ok(())
    }
}
