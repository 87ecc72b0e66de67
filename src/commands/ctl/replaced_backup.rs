//! Keeps `snapshot save` from overwriting a backup unless the new one continues its history.
//!
//! It doesn't if a scheduled job backs up a cluster that has lost its data. The save still succeeds, because the
//! operator may have started over on purpose, and would otherwise get no more backups.

use super::go;
use super::outcome::{Failure, complain};
use quorate_base::env::{DiskFile, Env};
use quorate_base::types::Revision;
use quorate_directory::restore::open_as_etcd;
use quorate_etcd_files::{self as etcd, EtcdError, bbolt, past};
use quorate_store::backup::read::{self, BackupError};
use quorate_store::history::{Ancestry, History, ancestry};
use std::io::ErrorKind;
use std::path::Path;

/// Renames the backup at `path`, unless `replacement` continues it.
pub(super) fn keep(path: &Path, replacement: &Path, env: &Env) -> Result<(), Failure> {
    let Some((revision, reason)) = judge(path, replacement, env) else {
        return Ok(());
    };
    let name = revision.map_or_else(|| "unread".to_owned(), |it| format!("revision-{it}"));
    let mut aside = path.with_added_extension(&name);
    // A backup of an earlier history can have been kept at the same revision.
    for number in 2.. {
        if !env.disk.exists(&aside).unwrap_or(false) {
            break;
        }
        aside = path.with_added_extension(format!("{name}.{number}"));
    }
    let (from, to) = (path.display(), aside.display());
    env.disk.rename(path, &aside).map_err(|error| {
        let why = go::system_error(&error);
        Failure::interrupted(format!("could not rename {from} to {to} ({why})"))
    })?;
    complain(&format!(
        "the old {from} was kept as {to}, because {reason}"
    ));
    Ok(())
}

/// Why the backup `new` doesn't supersede the file `old`. `None` if it does, or if that file is no backup.
pub fn reason_to_keep_backup(old: &Path, new: &Path, env: &Env) -> Option<String> {
    judge(old, new, env).map(|it| it.1)
}

/// Like [`reason_to_keep_backup`], and also returns the old backup's revision if that is readable.
fn judge(old: &Path, new: &Path, env: &Env) -> Option<(Option<Revision>, String)> {
    let old = match Backup::open(old, env) {
        Ok(old) => old,
        Err(error) if is_no_backup(&error) => return None,
        Err(error) => return Some((None, format!("it cannot be read: {error:#}"))),
    };
    let revision = old.history.revision;
    let compared = Backup::open(new, env).and_then(|new| Ok((old.relation_to(&new)?, new.history)));
    let reason = match compared {
        Ok((Ancestry::Past, _)) => return None,
        Ok((_, new)) if new.revision < revision => {
            format!("it has revision {revision}, and the new backup only {}", new.revision)
        }
        // No key was ever written, so there is nothing to lose.
        _ if revision <= 1 => return None,
        Ok((Ancestry::Foreign, _)) => {
            "the new backup has another history: the cluster has lost data, was restored, or is another one".to_owned()
        }
        Ok((Ancestry::Unknown, _)) => "nothing shows that the new backup continues it".to_owned(),
        Err(error) => format!("it cannot be compared with the new backup: {error:#}"),
    };
    Some((Some(revision), reason))
}

/// Whether the file is missing, damaged or something else. Any other error leaves open whether it is a good backup.
fn is_no_backup(error: &anyhow::Error) -> bool {
    let is_missing = |it: &std::io::Error| {
        matches!(
            it.kind(),
            ErrorKind::NotFound | ErrorKind::IsADirectory | ErrorKind::UnexpectedEof
        )
    };
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(BackupError::Io(error)), _) | (_, Some(EtcdError::File(bbolt::Error::Io(error)))) => {
            is_missing(error)
        }
        (Some(BackupError::NewerFormat { .. }), _) => false,
        (Some(_), _) | (_, Some(_)) => true,
        (None, None) => false,
    }
}

struct Backup {
    history: History,
    /// The backup in etcd's format. It is needed only if the manifest doesn't describe the history.
    database: Option<Box<dyn DiskFile>>,
}

impl Backup {
    fn open(path: &Path, env: &Env) -> anyhow::Result<Self> {
        let described = match read::manifest(env.disk.as_ref(), path) {
            Err(BackupError::Unknown) => None,
            manifest => manifest?.history(),
        };
        if let Some(history) = described {
            let database = None;
            return Ok(Self { history, database });
        }
        let file = open_as_etcd(path, &env.disk)?;
        let history = past::history(&etcd::open(file.as_ref())?)?;
        let database = Some(file);
        Ok(Self { history, database })
    }

    fn relation_to(&self, new: &Self) -> Result<Ancestry, EtcdError> {
        let by_history = ancestry(&self.history, &new.history);
        let databases = self.database.as_ref().zip(new.database.as_ref());
        let Some((old, new)) = databases.filter(|_| by_history != Ancestry::Foreign) else {
            return Ok(by_history);
        };
        // Check the rows even if the histories agree, because this format describes only the last write.
        let (old, new) = (etcd::open(old.as_ref())?, etcd::open(new.as_ref())?);
        Ok(
            match past::ancestry_by_rows(&old, self.history.revision, &new)? {
                Ancestry::Unknown => by_history,
                by_rows => by_rows,
            },
        )
    }
}
