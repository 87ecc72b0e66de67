//! The data directory: whose it is, which format, and that no other process uses it.
//!
//! ```text
//! <data-dir>/member/LOCK            held while the member runs
//! <data-dir>/member/identity.json   cluster, member, incarnation, whether it may vote
//! <data-dir>/member/peers.json      incarnations of the peers (raft/peer/identity)
//! <data-dir>/member/log/            the Raft log
//! <data-dir>/member/state-000001/   RocksDB; `state.current` names the one in use
//! <data-dir>/member/snapshot/       checkpoints
//! <data-dir>/member/times           when which revision was the newest (node/times)
//! <data-dir>/member/committed       how far the log is known to be committed (commit_mark)
//! <data-dir>/member/admin.sock      a client port for operators, while the member runs
//! <data-dir>/member/snap            a file that keeps etcd out
//! <data-dir>/member.restoring/      a restore that is not finished
//! <data-dir>/member.removed.<id>/   of a removed member, whose pod has joined anew and does not vote yet
//! <data-dir>/member.etcd/           of the etcd whose place this member has taken (take_over)
//! ```

use super::founding::{Founding, FoundingFlags};
use crate::env::disk::{read_file, write_file_durably};
use crate::env::{Disk, Randomness};
use crate::raft::{REMOVED, check_formats};
use crate::types::{ClusterId, HexId, NodeId};
use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Raised when an older build could no longer make sense of the directory.
pub(super) const DATA_FORMAT_VERSION: u32 = 1;

pub const IDENTITY: &str = "identity.json";
pub const LOCK: &str = "LOCK";

/// In `member`, where an etcd has its database. It finds a file, and ends before it makes itself an empty cluster beside our
/// data and serves that.
const KEEPS_ETCD_OUT: &str = "snap";
const WHY_IT_IS_OUT: &[u8] =
    b"This is a Quorate data directory. If etcd is started here by mistake, this file makes it \
exit\ninstead of starting with an empty database.\n";

/// Beside `member`: what a restore is making of a backup. Its last step is to give it that name.
pub const RESTORING: &str = "member.restoring";

/// Beside `member` too, with the id behind it.
const REMOVED_DIR: &str = "member.removed.";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityFile {
    pub format_version: u32,
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Random, made with the directory; never 0.
    pub incarnation: u64,
    /// A majority of the founding members did not know this node with another directory: it may
    /// take part in elections.
    pub bootstrapped: bool,
    /// The member was told that it was removed from the cluster: the directory has served.
    #[serde(default)]
    pub removed: bool,
    /// Why the directory must not serve again: it lacks what its member had acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// Which backup the founding state came from; 0: none, it was empty.
    #[serde(default)]
    pub origin: u64,
    /// For which cluster a backup was restored. Later flags do not change that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_for: Option<FoundingFlags>,
    /// Term and index at which etcd's log ended when it was taken over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_log_end: Option<(u64, u64)>,
    /// `--force-new-cluster` was set at the previous start, so it has no effect until a start without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
}

impl IdentityFile {
    /// Of a new directory, which has taken part in nothing yet.
    pub fn new(cluster: ClusterId, node: NodeId, randomness: &dyn Randomness) -> Self {
        Self {
            format_version: DATA_FORMAT_VERSION,
            cluster,
            node,
            incarnation: randomness.next_u64().max(1),
            bootstrapped: false,
            removed: false,
            lost: None,
            origin: 0,
            etcd_log_end: None,
            restored_for: None,
            forced: false,
        }
    }

    /// Whether nothing was ever done with it in the name of its member.
    fn is_blank(&self) -> bool {
        !self.bootstrapped && self.origin == 0
    }
}

/// An opened, locked data directory.
pub(super) struct DataDir {
    pub member_dir: PathBuf,
    pub identity: IdentityFile,
    disk: Arc<dyn Disk>,
    _lock: Box<dyn Send + Sync>,
}

