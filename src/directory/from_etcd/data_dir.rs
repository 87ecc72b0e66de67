//! The data directory of an etcd that has stopped.

use super::replay::{Tail, replay};
use crate::staging::Filled;
use anyhow::{Context, bail, ensure};
use quorate_base::env::Disk;
use quorate_base::sha256::Sha256;
use quorate_base::types::{Position, Revision};
use quorate_etcd_files::bbolt::Database;
use quorate_etcd_files::contents::Contents;
use quorate_etcd_files::log::{self, OldKeys, Survivors};
use quorate_etcd_files::{self as etcd, Imported};
use quorate_store::backup::Report;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A file lock that keeps etcd and other Quorate processes out of the directory.
type Lock = Box<dyn Send + Sync>;

/// An etcd data directory, locked for the lifetime of this value. It is never modified.
pub struct EtcdDataDir {
    disk: Arc<dyn Disk>,
    database: PathBuf,
    /// The index of the last log entry that was applied to the database.
    applied: u64,
    /// The old cluster's member count according to the database. Some etcd versions leave removed members in it.
    pub members: usize,
    survivors: Survivors,
    _lock: Option<Lock>,
}

/// The data that was imported from etcd.
#[derive(Clone, Debug, PartialEq)]
pub struct Moved {
    /// What was imported from etcd's database.
    pub imported: Imported,
    /// What was replayed from etcd's log, if the log had entries that were missing from the database.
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

impl EtcdDataDir {
    /// Opens and locks the directory. Fails if etcd is still running on it.
    ///
    /// `wal_dir` is the log's location if it is outside the directory. Keys of the v2 API aren't imported, so this
    /// fails if there are any, unless `leave_old_keys` is set.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        wal_dir: Option<&Path>,
        leave_old_keys: bool,
    ) -> anyhow::Result<Self> {
        let database = dir.join("member/snap/db");
        let lock = lock(disk.as_ref(), dir, &database)?;
        let (applied, members) = read_database_info(disk.as_ref(), &database)?;
        let snap = dir.join("member/snap");
        let wal = wal_dir.map_or_else(|| dir.join("member/wal"), Path::to_owned);
        let (written_at, old_keys) = OldKeys::read(disk.as_ref(), &snap)?.unwrap_or_default();
        let from = applied.min(written_at);
        let survivors = match Survivors::read(disk.as_ref(), &wal, from) {
            // Newer etcd versions no longer write v2 snapshot files, so the log may not reach back to the last such
            // file (`written_at`).
            Err(log::Error::Gap { .. }) if from < applied => {
                Survivors::read(disk.as_ref(), &wal, applied)
            }
            read => read,
        }?;
        let mut etcd_dir = Self {
            disk,
            database,
            applied,
            members,
            survivors,
            _lock: lock,
        };
        etcd_dir.use_received_database(&snap)?;
        let (end, applied) = (etcd_dir.survivors.end.index, etcd_dir.applied);
        ensure!(
            end >= applied,
            "the log in {} ends at entry {end}, but the database goes up to {applied}: they do \
             not belong together",
            wal.display()
        );
        let old_keys = etcd_dir.old_keys(old_keys, written_at)?;
        if let Some(example) = old_keys.example.filter(|_| !leave_old_keys) {
            bail!(
                "{} has {} v2 API keys, such as {example:?}, which are not in its database and \
                 would be left behind; use `quorate snapshot restore --leave-v2-keys` to restore \
                 the other keys",
                dir.display(),
                old_keys.count
            );
        }
        Ok(etcd_dir)
    }

    /// The ID of the etcd cluster.
    pub fn cluster(&self) -> u64 {
        self.survivors.owner.cluster
    }

    /// The position of the last entry in this member's log. The member with the highest position in its cluster has
    /// every acknowledged write.
    pub fn end(&self) -> Position {
        self.survivors.end
    }

    /// Switches to a database that etcd had received from its leader but not yet installed, if there is one.
    fn use_received_database(&mut self, snap: &Path) -> anyhow::Result<()> {
        let received = snap.join(format!("{:016x}.snap.db", self.survivors.snapshot));
        if self.survivors.snapshot > self.applied && self.disk.exists(&received)? {
            (self.applied, self.members) = read_database_info(self.disk.as_ref(), &received)?;
            self.database = received;
        }
        Ok(())
    }

    /// Brings `keys`, the v2 keys as of entry `written_at`, up to date with the later requests in the log. As a side
    /// effect, this checks that every entry that the replay will need is readable.
    fn old_keys(&self, mut keys: OldKeys, written_at: u64) -> anyhow::Result<OldKeys> {
        let after = written_at.max(self.survivors.begins()).min(self.applied);
        let mut entries = self.survivors.entries(self.disk.as_ref(), after)?;
        while let Some(entry) = entries.next_entry()? {
            if let log::EntryBody::Old(request) = &entry.body {
                keys.add(request);
            }
        }
        Ok(keys)
    }

    /// Converts the data into a new member's state, in the directory `state`.
    pub fn fill(&self, state: &Path, report: Report<'_>) -> anyhow::Result<Filled<Moved>> {
        let file = self.disk.open_to_read(&self.database)?;
        let mut writer = etcd::empty_store(state)?;
        let (imported, sha256) = etcd::import(file.as_ref(), false, &mut writer, report)?;
        drop(writer);
        let mut entries = self.survivors.entries(self.disk.as_ref(), self.applied)?;
        let tail = replay(&mut entries, state, &imported.contents.alarms)?;
        let mut contents = Sha256::new();
        contents.update(&sha256);
        if tail.is_some() {
            contents.update(&self.end().term.to_be_bytes());
            contents.update(&self.end().index.to_be_bytes());
        }
        Ok(Filled {
            contents: contents.finalize(),
            is_from_etcd: true,
            as_of_ms: None,
            previous_ms: None,
            held_level: None,
            revocations: imported.contents.revocations.clone(),
            what: Moved { imported, tail },
        })
    }
}

/// Takes the same file lock that etcd holds while it runs.
fn lock(disk: &dyn Disk, dir: &Path, database: &Path) -> anyhow::Result<Option<Lock>> {
    let shown = dir.display();
    ensure!(
        disk.exists(database).unwrap_or(false),
        "{shown} is not an etcd data directory: it has no {}",
        database.display()
    );
    match disk.lock(database) {
        Ok(lock) => Ok(Some(lock)),
        // etcd can't be running on a read-only file system.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            bail!("{shown} is in use: stop the running etcd process with SIGTERM")
        }
        Err(error) => Err(error).with_context(|| format!("cannot lock {}", database.display())),
    }
}

/// Returns a database's applied index and member count.
fn read_database_info(disk: &dyn Disk, database: &Path) -> anyhow::Result<(u64, usize)> {
    let read = || -> anyhow::Result<_> {
        let file = disk.open_to_read(database)?;
        let database = Database::open(file.as_ref(), file.len()?)?;
        let contents = Contents::read(&database)?;
        Ok((contents.applied, contents.members))
    };
    read().with_context(|| database.display().to_string())
}
