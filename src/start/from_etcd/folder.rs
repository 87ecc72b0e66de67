//! The data directory of an etcd that has stopped.

use super::replay::{Tail, replay};
use crate::backup::Report;
use crate::backup::etcd::contents::Contents;
use crate::backup::etcd::log::{self, History, OldKeys};
use crate::backup::etcd::{self, Imported};
use crate::bbolt::Database;
use crate::env::Disk;
use crate::mvcc::Writer;
use crate::sha256::Sha256;
use crate::start::staging::Filled;
use crate::state_machine::StateOptions;
use crate::types::{Position, Revision};
use anyhow::{Context, bail, ensure};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Keeps etcd away from its folder, and other programs like this one.
type Lock = Box<dyn Send + Sync>;

/// A folder that nobody else uses as long as this value lives. Nothing in it is changed.
pub struct Folder {
    disk: Arc<dyn Disk>,
    database: PathBuf,
    /// The last entry of the log that is in the database.
    applied: u64,
    /// Of the old cluster, as the database has them: some versions of etcd have left old ones there.
    pub members: usize,
    history: History,
    _lock: Option<Lock>,
}

/// What was taken over.
#[derive(Clone, Debug, PartialEq)]
pub struct Moved {
    /// From the database.
    pub imported: Imported,
    /// From the log, if the database lacked something.
    pub tail: Option<Tail>,
}

impl Moved {
    /// Revision, live keys and HashKV of the new state.
    pub fn outcome(&self) -> (Revision, u64, u32) {
        let Imported {
            revision,
            keys,
            hash,
            ..
        } = &self.imported;
        match &self.tail {
            Some(tail) => (tail.revision, tail.keys, tail.hash),
            None => (*revision, *keys, hash.hash),
        }
    }
}

impl Folder {
    /// `wal_dir`: where the log is, if it is not in the folder. Keys of the v2 API stay behind, so that there are none is a
    /// condition unless `leave_old_keys`.
    ///
    /// # Errors
    /// One sentence: etcd runs, or something is missing or damaged.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        wal_dir: Option<&Path>,
        leave_old_keys: bool,
    ) -> anyhow::Result<Self> {
        let database = dir.join("member/snap/db");
        let lock = lock(disk.as_ref(), dir, &database)?;
        let (applied, members) = look_into(disk.as_ref(), &database)?;
        let snap = dir.join("member/snap");
        let wal = wal_dir.map_or_else(|| dir.join("member/wal"), Path::to_owned);
        let (written_at, old_keys) = OldKeys::read(disk.as_ref(), &snap)?.unwrap_or_default();
        let from = applied.min(written_at);
        let history = match History::read(disk.as_ref(), &wal, from) {
            // New versions of etcd write no such files, and an old one says nothing.
            Err(log::Error::Gap { .. }) if from < applied => {
                History::read(disk.as_ref(), &wal, applied)
            }
            read => read,
        }?;
        let mut folder = Self {
            disk,
            database,
            applied,
            members,
            history,
            _lock: lock,
        };
        folder.look_for_received(&snap)?;
        let (end, applied) = (folder.history.end.index, folder.applied);
        ensure!(
            end >= applied,
            "the log in {} ends at entry {end}, but the database goes up to {applied}: they do \
             not belong together",
            wal.display()
        );
        let old_keys = folder.old_keys(old_keys, written_at)?;
        if let Some(example) = old_keys.example.filter(|_| !leave_old_keys) {
            bail!(
                "{} has {} v2 API keys, such as {example:?}, which are not in its database and \
                 would be left behind; use `quorate snapshot restore --leave-v2-keys` to restore \
                 the other keys",
                dir.display(),
                old_keys.count
            );
        }
        Ok(folder)
    }

    /// Of which cluster the etcd was.
    pub fn cluster(&self) -> u64 {
        self.history.owner.cluster
    }

    /// The end of its log: of several members of a cluster the one with the greatest has everything.
    pub fn end(&self) -> Position {
        self.history.end
    }

    /// A database that came from the leader and has not taken the old one's place yet.
    fn look_for_received(&mut self, snap: &Path) -> anyhow::Result<()> {
        let received = snap.join(format!("{:016x}.snap.db", self.history.snapshot));
        if self.history.snapshot > self.applied && self.disk.exists(&received)? {
            (self.applied, self.members) = look_into(self.disk.as_ref(), &received)?;
            self.database = received;
        }
        Ok(())
    }

    /// Adds what the log says to what was there at the entry `written_at`. Goes through all entries that will be needed.
    fn old_keys(&self, mut keys: OldKeys, written_at: u64) -> anyhow::Result<OldKeys> {
        let after = written_at.max(self.history.begins()).min(self.applied);
        let mut entries = self.history.entries(self.disk.as_ref(), after)?;
        while let Some(entry) = entries.next_entry()? {
            if let log::EntryBody::Old(request) = &entry.body {
                keys.add(request);
            }
        }
        Ok(keys)
    }

    /// Makes the state of a new member of it.
    pub fn fill(&self, state: &Path, report: Report<'_>) -> anyhow::Result<Filled<Moved>> {
        let file = self.disk.open_to_read(&self.database)?;
        let mut writer = Writer::open(state, &StateOptions::filling())?;
        let (imported, sha256) = etcd::import(file.as_ref(), false, &mut writer, report)?;
        drop(writer);
        let mut entries = self.history.entries(self.disk.as_ref(), self.applied)?;
        let tail = replay(&mut entries, state, &imported.contents.alarms)?;
        let mut contents = Sha256::new();
        contents.update(&sha256);
        if tail.is_some() {
            contents.update(&self.end().term.to_be_bytes());
            contents.update(&self.end().index.to_be_bytes());
        }
        Ok(Filled {
            contents: contents.finalize(),
            is_checked: true,
            what: Moved { imported, tail },
        })
    }
}

/// etcd holds this very lock while it runs.
fn lock(disk: &dyn Disk, dir: &Path, database: &Path) -> anyhow::Result<Option<Lock>> {
    let shown = dir.display();
    ensure!(
        disk.exists(database).unwrap_or(false),
        "{shown} is not an etcd data directory: it has no {}",
        database.display()
    );
    match disk.lock(database) {
        Ok(lock) => Ok(Some(lock)),
        // Nobody writes there.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            bail!("{shown} is in use: stop the running etcd process with SIGTERM")
        }
        Err(error) => Err(error).with_context(|| format!("cannot lock {}", database.display())),
    }
}

/// The last log entry that is in a database, and how many members it names.
fn look_into(disk: &dyn Disk, database: &Path) -> anyhow::Result<(u64, usize)> {
    let read = || -> anyhow::Result<_> {
        let file = disk.open_to_read(database)?;
        let database = Database::open(file.as_ref(), file.len()?)?;
        let contents = Contents::read(&database)?;
        Ok((contents.applied, contents.members))
    };
    read().with_context(|| database.display().to_string())
}