impl DataDir {
    /// Opens or makes a directory. Everything that could be wrong is checked before anything is
    /// written. Blocking.
    ///
    /// # Errors
    /// One sentence: another cluster's or member's directory, a newer format, in use.
    pub(super) fn open(
        data_dir: &Path,
        disk: Arc<dyn Disk>,
        randomness: &dyn Randomness,
        cluster: ClusterId,
        node: NodeId,
    ) -> anyhow::Result<Self> {
        let member_dir = data_dir.join("member");
        let shown = data_dir.display();
        check_owner(disk.as_ref(), data_dir, cluster, node)?;
        check_formats(&member_dir, &disk)
            .with_context(|| format!("this version cannot read data directory {shown}"))?;
        let open = || format!("cannot create data directory {shown}");
        let lock = lock(disk.as_ref(), data_dir, &member_dir)?;
        // Again: before the lock another process may have written to it.
        let found = check_owner(disk.as_ref(), data_dir, cluster, node)?;
        let is_new = found.is_none();
        let identity = found.unwrap_or_else(|| IdentityFile::new(cluster, node, randomness));
        let mut opened = Self {
            member_dir,
            identity,
            disk,
            _lock: lock,
        };
        if is_new || opened.identity.format_version < DATA_FORMAT_VERSION {
            opened.identity.format_version = DATA_FORMAT_VERSION;
            opened.store().with_context(open)?;
        }
        if is_new {
            opened.disk.sync_dir(data_dir).with_context(open)?;
            sync_parent(opened.disk.as_ref(), data_dir).with_context(open)?;
        }
        if let Err(error) = keep_etcd_out(opened.disk.as_ref(), &opened.member_dir) {
            tracing::warn!(%error, "cannot protect data directory from etcd; an etcd started on it would come up empty");
        }
        Ok(opened)
    }

    /// Remembers durably that the member was removed.
    pub(super) fn mark_removed(&mut self) -> io::Result<()> {
        self.identity.removed = true;
        self.store()
    }

    /// Remembers durably that the directory lacks what its member had acknowledged.
    pub(super) fn mark_lost(&mut self, reason: &str) -> io::Result<()> {
        self.identity.lost = Some(reason.to_owned());
        self.store()
    }

    /// Gives a directory whose first start came to nothing to the member that the flags describe now: one of them was
    /// mistyped, perhaps. `is_used`: its log has begun.
    ///
    /// # Errors
    /// It has taken part in something as another member.
    pub(super) fn give_to(
        &mut self,
        cluster: ClusterId,
        node: NodeId,
        is_used: bool,
    ) -> anyhow::Result<()> {
        if (self.identity.cluster, self.identity.node) == (cluster, node) {
            return Ok(());
        }
        if is_used {
            return Err(of_another(&self.member_dir, &self.identity, cluster, node));
        }
        (self.identity.cluster, self.identity.node) = (cluster, node);
        self.store()
            .context("cannot write the data directory's identity file")
    }

    /// Remembers durably whether `--force-new-cluster` is used up.
    pub(super) fn mark_forced(&mut self, forced: bool) -> io::Result<()> {
        self.identity.forced = forced;
        self.store()
    }

    /// Remembers durably that this directory may vote.
    pub(super) fn mark_bootstrapped(&mut self) -> io::Result<()> {
        self.identity.bootstrapped = true;
        self.store()
    }

    fn store(&mut self) -> io::Result<()> {
        write_identity(self.disk.as_ref(), &self.member_dir, &self.identity)
    }
}

/// What a start finds in a data directory.
#[derive(Debug, PartialEq, Eq)]
pub enum Contents {
    /// A member that has been part of its cluster.
    Member {
        cluster: ClusterId,
        node: NodeId,
        /// See [`IdentityFile::forced`].
        forced: bool,
    },
    /// Data for a cluster that is not founded yet. The first release did not record which.
    Restored(Option<Founding>),
    Etcd,
    UnfinishedRestore,
    /// `incarnation` is that of an unfinished first start, or 0.
    Nothing {
        incarnation: u64,
    },
}

impl Contents {
    /// # Errors
    /// The directory cannot be read, or must not be used again.
    pub fn of(data_dir: &Path, disk: &dyn Disk) -> anyhow::Result<Self> {
        let Some(identity) = read_identity(disk, &data_dir.join("member"))? else {
            return Ok(if is_etcds(disk, data_dir) {
                Self::Etcd
            } else if disk.exists(&data_dir.join(RESTORING))? {
                Self::UnfinishedRestore
            } else {
                Self::Nothing { incarnation: 0 }
            });
        };
        let (shown, cluster, node) = (data_dir.display(), identity.cluster, identity.node);
        ensure!(
            !identity.removed,
            "{REMOVED}: data directory {shown} belonged to member {}; delete the directory and \
             add a new member",
            HexId(node)
        );
        Ok(if identity.bootstrapped {
            Self::Member {
                cluster,
                node,
                forced: identity.forced,
            }
        } else if identity.origin != 0 {
            Self::Restored(
                identity
                    .restored_for
                    .map(|flags| Founding::new(flags, node)),
            )
        } else {
            Self::Nothing {
                incarnation: identity.incarnation,
            }
        })
    }
}

/// Whether this is a data directory of etcd.
pub fn is_etcds(disk: &dyn Disk, data_dir: &Path) -> bool {
    // In ours `snap` is a file, so the question fails.
    disk.exists(&data_dir.join("member/snap/db"))
        .unwrap_or(false)
}

