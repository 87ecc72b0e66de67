//! Keeps `snapshot save` from overwriting a backup that has a higher revision than the new one.
//!
//! That happens when a scheduled job backs up a cluster that has lost its data. The save still succeeds, because the
//! operator may have started over on purpose, and would otherwise get no more backups.

use super::data::backup_revision;
use super::go;
use super::outcome::{Failure, complain};
use quorate_base::env::Env;
use quorate_base::types::Revision;
use quorate_store::backup::read;
use std::path::{Path, PathBuf};

/// Renames the backup at `path` if its revision is higher than that of `replacement`.
pub(super) fn keep(path: &Path, replacement: &Path, env: &Env) -> Result<(), Failure> {
    let Some(old) = revision(path, env) else {
        return Ok(());
    };
    let Some(new) = revision(replacement, env).filter(|new| *new < old) else {
        return Ok(());
    };
    let mut aside = path.as_os_str().to_owned();
    aside.push(format!(".revision-{old}"));
    let aside = PathBuf::from(aside);
    let (from, to) = (path.display(), aside.display());
    env.disk.rename(path, &aside).map_err(|error| {
        let why = go::system_error(&error);
        Failure::interrupted(format!("could not rename {from} to {to} ({why})"))
    })?;
    complain(&format!(
        "the new backup has revision {new}, but {from} had {old}, so that file was kept as {to}"
    ));
    Ok(())
}

/// The revision of the backup at `path`, or `None` if there is no readable backup. In Quorate's own format, the
/// manifest has the revision, which saves reading the whole file.
fn revision(path: &Path, env: &Env) -> Option<Revision> {
    match read::manifest(env.disk.as_ref(), path) {
        Ok(manifest) => Some(manifest.revision),
        Err(_) => backup_revision(path, env).ok()?,
    }
}
