//! The data directory: its owner, its format version, and the lock that keeps other processes out.

use super::new_cluster::{NewCluster, NewClusterFlags};
use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use quorate_base::env::disk::write_file_durably;
use quorate_base::env::{Disk, Randomness, disk_quota, mirrored_file};
use quorate_base::layout::Layout;
use quorate_base::types::{ClusterId, HexId, NodeId};
use quorate_raft::{REMOVED, check_formats};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Incremented whenever an older build could no longer read the directory. In format 2, log segments can end in `.seg`.
const DATA_FORMAT_VERSION: u32 = 2;

const ETCD_GUARD_TEXT: &[u8] =
    b"This is a Quorate data directory. If etcd is started here by mistake, this file makes it \
exit\ninstead of starting with an empty database.\n";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityFile {
    pub format_version: u32,
    pub cluster: ClusterId,
    pub node: NodeId,
    /// A random number, generated with the directory. Never 0.
    pub incarnation: u64,
    /// The first start confirmed that no other directory has this member's id, so it can take part in elections.
    pub bootstrapped: bool,
    /// The member has learned that it was removed from the cluster, so the directory cannot be used again.
    #[serde(default)]
    pub removed: bool,
    /// The peer URLs at which the machine joins again. Empty unless the member was removed only for its silence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejoin_at: Vec<String>,
    /// If set, the directory lacks data that its member had acknowledged, and must not vote until that is repaired.
    /// Holds the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// If set, the next start verifies and repairs the files. Holds what was noticed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// Identifies the backup that the initial state came from, or 0 if the cluster started empty.
    #[serde(default)]
    pub origin: u64,
    /// The cluster that the backup was restored for. Later flags do not change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_for: Option<NewClusterFlags>,
    /// The term and index of etcd's last log entry, if this member took over an etcd data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_log_end: Option<(u64, u64)>,
    /// Whether `--force-new-cluster` was set at the previous start. If so, the flag is ignored until the member has
    /// started once without it. `None` if an older release wrote the file, because older releases recorded the flag
    /// only if they applied it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced: Option<bool>,
    /// A hash of the last `--initial-cluster-token` that the member was accepted with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// Set if this directory founded its cluster, empty or with etcd's data. Holds the highest feature level that the
    /// founding release supported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founded_at_level: Option<u32>,
}

impl IdentityFile {
    /// The identity of a new, unused directory.
    pub fn new(cluster: ClusterId, node: NodeId, randomness: &dyn Randomness) -> Self {
        Self {
            format_version: DATA_FORMAT_VERSION,
            cluster,
            node,
            incarnation: randomness.next_u64().max(1),
            bootstrapped: false,
            removed: false,
            rejoin_at: Vec::new(),
            lost: None,
            damage: None,
            origin: 0,
            etcd_log_end: None,
            restored_for: None,
            forced: Some(false),
            token: None,
            founded_at_level: None,
        }
    }

    /// Whether the directory has neither been bootstrapped nor holds a restored backup.
    pub fn is_blank(&self) -> bool {
        !self.bootstrapped && self.origin == 0
    }
}

/// An opened, locked data directory.
#[derive(Clone)]
pub struct DataDir {
    pub member_dir: PathBuf,
    pub identity: IdentityFile,
    /// The identity on disk. Clones share it, and hold its lock while they write the file.
    stored: Arc<Mutex<IdentityFile>>,
    disk: Arc<dyn Disk>,
    _lock: Arc<dyn Send + Sync>,
}