/// Creates and locks `dir`, a part of `data_dir`.
pub fn lock(disk: &dyn Disk, data_dir: &Path, dir: &Path) -> anyhow::Result<Box<dyn Send + Sync>> {
    let shown = data_dir.display();
    disk.create_dir_all(dir)
        .with_context(|| format!("cannot create data directory {shown}"))?;
    match disk.lock(&dir.join(LOCK)) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            bail!("data directory {shown} is in use by another process")
        }
        locked => locked.with_context(|| format!("cannot lock data directory {shown}")),
    }
}

/// Makes the name of a new directory durable.
pub fn sync_parent(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    disk.sync_dir(parent.unwrap_or(Path::new(".")))
}

/// Makes room for a new member where one was removed. Its data are kept beside until [`forget_removed`].
///
/// # Errors
/// The disk does not let us.
pub fn put_removed_aside(data_dir: &Path, disk: &dyn Disk) -> anyhow::Result<()> {
    let member_dir = data_dir.join("member");
    let identity = read_identity(disk, &member_dir)?;
    let Some(identity) = identity.filter(|identity| identity.removed) else {
        return Ok(());
    };
    let aside = data_dir.join(format!("{REMOVED_DIR}{}", HexId(identity.node)));
    let moved = disk.rename(&member_dir, &aside);
    let moved = moved.and_then(|()| disk.sync_dir(data_dir));
    moved.with_context(|| {
        format!(
            "cannot rename {} to {}",
            member_dir.display(),
            aside.display()
        )
    })?;
    tracing::info!(
        member = %HexId(identity.node),
        kept = %aside.display(),
        "this pod's member was removed from the cluster; rejoining, and keeping the old data \
         until the new member can vote"
    );
    Ok(())
}

/// Deletes what [`put_removed_aside`] has kept.
///
/// # Errors
/// The disk does not let us.
pub fn forget_removed(data_dir: &Path, disk: &dyn Disk) -> io::Result<()> {
    let names = disk.list(data_dir)?;
    for name in names.iter().filter(|name| name.starts_with(REMOVED_DIR)) {
        disk.remove_dir_all(&data_dir.join(name))?;
        tracing::info!(
            name,
            "this member can now vote; deleted the previous member's data"
        );
    }
    Ok(())
}

/// See [`KEEPS_ETCD_OUT`].
pub fn keep_etcd_out(disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
    let path = member_dir.join(KEEPS_ETCD_OUT);
    match disk.exists(&path)? {
        true => Ok(()),
        false => write_file_durably(disk, &path, WHY_IT_IS_OUT),
    }
}

pub fn write_identity(
    disk: &dyn Disk,
    member_dir: &Path,
    identity: &IdentityFile,
) -> io::Result<()> {
    let bytes = serde_json::to_vec_pretty(identity).map_err(io::Error::other)?;
    write_file_durably(disk, &member_dir.join(IDENTITY), &bytes)
}

/// The identity in a directory, unless it is not the one that was expected.
fn check_owner(
    disk: &dyn Disk,
    data_dir: &Path,
    cluster: ClusterId,
    node: NodeId,
) -> anyhow::Result<Option<IdentityFile>> {
    let member_dir = data_dir.join("member");
    let shown = data_dir.display();
    let found = read_identity(disk, &member_dir)?;
    match &found {
        Some(identity)
            if (identity.cluster, identity.node) != (cluster, node) && !identity.is_blank() =>
        {
            return Err(of_another(data_dir, identity, cluster, node));
        }
        Some(_) => {}
        None if holds_something(disk, &member_dir)? => bail!(
            "data directory {shown} holds data that is not Quorate's (possibly etcd's); set \
             --data-dir to an empty directory"
        ),
        None => {}
    }
    Ok(found)
}

fn of_another(
    dir: &Path,
    identity: &IdentityFile,
    cluster: ClusterId,
    node: NodeId,
) -> anyhow::Error {
    let (what, owner, flags) = match identity.cluster == cluster {
        true => ("member", identity.node, node),
        false => ("cluster", identity.cluster, cluster),
    };
    anyhow::anyhow!(
        "data directory {} belongs to {what} {}, not to {} as the flags specify",
        dir.display(),
        HexId(owner),
        HexId(flags)
    )
}

