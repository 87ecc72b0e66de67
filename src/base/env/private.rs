//! Who can read the files that we write: only their owner, whatever the umask.
//!
//! If root runs a command, the service's user therefore couldn't read the files that it creates. So a [`Handover`]
//! gives root's new files to the owner of the enclosing directory.
#![allow(clippy::disallowed_methods, reason = "env is the one home of files")]

use super::user::User;
use rustix::fs::{AtFlags, Dir, Gid, Mode, OFlags, Uid, chownat, fstat, fsync, openat, statat};
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::sync::OnceLock;

pub const FILE_MODE: u32 = 0o600;
pub const DIR_MODE: u32 = 0o700;
const OTHERS: u32 = 0o077;
/// Deeper than any tree that we write.
const DEPTH_MAX: u32 = 32;

/// The umask that this process had before [`restrict_umask`].
static INHERITED: OnceLock<Mode> = OnceLock::new();

/// Sets the umask, so that files created by libraries such as RocksDB are private too. Don't call it in a command that
/// starts the user's programs, because they would inherit the umask.
pub fn restrict_umask() {
    INHERITED.get_or_init(|| rustix::process::umask(Mode::from_raw_mode(OTHERS)));
}

/// As in etcd, the operator's umask decides who can connect to a socket.
pub(super) fn share_socket(path: &Path) -> io::Result<()> {
    let mode = INHERITED.get().map(|umask| 0o777 & !umask.as_raw_mode());
    mode.map_or(Ok(()), |mode| {
        fs::set_permissions(path, Permissions::from_mode(mode))
    })
}

/// Creates a private directory durably, or closes an existing one to other users. It never creates the parent.
pub fn ensure_dir(path: &Path) -> io::Result<()> {
    match fs::metadata(path).map(|found| found.permissions().mode()) {
        Ok(mode) if mode & OTHERS == 0 => Ok(()),
        Ok(mode) => fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)),
        Err(_) => {
            DirBuilder::new().mode(DIR_MODE).create(path)?;
            File::open(path.join(".."))?.sync_all()
        }
    }
}

/// A guard that, when dropped, transfers all of root's files under one path to another user.
///
/// That user can change the tree during the transfer, so the guard works through descriptors and follows no links.
pub struct Handover {
    /// The nearest directory above the path that already existed.
    dir: OwnedFd,
    /// The entry of `dir` that is the path, or leads to it.
    name: OsString,
    heir: User,
}

impl Handover {
    /// Call this before writing to `path`. The files go to the owner of `path`, or else to the owner of the nearest
    /// directory above it. Returns `None` unless this process runs as root, or if root owns both.
    pub fn of(path: &Path) -> Option<Self> {
        Self::like(path, path)
    }

    /// Like [`Self::of`], but prefers the owner of `model`.
    pub fn like(path: &Path, model: &Path) -> Option<Self> {
        if !User::of_this_process().is_root() {
            return None;
        }
        let path = std::path::absolute(path).ok()?;
        let (dir, name) = path.ancestors().find_map(|below| {
            let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
            let dir = rustix::fs::open(below.parent()?, flags, Mode::empty()).ok()?;
            Some((dir, below.file_name()?.to_owned()))
        })?;
        let around = fstat(&dir).ok()?;
        let mut owners = [rustix::fs::lstat(model).ok(), Some(around)].into_iter();
        let owner = owners.find_map(|found| found.filter(|it| it.st_uid != 0))?;
        let heir = User {
            id: owner.st_uid,
            group: owner.st_gid,
        };
        Some(Self { dir, name, heir })
    }

    /// Transfers the files that exist so far. Errors are ignored, because root can lack the right to change owners, as
    /// in a container, and files can disappear meanwhile.
    pub fn apply(&self) {
        self.give(&self.dir, &self.name, DEPTH_MAX).ok();
        fsync(&self.dir).ok();
    }

    fn give(&self, dir: &OwnedFd, name: &OsStr, depth: u32) -> io::Result<()> {
        if statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?.st_uid == 0 {
            let (user, group) = (Uid::from_raw(self.heir.id), Gid::from_raw(self.heir.group));
            chownat(
                dir,
                name,
                Some(user),
                Some(group),
                AtFlags::SYMLINK_NOFOLLOW,
            )?;
        }
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let (Ok(dir), 1..) = (openat(dir, name, flags, Mode::empty()), depth) else {
            return Ok(());
        };
        for entry in Dir::read_from(&dir)?.flatten() {
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                self.give(&dir, name, depth - 1).ok();
            }
        }
        Ok(())
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        self.apply();
    }
}
