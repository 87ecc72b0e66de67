//! The temporary file of an unfinished download. Each download gets its own file, because two downloads to the same
//! destination can run at once, for example from cron.
//!
//! A download locks its file, so an unlocked file was left behind by a download that was killed. Only the holder of the
//! lock removes or renames a file.

use quorate_base::env::{Disk, DiskFile, Env};
use quorate_directory::data_dir::sync_parent;
use rustix::fs::{FlockOperation, flock, fstat};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const ATTEMPTS_MAX: usize = 8;

/// A guard that deletes the unfinished file when dropped, including when a timeout or a signal cancels the download.
pub(super) struct Partial {
    disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    is_kept: bool,
    /// Tells other downloads that the file is in use. `None` on a file system without locks.
    _lock: Option<OwnedFd>,
}

pub(super) fn part(destination: &Path, infix: &str) -> PathBuf {
    let mut part = destination.as_os_str().to_owned();
    part.push(format!("{infix}.part"));
    part.into()
}

/// Removes the unfinished files that killed downloads have left in `dir`. `is_ours` gets each name without `.part`.
/// Errors are ignored, because a file that can't be removed must not prevent the next backup.
pub fn remove_abandoned(disk: &dyn Disk, dir: &Path, is_ours: impl Fn(&str) -> bool) {
    for name in disk.list(dir).unwrap_or_default() {
        let path = dir.join(&name);
        if name.strip_suffix(".part").is_some_and(&is_ours)
            && let Ok(file) = disk.open(&path)
            && let Ok(_lock) = lock(disk, &path, file.as_ref())
        {
            disk.remove_file(&path).unwrap_or_default();
        }
    }
}

/// Locks an open file. Fails with `WouldBlock` if another process has the lock, or if `path` no longer names the file.
fn lock(disk: &dyn Disk, path: &Path, file: &dyn DiskFile) -> io::Result<OwnedFd> {
    let descriptor = file.descriptor().ok_or(ErrorKind::Unsupported)?;
    let lock = descriptor.try_clone_to_owned()?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
    let own = fstat(&lock)?;
    match disk.file_id(path) {
        Ok(id) if id == Some((own.st_dev, own.st_ino)) => Ok(lock),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(_) | Err(_) => Err(ErrorKind::WouldBlock.into()),
    }
}

/// Whether `stem` is `destination`, with or without the random infix of a concurrent download.
fn is_download_of(destination: &str, stem: &str) -> bool {
    // Only a long number counts as the random infix. A short one can be part of another backup's name, as in
    // `backup.20260101`.
    let is_random = |it: &str| it.len() > 12 && u64::from_str_radix(it, 16).is_ok();
    stem.strip_prefix(destination)
        .is_some_and(|rest| rest.is_empty() || rest.strip_prefix('.').is_some_and(is_random))
}

impl Partial {
    pub(super) fn create(env: &Env, destination: &Path) -> io::Result<(Self, Box<dyn DiskFile>)> {
        let (disk, mut path) = (Arc::clone(&env.disk), part(destination, ""));
        let name = destination.file_name().unwrap_or_default();
        let dir = destination.parent().filter(|it| *it != Path::new(""));
        remove_abandoned(&*disk, dir.unwrap_or(Path::new(".")), |stem| {
            is_download_of(&name.to_string_lossy(), stem)
        });
        for _ in 0..ATTEMPTS_MAX {
            match disk.create(&path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
                Ok(file) => match lock(&*disk, &path, file.as_ref()) {
                    // Another download mistook the new file for an abandoned one, so try another name.
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    locked => {
                        let partial = Self {
                            _lock: locked.ok(),
                            disk,
                            path,
                            is_kept: false,
                        };
                        return Ok((partial, file));
                    }
                },
            }
            path = part(destination, &format!(".{:016x}", env.randomness.next_u64()));
        }
        Err(ErrorKind::WouldBlock.into())
    }

    pub(super) fn keep_as(&mut self, destination: &Path) -> io::Result<()> {
        self.disk.rename(&self.path, destination)?;
        self.is_kept = true;
        sync_parent(&*self.disk, destination)
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if !self.is_kept {
            self.disk.remove_file(&self.path).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_downloads_keep_their_own_bytes_and_clear_a_leftover() {
        let (env, dir) = (Env::real(), tempfile::tempdir().unwrap());
        let backup = dir.path().join("backup");
        let leftover = env.disk.create(&part(&backup, "")).unwrap();
        leftover.write_all_at(b"killed", 0).unwrap();
        let (mut first, file) = Partial::create(&env, &backup).unwrap();
        file.write_all_at(b"good", 0).unwrap();
        let second = Partial::create(&env, &backup).unwrap();
        first.keep_as(&backup).unwrap();
        let (third, _) = Partial::create(&env, &backup).unwrap();
        drop((first, second));
        assert_eq!(
            env.disk.list(dir.path()).unwrap(),
            ["backup", "backup.part"]
        );
        drop(third);
        assert_eq!(env.disk.file_bytes(&backup).unwrap(), 4);
    }

    #[test]
    fn download_removes_every_abandoned_part_of_its_destination_and_nothing_else() {
        let (env, dir) = (Env::real(), tempfile::tempdir().unwrap());
        let others = ["backup.1.part", "backup.old", "backup2.part", "movie.part"];
        for name in others.iter().chain(&["backup.part"]) {
            env.disk.create(&dir.path().join(name)).unwrap();
        }
        let killed = dir.path().join("backup.9e3779b97f4a7c15.part");
        let killed = env.disk.create(&killed).unwrap();
        killed.write_all_at(b"data", 0).unwrap();
        drop(Partial::create(&env, &dir.path().join("backup")).unwrap());
        assert_eq!(env.disk.list(dir.path()).unwrap(), others);
    }
}
