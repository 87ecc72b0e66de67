//! `member.restoring`: where an initial member's data is assembled before it becomes `member`.
//!
//! The identity file is written last and removed first, so a directory that has one is complete. A lock distinguishes a
//! running restore from one that was killed. All functions here block.

use super::provisional;
use crate::NewCluster;
use crate::data_dir::{self, IdentityFile};
use anyhow::anyhow;
use quorate_base::env::Env;
use quorate_base::env::mirrored_file;
use quorate_base::layout::Layout;
use quorate_base::sha256::Sha256;
use quorate_base::tls::KeptRevocations;
use quorate_base::types::{ClusterId, NodeId, Revision};
use quorate_raft::{StateDir, bootstrap_entry, supported_level};
use quorate_store::mvcc::{FeatureLevel, Restoration, feature_level};
use quorate_store::state_machine::{StateOptions, Writer, reset_cluster};
use std::io;
use std::path::{Path, PathBuf};

/// The result of filling a state directory.
pub struct Filled<T> {
    /// A hash of the source.
    pub contents: [u8; 32],
    /// Whether the source has etcd's format. The new state was then read back and verified.
    pub is_from_etcd: bool,
    /// When the old cluster had this state, if the source records it.
    pub as_of_ms: Option<u64>,
    /// The ordering time (`Restoration::order_ms`) of the last restore that the source's archive records.
    pub previous_ms: Option<u64>,
    /// The feature level that `upgrade hold` kept the old cluster from rising to.
    pub held_level: Option<FeatureLevel>,
    pub revocations: KeptRevocations,
    pub what: T,
}

/// How much a restore adds to the revision. If that is above 0, all older revisions count as compacted.
#[derive(Clone, Copy, Debug)]
pub enum Bump {
    /// Above 0, the revision is [provisional], and the first leader raises it to the clock.
    AtLeast(Revision),
    /// As in release 0.2.0, whose members would get another origin for a provisional revision.
    Exactly(Revision),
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

pub struct Staging {
    env: Env,
    data_dir: PathBuf,
    dir: PathBuf,
    _lock: Box<dyn Send + Sync>,
}

impl Staging {
    pub fn open(data_dir: &Path, env: &Env) -> anyhow::Result<Self> {
        let dir = data_dir.join(Layout::Restoring);
        Ok(Self {
            _lock: data_dir::lock(env.disk.as_ref(), data_dir, &dir)?,
            env: env.clone(),
            data_dir: data_dir.to_owned(),
            dir,
        })
    }

    /// The identity and the state directory, if the data is complete.
    pub fn sealed(&self) -> anyhow::Result<Option<(IdentityFile, PathBuf)>> {
        let identity = data_dir::read_identity(self.env.disk.as_ref(), &self.dir)?;
        Ok(identity.zip(self.state_dir().current_dir()?))
    }

    /// Removes what an earlier attempt left, and returns an empty state directory.
    pub fn start_over(&self) -> io::Result<PathBuf> {
        self.start_over_keeping(Layout::Lock.name())
    }

    /// Like [`Self::start_over`], but keeps the file `kept`.
    pub fn start_over_keeping(&self, kept: &str) -> io::Result<PathBuf> {
        self.clear_except(kept)?;
        self.state_dir().first()
    }

    /// Removes everything except the lock and the file `kept`.
    pub fn clear_except(&self, kept: &str) -> io::Result<()> {
        self.unseal()?;
        let disk = &self.env.disk;
        let names = disk.list(&self.dir)?;
        for name in names
            .iter()
            .filter(|name| *name != Layout::Lock.name() && *name != kept)
        {
            let path = self.dir.join(name);
            disk.remove_file(&path)
                .or_else(|_| disk.remove_dir_all(&path))?;
        }
        disk.sync_dir(&self.dir)
    }

    /// Calls `fill` to create the state, applies the new cluster's first entry to it, and marks it as complete. Cleans
    /// up if any step fails.
    pub fn build<T>(
        &self,
        new_cluster: &NewCluster,
        bump: impl FnOnce(&T, &Path) -> anyhow::Result<Bump>,
        etcd_log_end: Option<(u64, u64)>,
        fill: impl FnOnce(&Path) -> anyhow::Result<Filled<T>>,
    ) -> anyhow::Result<Made<T>> {
        let build = || {
            let state = self.start_over()?;
            let filled = fill(&state)?;
            let bump = bump(&filled.what, &state)?;
            self.finish(&state, new_cluster, bump, etcd_log_end, filled)
        };
        build().map_err(|error| match self.discard() {
            Ok(()) => error,
            Err(cause) => anyhow!(
                "{error:#} (and cannot remove {}: {cause})",
                self.dir.display()
            ),
        })
    }

