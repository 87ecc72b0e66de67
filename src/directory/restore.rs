//! Turns a snapshot file into an initial member's data directory. Every member of the new cluster restores the same
//! file.

use super::staging::{Bump, Staging, revision_of};
pub use super::staging::{Filled, Made};
use crate::data_dir::sync_parent;
use crate::{InitialCluster, NewCluster};
use anyhow::{Context, ensure};
use quorate_archive::revisions::provisional;
use quorate_base::config::Config;
use quorate_base::env::private::Handover;
use quorate_base::env::{Disk, DiskFile, Env, disk};
use quorate_base::layout::Layout;
use quorate_base::memory::Budget;
use quorate_base::tls::KeptRevocations;
use quorate_base::types::Revision;
use quorate_etcd_files::{self as etcd, EtcdError, Export, HashKv, Imported};
use quorate_store::backup::read::{self, BackupError, Sink, Verified};
use quorate_store::backup::{Report, Summary};
use quorate_store::mvcc::HeldView;
use quorate_store::mvcc::hash::hash_kv::Abandoned;
use quorate_store::state_machine::{StateOptions, Writer};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How a backup is restored.
#[derive(Clone, Debug)]
pub struct Restore {
    pub backup: PathBuf,
    /// The new member's name, data directory, initial cluster and token.
    pub config: Config,
    pub skip_hash_check: bool,
    /// The [least](Bump::AtLeast) amount to add to the revision.
    pub bump_revision: Revision,
    /// Accepts a rescued backup that may have missed `auth enable`.
    pub is_without_auth: bool,
}

impl Restore {
    fn check_auth(&self, disk: &dyn Disk) -> anyhow::Result<()> {
        match self.is_without_auth {
            true => Ok(()),
            false => check_auth(disk, &self.backup, "restore it"),
        }
    }
}

/// Fails if restoring the backup could expose data that needed a login. The error advises running a step again with
/// `--without-auth`. `repeat` is that step, such as "restore it".
fn check_auth(disk: &dyn Disk, backup: &Path, repeat: &str) -> anyhow::Result<()> {
    // The restore itself reports a file that can't be read.
    let file = disk.open_to_read(backup);
    ensure!(
        !file.is_ok_and(|it| etcd::contents::is_auth_unknown(&*it).unwrap_or(false)),
        "{} has authentication off, but comes from a rescue that may have missed `auth enable`; if the cluster had no \
         users, {repeat} with --without-auth, and otherwise repeat the rescue with --enable-auth",
        backup.display()
    );
    Ok(())
}

/// The result of restoring a file. For a backup in etcd's format, it also describes the imported data.
pub type Restored = Made<Option<Imported>>;

/// `quorate snapshot restore FILE`. Blocking. If the backup is unusable, the data directory is left as it was.
pub fn restore(plan: &Restore, env: &Env, report: Report<'_>) -> anyhow::Result<Restored> {
    let revoked = KeptRevocations::default();
    restore_with_bump(plan, &revoked, |_| Ok(plan.bump_revision), env, report)
}

/// Like [`restore`], but the function `bump` replaces the plan's bump. It is called with the backup's revision, once
/// the backup and the data directory have proved usable. The member keeps `revoked` as well as the backup's revocations.
pub fn restore_with_bump(
    plan: &Restore,
    revoked: &KeptRevocations,
    bump: impl FnOnce(Revision) -> anyhow::Result<Revision>,
    env: &Env,
    report: Report<'_>,
) -> anyhow::Result<Restored> {
    let disk = env.disk.as_ref();
    plan.check_auth(disk)?;
    let read = |state: &Path| {
        let mut filled = fill(disk, &plan.backup, !plan.skip_hash_check, state, report)?;
        if let Some(text) = revoked.text() {
            filled.revocations.add_text(text.as_bytes());
        }
        anyhow::Ok(filled)
    };
    make_as(
        &plan.config,
        |_, state| bump(revision_of(state)?).map(Bump::AtLeast),
        env,
        read,
    )
}

/// Whether etcd itself wrote this snapshot. Restoring it is a migration, in which watchers expect to resume, so it keeps
/// its revisions. The restore itself reports a file that can't be read.
pub fn is_written_by_etcd(disk: &dyn Disk, backup: &Path) -> bool {
    let read = || -> Result<_, EtcdError> {
        let file = disk.open_to_read(backup).map_err(etcd::bbolt::Error::Io)?;
        etcd::contents::Contents::read(&etcd::open(file.as_ref())?)
    };
    // Quorate's files have no position in etcd's log.
    read().is_ok_and(|it| it.applied > 0)
}