impl DataDir {
    /// Opens or creates a data directory, and blocks while doing so. Rejects one that is in use, has a newer format, or
    /// belongs to another cluster or member. All checks run before anything is written.
    pub fn open(
        data_dir: &Path,
        disk: Arc<dyn Disk>,
        randomness: &dyn Randomness,
        cluster: ClusterId,
        node: NodeId,
    ) -> anyhow::Result<Self> {
        let member_dir = data_dir.join(Layout::Member);
        let shown = data_dir.display();
        check_owner(disk.as_ref(), data_dir, cluster, node)?;
        check_formats(&member_dir, &disk)
            .with_context(|| format!("cannot use data directory {shown}"))?;
        let open = || format!("cannot create data directory {shown}");
        let lock = lock(disk.as_ref(), data_dir, &member_dir)?;
        // Check again, because another process may have written to it before we took the lock.
        let found = check_owner(disk.as_ref(), data_dir, cluster, node)?;
        let is_new = found.is_none();
        let identity = found.unwrap_or_else(|| IdentityFile::new(cluster, node, randomness));
        let mut opened = Self {
            member_dir,
            stored: Arc::new(Mutex::new(identity.clone())),
            identity,
            disk,
            _lock: lock.into(),
        };
        if is_new {
            opened.store().with_context(open)?;
            opened.disk.sync_dir(data_dir).with_context(open)?;
            sync_parent(opened.disk.as_ref(), data_dir).with_context(open)?;
        }
        if let Some(found) = mixture(opened.disk.as_ref(), &opened.member_dir, &opened.identity) {
            return Err(opened.mixed(&found));
        }
        // Store the new format version before any log segment is named `.seg`. A build that knows only format 1 would
        // overlook such segments, so it must reject the directory.
        if opened.identity.format_version < DATA_FORMAT_VERSION {
            opened.identity.format_version = DATA_FORMAT_VERSION;
            opened
                .store()
                .with_context(|| format!("cannot upgrade data directory {shown}"))?;
        }
        opened.note_owner();
        if let Err(error) = keep_etcd_out(opened.disk.as_ref(), &opened.member_dir) {
            tracing::warn!(%error, "cannot protect data directory from etcd; an etcd started on it would come up empty");
        }
        Ok(opened)
    }

    /// The error for a directory that contains files from two data directories.
    fn mixed(&self, found: &str) -> anyhow::Error {
        anyhow::anyhow!(
            "two data directories were mixed: {} has {found}; copying one over another doesn't replace it, so move it aside, \
             and put only one of them in its place",
            self.member_dir.display()
        )
    }

    /// Creates the owner file. A blank directory gets none, because nothing is lost if such a directory is overwritten.
    fn note_owner(&self) {
        if !self.identity.is_blank()
            && let Err(error) = mark_owner(self.disk.as_ref(), &self.member_dir, &self.identity)
        {
            tracing::warn!(%error, "cannot mark the data directory's owner");
        }
    }

    /// Durably records that the member was removed.
    pub fn mark_removed(&mut self, rejoin_at: Vec<String>) -> io::Result<()> {
        (self.identity.removed, self.identity.rejoin_at) = (true, rejoin_at);
        self.store()
    }

    /// Durably records that the directory lacks data that its member had acknowledged.
    pub fn mark_lost(&mut self, reason: &str) -> io::Result<()> {
        self.identity.lost = Some(reason.to_owned());
        self.store()
    }

    /// Durably records whether the files need a repair.
    pub fn mark_damaged(&mut self, damage: Option<String>) -> io::Result<()> {
        self.identity.damage = damage;
        self.store()
    }

    /// Writes the identity again if either copy has changed. Returns whether the first one was damaged.
    pub fn mend(&self) -> io::Result<bool> {
        let stored = self.stored.lock();
        mirrored_file::mend(
            self.disk.as_ref(),
            &self.member_dir.join(Layout::Identity),
            &*stored,
        )
    }

    /// Picks up the identity that a clone of this value has stored.
    pub fn refresh(&mut self) {
        self.identity = self.stored.lock().clone();
    }

    /// Reassigns a directory whose first start never completed to the member that the flags now describe, for example
    /// after a typo was fixed. `is_used` says whether the directory's log has been written to. If it has, a directory
    /// that belongs to another member is rejected.
    pub fn reassign(
        &mut self,
        cluster: ClusterId,
        node: NodeId,
        is_used: bool,
    ) -> anyhow::Result<()> {
        if (self.identity.cluster, self.identity.node) == (cluster, node) {
            return Ok(());
        }
        if is_used {
            return Err(wrong_owner(&self.member_dir, &self.identity, cluster, node));
        }
        (self.identity.cluster, self.identity.node) = (cluster, node);
        self.store()
            .context("cannot write the data directory's identity file")
    }

    /// Durably records whether `--force-new-cluster` was set at this start, so that it takes effect only once.
    pub fn mark_forced(&mut self, forced: bool) -> io::Result<()> {
        self.identity.forced = Some(forced);
        self.store()
    }

    /// Durably records that this directory can vote.
    pub fn mark_bootstrapped(&mut self) -> io::Result<()> {
        self.identity.bootstrapped = true;
        self.store()?;
        self.note_owner();
        Ok(())
    }

    pub fn store(&mut self) -> io::Result<()> {
        let mut stored = self.stored.lock();
        // Update the shared copy first, so that even if this write fails, the next one doesn't write the old identity.
        stored.clone_from(&self.identity);
        write_identity(self.disk.as_ref(), &self.member_dir, &self.identity)
    }
}

