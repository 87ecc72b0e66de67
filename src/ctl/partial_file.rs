//! The temporary file of an unfinished download. Each download gets its own file, because two downloads to the same
//! destination can run at once, for example from cron.

use quorate_base::env::{Disk, DiskFile, Env};
use quorate_node::data_dir::sync_parent;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A guard that deletes the unfinished file when dropped, including when a timeout or a signal cancels the download.
pub(super) struct Partial {
    disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    is_kept: bool,
    /// Tells other downloads that the file is in use. `None` on a file system without locks.
    _lock: Option<Box<dyn Send + Sync>>,
}

pub(super) fn part(destination: &Path, infix: &str) -> PathBuf {
    let mut part = destination.as_os_str().to_owned();
    part.push(format!("{infix}.part"));
    part.into()
}

impl Partial {
    pub(super) fn create(env: &Env, destination: &Path) -> io::Result<(Self, Box<dyn DiskFile>)> {
        let (disk, mut path) = (Arc::clone(&env.disk), part(destination, ""));
        // An unlocked file was left by a killed download, so delete it. The exception is an empty file, which a running
        // download may have just created and not locked yet.
        if disk.exists(&path)?
            && let Ok(_lock) = disk.lock(&path)
            && disk.file_bytes(&path)? > 0
        {
            disk.remove_file(&path)?;
        }
        let file = match disk.create(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                path = part(destination, &format!(".{:x}", env.randomness.next_u64()));
                disk.create(&path)?
            }
            created => created?,
        };
        let partial = Self {
            _lock: disk.lock(&path).ok(),
            disk,
            path,
            is_kept: false,
        };
        Ok((partial, file))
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
}