/// Restores a snapshot during startup, for the Helm chart's `startFromSnapshot`. `archived` is the highest revision that
/// the archive knows of. Returns the first revision. Blocking.
pub fn at_start(
    (backup, data_dir): (&Path, &Path),
    new_cluster: &NewCluster,
    archived: Revision,
    keeps_revisions: bool,
    env: &Env,
    report: Report<'_>,
) -> anyhow::Result<Revision> {
    let (disk, member_dir) = (env.disk.as_ref(), data_dir.join(Layout::Member));
    ensure!(
        !disk.exists(&member_dir)?,
        "{} exists",
        member_dir.display()
    );
    let staging = Staging::open(data_dir, env)?;
    check_auth(disk, backup, "repeat the rescue")?;
    let is_migration = archived == 0 && is_written_by_etcd(disk, backup);
    let is_kept = keeps_revisions || is_migration;
    let read = |state: &Path| fill(disk, backup, true, state, report);
    let bump = |_: &Option<Imported>, state: &Path| {
        let revision = revision_of(state)?;
        let bump = provisional(archived.max(revision)) - revision;
        anyhow::Ok(Bump::AtLeast(if is_kept { 0 } else { bump }))
    };
    let made = staging.build(new_cluster, bump, None, read)?;
    staging.install()?;
    sync_parent(disk, data_dir)?;
    Ok(made.revision)
}

/// Creates an initial member in an empty data directory. `fill` writes the state into the directory it is given.
/// Blocking.
///
/// If `fill` fails, the data directory is left as it was.
pub fn make<T>(
    config: &Config,
    bump_revision: Revision,
    env: &Env,
    fill: impl FnOnce(&Path) -> anyhow::Result<Filled<T>>,
) -> anyhow::Result<Made<T>> {
    make_as(config, |_, _| Ok(Bump::Exactly(bump_revision)), env, fill)
}

/// Like [`make`], but `bump` returns the [least](Bump::AtLeast) amount to add to the revision that `fill` has restored.
pub fn make_with_bump<T>(
    config: &Config,
    bump: impl FnOnce(&T) -> anyhow::Result<Revision>,
    env: &Env,
    fill: impl FnOnce(&Path) -> anyhow::Result<Filled<T>>,
) -> anyhow::Result<Made<T>> {
    make_as(config, |it, _| bump(it).map(Bump::AtLeast), env, fill)
}

fn make_as<T>(
    config: &Config,
    bump: impl FnOnce(&T, &Path) -> anyhow::Result<Bump>,
    env: &Env,
    fill: impl FnOnce(&Path) -> anyhow::Result<Filled<T>>,
) -> anyhow::Result<Made<T>> {
    let new_cluster = NewCluster::of(&InitialCluster::of(config))?;
    let (disk, data_dir) = (env.disk.as_ref(), &config.data_dir);
    let occupied = || {
        format!(
            "data-dir \"{}\" not empty or could not be read",
            data_dir.display()
        )
    };
    let is_new = !disk.exists(data_dir).with_context(occupied)?;
    if !is_new {
        let names = disk.list(data_dir).with_context(occupied)?;
        ensure!(
            names.iter().all(|name| name == Layout::Restoring.name()),
            occupied()
        );
    }
    let handovers = [Layout::Member, Layout::Restoring].map(|it| Handover::of(&it.under(data_dir)));
    let staging = Staging::open(data_dir, env)?;
    // Change the owner now, and not only at the end. Otherwise a restore that runs as root and is killed would leave a
    // directory that the next restore might have no permission to use.
    handovers.iter().flatten().for_each(Handover::apply);
    if is_new {
        sync_parent(disk, data_dir)?;
    }
    let made = staging.build(&new_cluster, bump, None, fill);
    match made {
        Ok(_) => staging.install()?,
        // The staging directory is gone, so the data directory should be empty. If it isn't, it stays, because another
        // program wrote to it during the restore.
        Err(_) if is_new => disk.remove_dir(data_dir).unwrap_or_default(),
        Err(_) => {}
    }
    made
}

/// Unpacks a backup in either format into the new directory `state`, and opens it. Blocking.
pub fn open(
    disk: &dyn Disk,
    backup: &Path,
    state: &Path,
    report: Report<'_>,
) -> anyhow::Result<Writer> {
    disk.create_dir_all(state)?;
    fill(disk, backup, true, state, report)?;
    Ok(Writer::open(state, &StateOptions::default())?)
}

/// Fills a state directory from a backup in Quorate's format or in etcd's.
fn fill(
    disk: &dyn Disk,
    backup: &Path,
    check_hash: bool,
    state: &Path,
    report: Report<'_>,
) -> anyhow::Result<Filled<Option<Imported>>> {
    let mut read = || {
        if read::is_ours(disk, backup)? {
            let verified = unpack(disk, backup, check_hash, state, report)?;
            let remarks = (
                verified.manifest.held_level,
                verified.manifest.revocations(),
            );
            return anyhow::Ok((None, verified.sha256, remarks));
        }
        let file = disk.open_to_read(backup)?;
        let mut writer = etcd::empty_store(state)?;
        let (imported, sha256) = etcd::import(file.as_ref(), check_hash, &mut writer, report)?;
        let contents = &imported.contents;
        let remarks = (contents.held_level, contents.revocations.clone());
        Ok((Some(imported), sha256, remarks))
    };
    let (what, contents, (held_level, revocations)) =
        read().with_context(|| backup.display().to_string())?;
    Ok(Filled {
        contents,
        is_from_etcd: what.is_some(),
        as_of_ms: None,
        previous_ms: None,
        held_level,
        revocations,
        what,
    })
}