/// The contents of a data directory at startup.
#[derive(Debug, PartialEq, Eq)]
pub enum Contents {
    /// A member that has been part of its cluster.
    Member {
        cluster: ClusterId,
        node: NodeId,
    },
    /// A restored backup whose cluster is not bootstrapped yet. `None` if it was restored by the first release, which
    /// did not record the cluster.
    Restored(Option<NewCluster>),
    Etcd,
    UnfinishedRestore,
    /// No data. `incarnation` is left over from an unfinished first start, or is 0.
    Nothing {
        incarnation: u64,
    },
}

impl Contents {
    /// Fails if the directory belonged to a member that was removed.
    pub fn of(data_dir: &Path, disk: &dyn Disk) -> anyhow::Result<Self> {
        let Some(identity) = read_identity(disk, &data_dir.join(Layout::Member))? else {
            return Ok(if is_etcds(disk, data_dir) {
                Self::Etcd
            } else if disk.exists(&data_dir.join(Layout::Restoring))? {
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
            Self::Member { cluster, node }
        } else if identity.origin != 0 {
            Self::Restored(
                identity
                    .restored_for
                    .map(|flags| NewCluster::new(flags, node)),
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
    // In Quorate's directory `snap` is a file, so the lookup fails.
    disk.exists(&Layout::EtcdGuard.under(data_dir).join("db"))
        .unwrap_or(false)
}

/// Creates and locks `dir`, a part of `data_dir`.
pub fn lock(disk: &dyn Disk, data_dir: &Path, dir: &Path) -> anyhow::Result<Box<dyn Send + Sync>> {
    let shown = data_dir.display();
    disk.create_dir_all(dir)
        .with_context(|| format!("cannot create data directory {shown}"))?;
    match disk.lock(&dir.join(Layout::Lock)) {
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

/// Moves a removed member's data aside, so that a new member can use the directory. [`delete_removed`] deletes it
/// later. Unless `always` is set, this applies only to a member that was removed for its silence.
pub fn put_removed_aside(data_dir: &Path, disk: &dyn Disk, always: bool) -> anyhow::Result<()> {
    let member_dir = data_dir.join(Layout::Member);
    let identity = read_identity(disk, &member_dir)?;
    let Some(identity) = identity.filter(|it| it.removed && (always || !it.rejoin_at.is_empty()))
    else {
        return Ok(());
    };
    let aside = data_dir.join(format!(
        "{}{}",
        Layout::Removed.name(),
        HexId(identity.node)
    ));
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
        "this member was removed from the cluster; rejoining, and keeping the old data until the new member has caught up"
    );
    Ok(())
}

/// What [`put_removed_aside`] has kept.
pub fn removed_dirs(data_dir: &Path, disk: &dyn Disk) -> Vec<PathBuf> {
    let mut names = disk.list(data_dir).unwrap_or_default();
    names.retain(|name| name.starts_with(Layout::Removed.name()));
    names.iter().map(|name| data_dir.join(name)).collect()
}

/// The identity of the member that was removed from this directory for its silence, if there is one. A half-deleted
/// directory has none.
fn lapsed(data_dir: &Path, disk: &dyn Disk) -> Option<IdentityFile> {
    let dirs = removed_dirs(data_dir, disk).into_iter();
    let mut identities = dirs.filter_map(|dir| read_identity(disk, &dir).ok()?);
    identities.find(|it| !it.rejoin_at.is_empty())
}

/// See [`IdentityFile::rejoin_at`].
pub fn rejoin_urls(data_dir: &Path, disk: &dyn Disk) -> Vec<String> {
    lapsed(data_dir, disk).map_or_else(Vec::new, |it| it.rejoin_at)
}

/// The member ID that a directory without data had last, or 0.
pub fn former_id(data_dir: &Path, disk: &dyn Disk) -> anyhow::Result<NodeId> {
    let unstarted = read_identity(disk, &data_dir.join(Layout::Member))?;
    Ok((unstarted.or_else(|| lapsed(data_dir, disk))).map_or(0, |it| it.node))
}

pub fn delete_removed(data_dir: &Path, disk: &dyn Disk) -> io::Result<()> {
    for dir in removed_dirs(data_dir, disk) {
        disk.remove_dir_all(&dir)?;
        tracing::info!(dir = %dir.display(), "this member has caught up; deleted the previous member's data");
    }
    Ok(())
}

/// Makes `identity` the only owner. See [`Layout::Owner`].
pub fn mark_owner(disk: &dyn Disk, member_dir: &Path, identity: &IdentityFile) -> io::Result<()> {
    for name in other_owners(disk, member_dir, identity) {
        disk.remove_file(&member_dir.join(name))?;
    }
    let path = member_dir.join(format!(
        "{}{}",
        Layout::Owner.name(),
        HexId(identity.incarnation)
    ));
    if !disk.exists(&path)? {
        disk.create(&path)?;
    }
    Ok(())
}

fn other_owners(disk: &dyn Disk, member_dir: &Path, identity: &IdentityFile) -> Vec<String> {
    let owner = |name: &str| u64::from_str_radix(name.strip_prefix(Layout::Owner.name())?, 16).ok();
    let mut names = disk.list(member_dir).unwrap_or_default();
    names.retain(|name| owner(name).is_some_and(|it| it != identity.incarnation));
    names
}

/// Describes the evidence, if any, that one data directory was copied over another.
pub fn mixture(disk: &dyn Disk, member_dir: &Path, identity: &IdentityFile) -> Option<String> {
    let Some(other) = other_owners(disk, member_dir, identity).pop() else {
        // Data from earlier releases has no owner file, so also look for a used log next to an unstarted restore.
        let is_unstarted = identity.origin != 0 && !identity.bootstrapped;
        return (is_unstarted && quorate_raft::has_served(disk, member_dir))
            .then(|| "a restored backup, and the log of a member that has already run".to_owned());
    };
    Some(format!(
        "the identity of directory {}, and the file {other} from another",
        HexId(identity.incarnation)
    ))
}

/// See [`Layout::EtcdGuard`].
pub fn keep_etcd_out(disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
    let path = member_dir.join(Layout::EtcdGuard);
    match disk.exists(&path)? {
        true => Ok(()),
        false => write_file_durably(disk, &path, ETCD_GUARD_TEXT),
    }
}

pub fn write_identity(
    disk: &dyn Disk,
    member_dir: &Path,
    identity: &IdentityFile,
) -> io::Result<()> {
    mirrored_file::write(disk, &member_dir.join(Layout::Identity), identity)
}

/// Reads a directory's identity, if it has one. Fails if the directory belongs to another member or holds foreign data.
fn check_owner(
    disk: &dyn Disk,
    data_dir: &Path,
    cluster: ClusterId,
    node: NodeId,
) -> anyhow::Result<Option<IdentityFile>> {
    let member_dir = data_dir.join(Layout::Member);
    let shown = data_dir.display();
    let found = read_identity(disk, &member_dir)?;
    match &found {
        Some(identity)
            if (identity.cluster, identity.node) != (cluster, node) && !identity.is_blank() =>
        {
            return Err(wrong_owner(data_dir, identity, cluster, node));
        }
        Some(_) => {}
        None => {
            if let Some(name) = foreign_file(disk, &member_dir)? {
                bail!(
                    "data directory {shown} holds data that is not Quorate's (possibly etcd's), such \
                     as member/{name}; set --data-dir to an empty directory"
                );
            }
        }
    }
    Ok(found)
}

fn wrong_owner(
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
    let path = member_dir.join(Layout::Identity);
    let shown = path.display();
    let Some(bytes) = mirrored_file::read::<VersionOnly>(disk, &path)
        .with_context(|| format!("cannot read {shown}"))?
    else {
        return Ok(None);
    };
    // Check the version first, because this build may be unable to parse a newer format.
    let version: VersionOnly = mirrored_file::parse(&bytes, &path)?;
    if version.format_version > DATA_FORMAT_VERSION {
        bail!(
            "{shown}: the data directory has format {}, newer than this version supports \
             (up to {DATA_FORMAT_VERSION}); start it with the newer version",
            version.format_version
        );
    }
    Ok(Some(mirrored_file::parse(&bytes, &path)?))
}

fn foreign_file(disk: &dyn Disk, member_dir: &Path) -> anyhow::Result<Option<String>> {
    if !disk.exists(member_dir)? {
        return Ok(None);
    }
    let names = disk
        .list(member_dir)
        .with_context(|| format!("cannot read {}", member_dir.display()))?;
    Ok(names.into_iter().find(|name| may_be_data(name)))
}

/// Whether a name in a `member` directory without an identity can hold data. That isn't so for the remains of an
/// interrupted first start, or for what file systems and file managers create by themselves.
pub fn may_be_data(name: &str) -> bool {
    let harmless = [
        Layout::Lock.name(),
        "identity.json.tmp",
        Layout::Runs.name(),
        Layout::RevokedClients.name(),
        Layout::RevokedPeers.name(),
        Layout::UnreadRevocations.name(),
        disk_quota::MARK,
        "lost+found",
        "Thumbs.db",
        "desktop.ini",
    ];
    !name.starts_with('.') && !harmless.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::clock::SystemRandomness;
    use quorate_base::env::disk_real::RealDisk;

    fn open(dir: &Path, cluster: u64, node: u64) -> anyhow::Result<DataDir> {
        DataDir::open(dir, Arc::new(RealDisk), &SystemRandomness, cluster, node)
    }

    #[test]
    fn first_start_that_met_a_quota_can_be_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let member_dir = dir.path().join("member");
        RealDisk.create_dir_all(&member_dir).unwrap();
        disk_quota::mark(&RealDisk, &member_dir).unwrap();
        RealDisk.create(&member_dir.join("notes.txt")).unwrap();
        let refused = open(dir.path(), 1, 2).err().unwrap().to_string();
        assert!(refused.contains("member/notes.txt"), "{refused}");
        RealDisk.remove_file(&member_dir.join("notes.txt")).unwrap();
        open(dir.path(), 1, 2).unwrap();
    }

    #[test]
    fn data_directory_can_be_reopened_only_by_the_same_member() {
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
    fn unused_directory_can_change_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), 1, 2).unwrap());
        let mut again = open(dir.path(), 9, 8).unwrap();
        let refused = again.reassign(9, 8, true).unwrap_err().to_string();
        assert!(refused.contains("cluster 1, not to 9"), "{refused}");
        again.reassign(9, 8, false).unwrap();
        drop(again);
        let mut third = open(dir.path(), 9, 8).unwrap();
        assert_eq!((third.identity.cluster, third.identity.node), (9, 8));
        third.reassign(9, 8, true).unwrap();
    }

    #[test]
    fn member_that_was_removed_for_its_silence_remembers_where_to_join() {
        let dir = tempfile::tempdir().unwrap();
        let sample = include_bytes!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/data/level-16/lapsed-identity.json"
        ));
        let mut member = open(dir.path(), 1, 2).unwrap();
        member.identity = serde_json::from_slice(sample).unwrap();
        member.store().unwrap();
        drop(member);
        put_removed_aside(dir.path(), &RealDisk, false).unwrap();
        assert_eq!(rejoin_urls(dir.path(), &RealDisk), ["http://n1:2380"]);
        assert_eq!(former_id(dir.path(), &RealDisk).unwrap(), 2);
        drop(open(dir.path(), 1, 3).unwrap());
        assert_eq!(former_id(dir.path(), &RealDisk).unwrap(), 3);
    }