pub fn read_identity(disk: &dyn Disk, member_dir: &Path) -> anyhow::Result<Option<IdentityFile>> {
    #[derive(Deserialize)]
    struct VersionOnly {
        format_version: u32,
    }
    let path = member_dir.join(IDENTITY);
    let shown = path.display();
    let Some(bytes) = read_file(disk, &path).with_context(|| format!("cannot read {shown}"))?
    else {
        return Ok(None);
    };
    // The version first: a newer format may hold what this build cannot read.
    let version: VersionOnly =
        serde_json::from_slice(&bytes).with_context(|| format!("{shown} is damaged"))?;
    if version.format_version > DATA_FORMAT_VERSION {
        bail!(
            "{shown}: the data directory has format {}, newer than this version supports \
             (up to {DATA_FORMAT_VERSION}); start it with the newer version",
            version.format_version
        );
    }
    Ok(Some(
        serde_json::from_slice(&bytes).with_context(|| format!("{shown} is damaged"))?,
    ))
}

fn holds_something(disk: &dyn Disk, member_dir: &Path) -> anyhow::Result<bool> {
    if !disk.exists(member_dir)? {
        return Ok(false);
    }
    // A start that was cut off before the identity was written leaves these.
    let names = disk
        .list(member_dir)
        .with_context(|| format!("cannot read {}", member_dir.display()))?;
    Ok(names
        .iter()
        .any(|name| name != LOCK && name != "identity.json.tmp"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::clock::SystemRandomness;
    use crate::env::disk_real::RealDisk;

    fn open(dir: &Path, cluster: u64, node: u64) -> anyhow::Result<DataDir> {
        DataDir::open(dir, Arc::new(RealDisk), &SystemRandomness, cluster, node)
    }

    #[test]
    fn a_directory_keeps_its_incarnation_and_refuses_other_owners() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = open(dir.path(), 1, 2).unwrap();
        let incarnation = first.identity.incarnation;
        first.mark_bootstrapped().unwrap();
        let in_use = open(dir.path(), 1, 2).err().unwrap().to_string();
        assert!(in_use.contains("in use"), "{in_use}");
        drop(first);
        let again = open(dir.path(), 1, 2).unwrap();
        assert_eq!(again.identity.incarnation, incarnation);
        assert!(again.identity.bootstrapped);
        drop(again);
        assert!(
            open(dir.path(), 9, 2)
                .err()
                .unwrap()
                .to_string()
                .contains("cluster 1, not to 9")
        );
        assert!(
            open(dir.path(), 1, 9)
                .err()
                .unwrap()
                .to_string()
                .contains("member 2, not to 9")
        );
    }

    #[test]
    fn a_directory_that_never_began_may_change_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), 1, 2).unwrap());
        let mut again = open(dir.path(), 9, 8).unwrap();
        let refused = again.give_to(9, 8, true).unwrap_err().to_string();
        assert!(refused.contains("cluster 1, not to 9"), "{refused}");
        again.give_to(9, 8, false).unwrap();
        drop(again);
        let mut third = open(dir.path(), 9, 8).unwrap();
        assert_eq!((third.identity.cluster, third.identity.node), (9, 8));
        third.give_to(9, 8, true).unwrap();
    }

    #[test]
    fn only_a_removed_member_makes_room_and_its_data_stay_until_they_are_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let names = || RealDisk.list(dir.path()).unwrap();
        put_removed_aside(dir.path(), &RealDisk).unwrap();
        let mut first = open(dir.path(), 1, 2).unwrap();
        let incarnation = first.identity.incarnation;
        assert_eq!(
            Contents::of(dir.path(), &RealDisk).unwrap(),
            Contents::Nothing { incarnation }
        );
        first.mark_bootstrapped().unwrap();
        put_removed_aside(dir.path(), &RealDisk).unwrap();
        assert_eq!(names(), ["member"]);
        first.mark_removed().unwrap();
        drop(first);
        put_removed_aside(dir.path(), &RealDisk).unwrap();
        assert_eq!(names(), ["member.removed.2"]);
        drop(open(dir.path(), 1, 3).unwrap());
        forget_removed(dir.path(), &RealDisk).unwrap();
        assert_eq!(names(), ["member"]);
    }

    #[test]
    fn a_newer_format_and_foreign_data_are_refused_untouched() {
        let dir = tempfile::tempdir().unwrap();
        let member = dir.path().join("member");
        RealDisk.create_dir_all(&member).unwrap();
        RealDisk.create(&member.join("wal")).unwrap();
        let foreign = open(dir.path(), 1, 2).err().unwrap().to_string();
        assert!(foreign.contains("not Quorate's"), "{foreign}");
        assert_eq!(RealDisk.list(&member).unwrap(), ["wal"]);
        let newer = br#"{"format_version": 99, "something": "else"}"#;
        write_file_durably(&RealDisk, &member.join(IDENTITY), newer).unwrap();
        let newer = open(dir.path(), 1, 2).err().unwrap().to_string();
        assert!(newer.contains("format 99, newer"), "{newer}");
        assert!(!RealDisk.exists(&member.join("LOCK")).unwrap());
    }
}
