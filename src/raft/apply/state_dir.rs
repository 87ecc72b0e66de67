//! The directory that holds the current state.
//!
//! The file `state.current` holds its name. Installing a snapshot opens the new directory first and
//! then replaces that file atomically, so a crash leaves either the complete old state or the
//! complete new one.

use quorate_base::canary::{Canary, planted};
use quorate_base::env::disk::{read_file, write_file_durably};
use quorate_base::env::{Disk, LostFile};
use quorate_base::types::Position;
use quorate_store::mvcc::Store;
use quorate_store::state_machine::{StateMachine, StateOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CURRENT: &str = "state.current";

pub struct StateDir {
    member_dir: PathBuf,
    disk: Arc<dyn Disk>,
    options: StateOptions,
}

impl StateDir {
    pub fn new(member_dir: PathBuf, disk: Arc<dyn Disk>, options: StateOptions) -> Self {
        Self {
            member_dir,
            disk,
            options,
        }
    }

    /// Opens the current state, or a new empty one. Removes what an interrupted install left
    /// behind.
    pub fn open(&self) -> io::Result<StateMachine> {
        let (name, is_new) = match self.current()? {
            Some(name) => (name, false),
            None => {
                let first = state_name(1);
                self.set_current(&first)?;
                (first, true)
            }
        };
        let is_current = |number| state_number(&name) == Some(number);
        self.remove_all_but(is_current, |dir| self.disk.remove_dir_all(dir));
        let machine = self.open_machine(&self.member_dir.join(&name))?;
        if is_new {
            self.disk.sync_dir(&self.member_dir)?;
        }
        Ok(machine)
    }

    /// Creates the first state directory, empty, and makes it the current one. A restore then fills
    /// it.
    pub fn first(&self) -> io::Result<PathBuf> {
        let name = state_name(1);
        let dir = self.member_dir.join(&name);
        self.disk.create_dir_all(&dir)?;
        self.set_current(&name)?;
        Ok(dir)
    }

    /// Counts the SST files of the current state. The engine keeps all of them open.
    pub fn tables(&self) -> io::Result<usize> {
        let Some(dir) = self.current()?.map(|name| self.member_dir.join(name)) else {
            return Ok(0);
        };
        if !self.disk.exists(&dir)? {
            return Ok(0);
        }
        let names = self.disk.list(&dir)?;
        Ok(names.iter().filter(|name| name.ends_with(".sst")).count())
    }

    /// Fails if the state has a newer format. Modifies nothing.
    pub fn check_format(&self) -> io::Result<()> {
        match self.current()? {
            Some(name) => {
                Store::check_format(&self.member_dir.join(name)).map_err(io::Error::other)
            }
            None => Ok(()),
        }
    }

    pub fn open_machine(&self, dir: &Path) -> io::Result<StateMachine> {
        StateMachine::open(dir, &self.options).map_err(io::Error::other)
    }

    /// Moves `data` into place, opens it with `open`, and only then makes it the current one.
    pub fn replace(
        &self,
        data: &Path,
        open: impl FnOnce(&Path) -> io::Result<StateMachine>,
    ) -> io::Result<StateMachine> {
        let name = self.unused_name("")?;
        let dir = self.member_dir.join(&name);
        self.disk.rename(data, &dir)?;
        self.disk.sync_dir(&self.member_dir)?;
        // Planted bug: the snapshot arrives without the auth data.
        if planted(Canary::SnapshotWithoutAuth) {
            Store::remove_auth(&dir, &self.options).map_err(io::Error::other)?;
        }
        let machine = open(&dir)?;
        self.set_current(&name)?;
        Ok(machine)
    }

    /// A name with a higher number than `open` and every state directory on disk, because removing an old one may have
    /// failed.
    fn unused_name(&self, open: &str) -> io::Result<String> {
        let names = self.disk.list(&self.member_dir)?;
        let names = names.iter().map(String::as_str).chain([open]);
        Ok(state_name(
            names.filter_map(state_number).max().unwrap_or(0) + 1,
        ))
    }

    /// Checks that a restart would find `store`. Blocks.
    pub fn check_files(&self, store: &Store) -> Result<(), LostFile> {
        self.check_current()?;
        store.check_files()
    }

    fn check_current(&self) -> Result<(), LostFile> {
        let (path, bytes) = (self.member_dir.join(CURRENT), state_name(1).len());
        LostFile::check_length(self.disk.as_ref(), &path, bytes as u64).map(drop)
    }

    /// Makes sure that a restart finds `store`, by copying it if it has lost files. Returns the last entry that the
    /// restart won't have to apply. Nothing may be writing to the store. Blocks.
    pub fn save(&self, store: &Store) -> io::Result<Option<Position>> {
        let open = store
            .dir()
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        if store.check_files().is_ok() {
            if self.check_current().is_err() {
                self.set_current(&open)?;
            }
            return store.durable_applied().map_err(io::Error::other);
        }
        let (name, applied) = (self.unused_name(&open)?, store.applied());
        let dir = self.member_dir.join(&name);
        if let Err(error) = store.copy_rows(&dir) {
            self.disk.remove_dir_all(&dir).ok();
            return Err(io::Error::other(error));
        }
        self.set_current(&name)?;
        Ok(applied)
    }

    /// Removes the states that are older than the current one. The next call retries any that fail.
    pub fn remove_old(&self, remove: impl Fn(&Path) -> io::Result<()>) {
        // A state that is being installed concurrently has a higher number, so it is kept.
        match self.current() {
            Ok(current) => {
                let current = current.as_deref().and_then(state_number).unwrap_or(0);
                self.remove_all_but(|number| number >= current, remove);
            }
            Err(error) => tracing::warn!(%error, "cannot remove old state directories"),
        }
    }

    fn remove_all_but(
        &self,
        keeps: impl Fn(u64) -> bool,
        remove: impl Fn(&Path) -> io::Result<()>,
    ) {
        let names = self.disk.list(&self.member_dir).unwrap_or_default();
        for name in names {
            if state_number(&name).is_none_or(&keeps) {
                continue;
            }
            if let Err(error) = remove(&self.member_dir.join(&name)) {
                tracing::warn!(name, %error, "cannot remove old state yet");
            }
        }
    }

    /// The directory of the current state, if there is one.
    pub fn current_dir(&self) -> io::Result<Option<PathBuf>> {
        Ok(self.current()?.map(|name| self.member_dir.join(name)))
    }

    fn current(&self) -> io::Result<Option<String>> {
        let Some(bytes) = read_file(self.disk.as_ref(), &self.member_dir.join(CURRENT))? else {
            return Ok(None);
        };
        let name = String::from_utf8(bytes).map_err(io::Error::other)?;
        let name = name.trim().to_owned();
        if state_number(&name).is_none() {
            return Err(io::Error::other(format!(
                "{CURRENT} does not name a state directory: {name:?}"
            )));
        }
        Ok(Some(name))
    }

    fn set_current(&self, name: &str) -> io::Result<()> {
        let path = self.member_dir.join(CURRENT);
        write_file_durably(self.disk.as_ref(), &path, format!("{name}\n").as_bytes())
    }
}

fn state_name(number: u64) -> String {
    format!("state-{number:06}")
}

fn state_number(name: &str) -> Option<u64> {
    name.strip_prefix("state-")?.parse().ok()
}