/// Copies the files of a backup in Quorate's format into a state directory.
pub(super) fn unpack(
    disk: &dyn Disk,
    backup: &Path,
    check_hash: bool,
    state: &Path,
    report: Report<'_>,
) -> Result<Verified, BackupError> {
    let mut files = Files {
        disk,
        dir: state.to_owned(),
        open: None,
        done: 0,
        total: disk.open_to_read(backup)?.len()?,
        report,
    };
    read::read(disk, backup, check_hash, &mut files)
}

/// Writes a backup's files into a directory. It syncs the files, but not the directory.
struct Files<'d> {
    disk: &'d dyn Disk,
    dir: PathBuf,
    open: Option<(Box<dyn DiskFile>, u64)>,
    done: u64,
    total: u64,
    report: Report<'d>,
}

impl Sink for Files<'_> {
    fn begin(&mut self, name: &str) -> io::Result<()> {
        self.open = Some((self.disk.create(&self.dir.join(name))?, 0));
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some((file, written)) = &mut self.open {
            // Filling the page cache would cost more than all the rest of a restore.
            file.write_uncached_at(bytes, *written)?;
            *written += bytes.len() as u64;
        }
        self.done += bytes.len() as u64;
        (self.report)(self.done * 1000 / self.total.max(1))
    }

    fn end(&mut self) -> io::Result<()> {
        match self.open.take() {
            Some((file, _)) => file.sync(),
            None => Ok(()),
        }
    }
}

/// Opens a backup in etcd's format. A backup in Quorate's format is converted first, in a temporary directory.
/// Blocking.
pub fn open_as_etcd(backup: &Path, disk: &Arc<dyn Disk>) -> anyhow::Result<Box<dyn DiskFile>> {
    if !read::is_ours(disk.as_ref(), backup)? {
        return Ok(disk.open_to_read(backup)?);
    }
    let dir = disk::private_temporary_dir()?;
    let state = dir.path().join("state");
    let writer = open(disk.as_ref(), backup, &state, &mut |_| Ok(()))?;
    let view = HeldView::of(writer.store().clone())?;
    let (sorting, never) = (dir.path().join("sorting"), Abandoned::default());
    let export = Export::begin(view, disk.clone(), &sorting, Budget::default(), &never)?;
    let mut export = export.context("the conversion was interrupted")?;
    // The file stays readable after its directory is removed.
    let (file, mut written) = (disk.create(&dir.path().join("etcd"))?, 0);
    while let Some(piece) = export.next_piece()? {
        file.write_all_at(&piece.bytes, written)?;
        written += piece.bytes.len() as u64;
    }
    Ok(file)
}

/// `HashKV` of a backup in etcd's format at `revision`, or at the latest revision if that is 0. Blocking.
pub fn hash_kv(backup: &Path, revision: Revision, disk: &Arc<dyn Disk>) -> anyhow::Result<HashKv> {
    let disk = disk.as_ref();
    let shown = || backup.display().to_string();
    ensure!(
        !read::is_ours(disk, backup).with_context(shown)?,
        "{}: HashKV requires a backup in etcd's format: use `snapshot save --format etcd`",
        shown()
    );
    let hash = || -> Result<HashKv, EtcdError> {
        let file = disk.open_to_read(backup)?;
        let database = etcd::open(file.as_ref())?;
        etcd::hash_kv(&database, revision)
    };
    hash().with_context(shown)
}

/// Reads a backup and summarizes its contents. Blocking.
pub fn inspect(backup: &Path, disk: &Arc<dyn Disk>) -> anyhow::Result<Summary> {
    let disk = disk.as_ref();
    let shown = || backup.display().to_string();
    if read::is_ours(disk, backup).with_context(shown)? {
        let verified = read::read(disk, backup, true, &mut read::Discard).with_context(shown)?;
        return Ok(Summary {
            hash: verified.hash,
            revision: verified.manifest.revision,
            keys: verified.manifest.live_keys,
            bytes: verified.bytes,
            version: verified.manifest.storage_version,
        });
    }
    let summary = || -> Result<Summary, EtcdError> {
        let file = disk.open_to_read(backup)?;
        // Like etcdutl, also accept plain copies of a database.
        let database = etcd::open(file.as_ref())?;
        etcd::summary(&database)
    };
    summary().with_context(shown)
}
