//! The directory that holds the current state.
//!
//! The file `state.current` holds its name. Installing a snapshot opens the new directory first and
//! then replaces that file atomically, so a crash leaves either the complete old state or the
//! complete new one.

use quorate_base::canary::{Canary, planted};
use quorate_base::env::disk::{read_unless_damaged, write_file_durably};
use quorate_base::env::{Disk, LostFile};
use quorate_base::layout::Layout;
use quorate_base::types::Position;
use quorate_base::witness::{self, Fact, Promise};
use quorate_store::mvcc::Store;
use quorate_store::state_machine::{StateMachine, StateOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CURRENT: &str = Layout::CurrentState.name();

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

    pub fn lacks_hard_links(&self) -> bool {
        self.options.engine.lacks_hard_links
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
        match Store::check_format(&self.current_or_first()?) {
            Err(error) if error.is_newer_format() => Err(io::Error::other(error)),
            // Opening the state reports anything else.
            _ => Ok(()),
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
        witness::note(Fact::Promised(Promise::State));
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

    /// Makes sure that a restart finds `store`, by copying it if it has lost files. Returns the last durably applied
    /// entry. The store must not be written to during this call. Blocks.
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
        // A start removes this directory if the copy is interrupted.
        let dir = self.member_dir.join(Layout::Snapshots).join("tmp-saving");
        if let Err(error) = store.copy_rows(&dir) {
            self.disk.remove_dir_all(&dir).ok();
            return Err(io::Error::other(error));
        }
        self.disk.rename(&dir, &self.member_dir.join(&name))?;
        self.disk.sync_dir(&self.member_dir)?;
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

    /// The directory that [`Self::open`] would use.
    pub fn current_or_first(&self) -> io::Result<PathBuf> {
        Ok(self
            .member_dir
            .join(self.current()?.unwrap_or_else(|| state_name(1))))
    }

    /// Writes `state.current` again if it is damaged, and returns whether it was.
    pub fn mend(&self) -> io::Result<bool> {
        // Read the file before and after listing the directories, so that a concurrent install doesn't look like
        // damage.
        let (named, current) = (self.named()?, self.current()?);
        match current.filter(|it| Some(it) != named.as_ref()) {
            Some(current) if self.named()? == named => self.set_current(&current).map(|()| true),
            _ => Ok(false),
        }
    }

    /// The name of the current state directory. If `state.current` names no existing directory, this is the newest one.
    /// That is safe, because a directory gets its name only once it is complete.
    fn current(&self) -> io::Result<Option<String>> {
        let named = self.named()?;
        if !self.disk.exists(&self.member_dir)? {
            return Ok(named);
        }
        let names = self.disk.list(&self.member_dir)?.into_iter();
        let states = names.filter(|it| state_number(it).is_some());
        let best = states.max_by_key(|it| (Some(it) == named.as_ref(), state_number(it)));
        Ok(best.or(named))
    }

    fn named(&self) -> io::Result<Option<String>> {
        let bytes = read_unless_damaged(self.disk.as_ref(), &self.member_dir.join(CURRENT))?;
        let name = String::from_utf8_lossy(&bytes.unwrap_or_default())
            .trim()
            .to_owned();
        Ok(state_number(&name).map(|_| name))
    }

    fn set_current(&self, name: &str) -> io::Result<()> {
        let path = self.member_dir.join(CURRENT);
        write_file_durably(self.disk.as_ref(), &path, format!("{name}\n").as_bytes())
    }
}

fn state_name(number: u64) -> String {
    format!("{}{number:06}", Layout::State.name())
}

fn state_number(name: &str) -> Option<u64> {
    name.strip_prefix(Layout::State.name())?.parse().ok()
}
