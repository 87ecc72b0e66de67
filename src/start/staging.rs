//! `member.restoring`: where a founder's data is assembled before it becomes `member`.
//!
//! The identity file is written last and removed first, so a directory that has one is complete. A lock tells a restore that
//! is running from one that was killed. Everything here blocks.

use crate::env::Env;
use crate::node::Founding;
use crate::node::data_dir::{self, IDENTITY, IdentityFile, LOCK, RESTORING};
use crate::raft::{StateDir, founding_entry};
use crate::sha256::Sha256;
use crate::state_machine::{StateOptions, reset_cluster};
use crate::types::{ClusterId, NodeId, Revision};
use anyhow::anyhow;
use std::io;
use std::path::{Path, PathBuf};

/// What a state was filled with.
pub struct Filled<T> {
    /// A hash of the source.
    pub contents: [u8; 32],
    /// Whether the new state was read back and verified.
    pub is_checked: bool,
    pub what: T,
}

/// A new member.
#[derive(Clone, Debug)]
pub struct Made<T> {
    pub revision: Revision,
    pub cluster: ClusterId,
    pub member: NodeId,
    pub what: T,
}

impl<T> Made<T> {
    pub fn map<U>(self, map: impl FnOnce(T) -> U) -> Made<U> {
        Made {
            revision: self.revision,
            cluster: self.cluster,
            member: self.member,
            what: map(self.what),
        }
    }
}

pub(super) struct Staging {
    env: Env,
    data_dir: PathBuf,
    dir: PathBuf,
    _lock: Box<dyn Send + Sync>,
}

impl Staging {
    pub(super) fn open(data_dir: &Path, env: &Env) -> anyhow::Result<Self> {
        let dir = data_dir.join(RESTORING);
        Ok(Self {
            _lock: data_dir::lock(env.disk.as_ref(), data_dir, &dir)?,
            env: env.clone(),
            data_dir: data_dir.to_owned(),
            dir,
        })
    }

    /// The identity and the state directory, if the data is complete.
    pub(super) fn sealed(&self) -> anyhow::Result<Option<(IdentityFile, PathBuf)>> {
        let identity = data_dir::read_identity(self.env.disk.as_ref(), &self.dir)?;
        Ok(identity.zip(self.state_dir().current_dir()?))
    }

    /// Removes what an earlier attempt left, and returns an empty state directory.
    pub(super) fn start_over(&self) -> io::Result<PathBuf> {
        self.unseal()?;
        let disk = &self.env.disk;
        for name in disk.list(&self.dir)?.iter().filter(|name| *name != LOCK) {
            let path = self.dir.join(name);
            disk.remove_file(&path)
                .or_else(|_| disk.remove_dir_all(&path))?;
        }
        self.state_dir().first()
    }

    /// Lets `fill` make the state, applies the new cluster's first entry to it, and seals it. Cleans up if that fails.
    pub(super) fn build<T>(
        &self,
        founding: &Founding,
        bump_revision: Revision,
        etcd_log_end: Option<(u64, u64)>,
        fill: impl FnOnce(&Path) -> anyhow::Result<Filled<T>>,
    ) -> anyhow::Result<Made<T>> {
        let build = || {
            let state = self.start_over()?;
            let filled = fill(&state)?;
            self.env.disk.sync_dir(&state)?;
            let (first, options) = (founding_entry(&founding.members)?, StateOptions::default());
            let head = reset_cluster(&state, &options, bump_revision, &first, filled.is_checked)?;
            self.env.disk.sync_dir(&state)?;
            self.seal(
                founding,
                origin(&filled.contents, bump_revision),
                etcd_log_end,
            )?;
            anyhow::Ok(Made {
                revision: head.revision,
                cluster: founding.cluster,
                member: founding.node,
                what: filled.what,
            })
        };
        build().map_err(|error| match self.discard() {
            Ok(()) => error,
            Err(cause) => anyhow!(
                "{error:#} (and cannot remove {}: {cause})",
                self.dir.display()
            ),
        })
    }

    /// Marks the data as complete.
    pub(super) fn seal(
        &self,
        founding: &Founding,
        origin: u64,
        etcd_log_end: Option<(u64, u64)>,
    ) -> io::Result<()> {
        let (disk, randomness) = (self.env.disk.as_ref(), self.env.randomness.as_ref());
        let identity = IdentityFile {
            origin,
            restored_for: Some(founding.flags.clone()),
            etcd_log_end,
            ..IdentityFile::new(founding.cluster, founding.node, randomness)
        };
        data_dir::keep_etcd_out(disk, &self.dir)?;
        data_dir::write_identity(disk, &self.dir, &identity)
    }

    /// Turns the sealed data into the member.
    pub(super) fn install(&self) -> io::Result<()> {
        let (disk, member_dir) = (self.env.disk.as_ref(), self.data_dir.join("member"));
        disk.rename(&self.dir, &member_dir)?;
        // The member takes a lock of its own.
        disk.remove_file(&member_dir.join(LOCK))?;
        disk.sync_dir(&self.data_dir)
    }

    pub(super) fn discard(&self) -> io::Result<()> {
        self.unseal()?;
        self.env.disk.remove_dir_all(&self.dir)
    }

    fn unseal(&self) -> io::Result<()> {
        let (disk, identity) = (&self.env.disk, self.dir.join(IDENTITY));
        if disk.exists(&identity)? {
            disk.remove_file(&identity)?;
        }
        disk.sync_dir(&self.dir)
    }

    fn state_dir(&self) -> StateDir {
        StateDir::new(
            self.dir.clone(),
            self.env.disk.clone(),
            StateOptions::default(),
        )
    }
}

/// Identifies the data. Founders compare their origins, so that all start with the same. Never 0, which means empty.
fn origin(contents: &[u8; 32], bump: Revision) -> u64 {
    let mut hash = Sha256::new();
    hash.update(contents);
    hash.update(&bump.to_be_bytes());
    crate::node::first_eight(&hash.finalize()).max(1)
}