    #[test]
    fn only_a_removed_members_data_is_moved_aside_and_later_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let names = || RealDisk.list(dir.path()).unwrap();
        put_removed_aside(dir.path(), &RealDisk, true).unwrap();
        let mut first = open(dir.path(), 1, 2).unwrap();
        let incarnation = first.identity.incarnation;
        assert_eq!(
            Contents::of(dir.path(), &RealDisk).unwrap(),
            Contents::Nothing { incarnation }
        );
        first.mark_bootstrapped().unwrap();
        put_removed_aside(dir.path(), &RealDisk, true).unwrap();
        assert_eq!(names(), ["member"]);
        first.mark_removed(Vec::new()).unwrap();
        drop(first);
        put_removed_aside(dir.path(), &RealDisk, false).unwrap();
        assert_eq!(names(), ["member"]);
        put_removed_aside(dir.path(), &RealDisk, true).unwrap();
        assert_eq!(names(), ["member.removed.2"]);
        drop(open(dir.path(), 1, 3).unwrap());
        delete_removed(dir.path(), &RealDisk).unwrap();
        assert_eq!(names(), ["member"]);
    }

    #[test]
    fn directory_with_newer_format_or_foreign_data_is_rejected_without_writes() {
        let dir = tempfile::tempdir().unwrap();
        let member = dir.path().join("member");
        RealDisk.create_dir_all(&member).unwrap();
        RealDisk.create(&member.join("wal")).unwrap();
        let foreign = open(dir.path(), 1, 2).err().unwrap().to_string();
        assert!(foreign.contains("not Quorate's"), "{foreign}");
        assert_eq!(RealDisk.list(&member).unwrap(), ["wal"]);
        let newer = br#"{"format_version": 99, "something": "else"}"#;
        write_file_durably(&RealDisk, &member.join(Layout::Identity), newer).unwrap();
        let newer = open(dir.path(), 1, 2).err().unwrap().to_string();
        assert!(newer.contains("format 99, newer"), "{newer}");
        assert!(!RealDisk.exists(&member.join("LOCK")).unwrap());
    }
}
