//! A temporary directory for the members' data, which is removed when this process exits.
//!
//! A killed process can't clean up. So each process holds a lock in its directory, and the next one to start removes
//! the directories that aren't locked.

use super::terminal::say;
use anyhow::{Context, Result};
use quorate_base::env::{Disk, Env};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const NAME: &str = "quorate-dev-";
const LOCK: &str = "lock";

/// Dropping this removes the directory, so processes that write to it must have exited by then.
pub(super) struct Home {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    _lock: Box<dyn Send + Sync>,
}

impl Home {
    /// Creates the directory inside `among`, after removing abandoned ones from there.
    pub(super) fn make(env: &Env, among: &Path) -> Result<Self> {
        sweep(env.disk.as_ref(), among);
        loop {
            // Other users can write here too, so use a random name that they can't have created in advance.
            let path = among.join(format!("{NAME}{:016x}", env.randomness.next_u64()));
            let make = || env.disk.create_dir_all(&path);
            make().with_context(|| format!("cannot create a directory in {}", among.display()))?;
            let lock = path.join(LOCK);
            // Another process's sweep may have locked and removed the directory first. If so, try again.
            if let Ok(held) = env.disk.lock(&lock)
                && env.disk.exists(&lock)?
            {
                return Ok(Self {
                    path,
                    disk: env.disk.clone(),
                    _lock: held,
                });
            }
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        if let Err(error) = self.disk.remove_dir_all(&self.path) {
            say(&format!("cannot remove {}: {error}", self.path.display()));
        }
    }
}

/// Removes the directories that killed processes left behind. Those of other users can't be locked, so they stay.
fn sweep(disk: &dyn Disk, among: &Path) {
    let names = disk.list(among).unwrap_or_default();
    for name in names.iter().filter(|name| name.starts_with(NAME)) {
        let path = among.join(name);
        if let Ok(_lock) = disk.lock(&path.join(LOCK)) {
            // If this fails, the next sweep tries again.
            disk.remove_dir_all(&path).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_directory_is_removed_once_its_owner_is_gone() {
        let among = tempfile::tempdir().unwrap();
        let env = Env::real();
        let first = Home::make(&env, among.path()).unwrap();
        let left = among.path().join("quorate-dev-1");
        std::fs::create_dir(&left).unwrap();
        let others = among.path().join("quorate-other");
        std::fs::create_dir(&others).unwrap();
        let second = Home::make(&env, among.path()).unwrap();
        assert!(first.path().exists() && second.path().exists() && others.exists());
        assert!(!left.exists());
        let path = first.path().to_owned();
        drop(first);
        assert!(!path.exists() && second.path().exists());
    }
}