    /// Applies the new cluster's first entry to a filled state, and marks it as complete.
    pub fn finish<T>(
        &self,
        state: &Path,
        new_cluster: &NewCluster,
        bump: Bump,
        etcd_log_end: Option<(u64, u64)>,
        filled: Filled<T>,
    ) -> anyhow::Result<Made<T>> {
        self.env.disk.sync_dir(state)?;
        let (first, options) = (
            bootstrap_entry(&new_cluster.members)?,
            StateOptions::default(),
        );
        let (Bump::AtLeast(bump_revision) | Bump::Exactly(bump_revision)) = bump;
        let is_provisional = matches!(bump, Bump::AtLeast(1..));
        let origin = origin(&filled, bump_revision, is_provisional);
        let mut id = origin ^ new_cluster.cluster;
        if is_provisional {
            id = provisional::marked(id, revision_of(state)?.saturating_add(bump_revision));
        }
        // A takeover from etcd loses no writes.
        let restoration = etcd_log_end.is_none().then(|| Restoration {
            id,
            at_ms: self.env.clock.unix_ms(),
            as_of_ms: filled.as_of_ms,
            previous_ms: filled.previous_ms,
            ..Restoration::default()
        });
        let head = reset_cluster(
            state,
            &options,
            bump_revision,
            &first,
            filled.is_from_etcd,
            restoration,
        )?;
        self.env.disk.sync_dir(state)?;
        if let Some(level) = filled.held_level {
            crate::upgrade_notes::store_hold(self.env.disk.as_ref(), &self.dir, level)?;
        }
        (filled.revocations).write_files(self.env.disk.as_ref(), &self.dir)?;
        self.seal(new_cluster, origin, filled.is_from_etcd, etcd_log_end)?;
        Ok(Made {
            revision: head.revision,
            cluster: new_cluster.cluster,
            member: new_cluster.node,
            what: filled.what,
        })
    }

    /// Marks the data as complete.
    pub fn seal(
        &self,
        new_cluster: &NewCluster,
        origin: u64,
        is_from_etcd: bool,
        etcd_log_end: Option<(u64, u64)>,
    ) -> io::Result<()> {
        let (disk, randomness) = (self.env.disk.as_ref(), self.env.randomness.as_ref());
        let identity = IdentityFile {
            origin,
            restored_for: Some(new_cluster.flags.clone()),
            etcd_log_end,
            founded_at_level: is_from_etcd.then(supported_level),
            ..IdentityFile::new(new_cluster.cluster, new_cluster.node, randomness)
        };
        data_dir::keep_etcd_out(disk, &self.dir)?;
        data_dir::mark_owner(disk, &self.dir, &identity)?;
        data_dir::write_identity(disk, &self.dir, &identity)
    }

    /// Renames the completed staging directory to `member`.
    pub fn install(&self) -> io::Result<()> {
        let (disk, member_dir) = (self.env.disk.as_ref(), self.data_dir.join(Layout::Member));
        disk.rename(&self.dir, &member_dir)?;
        // The staging lock file is no longer needed, because the member uses its own lock.
        disk.remove_file(&member_dir.join(Layout::Lock))?;
        disk.sync_dir(&self.data_dir)
    }

    pub fn discard(&self) -> io::Result<()> {
        self.unseal()?;
        self.env.disk.remove_dir_all(&self.dir)
    }

    fn unseal(&self) -> io::Result<()> {
        let (disk, identity) = (&self.env.disk, self.dir.join(Layout::Identity));
        for path in [mirrored_file::copy_of(&identity), identity] {
            if disk.exists(&path)? {
                disk.remove_file(&path)?;
            }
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

pub fn revision_of(state: &Path) -> anyhow::Result<Revision> {
    let writer = Writer::open(state, &StateOptions::default())?;
    Ok(writer.head().revision)
}

/// Identifies the data. Initial members compare origins to ensure that they all start with the same data. Never 0,
/// which means an empty cluster.
fn origin<T>(filled: &Filled<T>, bump: Revision, is_provisional: bool) -> u64 {
    let mut hash = Sha256::new();
    hash.update(&filled.contents);
    if filled.is_from_etcd {
        // Include the feature level, because a release that imports at another level builds a different state from the
        // same file. Its origin must differ too.
        hash.update(&feature_level::FLOOR.to_be_bytes());
    }
    hash.update(&bump.to_be_bytes());
    if is_provisional {
        // A member that 0.2.0 has restored at the same revision would serve clients before the jump.
        hash.update(b"provisional");
    }
    crate::first_eight(&hash.finalize()).max(1)
}
