//! Writes files so that a failure or a crash leaves either all of them or none.

use anyhow::{Context, Result, bail};
use quorate_base::env::private::Handover;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

const TEMPORARY: &str = ".quorate-init-";

/// A folder's contents, before they are written.
#[derive(Default)]
pub(crate) struct Folder {
    files: Vec<(String, String, u32)>,
    folders: Vec<(String, Folder)>,
}

impl Folder {
    pub(crate) fn file(mut self, name: &str, text: impl Into<String>) -> Self {
        self.files.push((name.to_owned(), text.into(), 0o644));
        self
    }

    /// Adds a file that only its owner can read.
    pub(crate) fn secret(mut self, name: &str, text: impl Into<String>) -> Self {
        self.files.push((name.to_owned(), text.into(), 0o600));
        self
    }

    pub(crate) fn folder(mut self, name: &str, folder: Self) -> Self {
        self.folders.push((name.to_owned(), folder));
        self
    }

    /// Creates the folder at `path`, which must not exist.
    pub(crate) fn create(&self, path: &Path) -> Result<()> {
        if exists(path) {
            bail!("{} already exists", path.display());
        }
        let create = || {
            let parent = parent(path);
            let mut temporary = tempfile::Builder::new()
                .prefix(TEMPORARY)
                .permissions(Permissions::from_mode(0o700))
                .tempdir_in(parent)?;
            self.fill(temporary.path())?;
            // If another run has created the folder since the check, this fails because it isn't empty.
            fs::rename(temporary.path(), path)?;
            temporary.disable_cleanup(true);
            File::open(parent)?.sync_all()
        };
        create().map_err(|error| failure("create", path, &error))
    }

    fn fill(&self, path: &Path) -> io::Result<()> {
        for (name, text, mode) in &self.files {
            let mut options = OpenOptions::new();
            options.write(true).create_new(true).mode(*mode);
            let mut file = options.open(path.join(name))?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
        }
        for (name, folder) in &self.folders {
            DirBuilder::new().mode(0o700).create(path.join(name))?;
            folder.fill(&path.join(name))?;
        }
        File::open(path)?.sync_all()
    }
}

/// Reports only the kind of error, because `tempfile` adds the name of a file that no longer exists.
fn failure(verb: &str, path: &Path, error: &io::Error) -> anyhow::Error {
    let why = match error.kind() {
        ErrorKind::NotFound => format!("the folder {} does not exist", parent(path).display()),
        kind => kind.to_string(),
    };
    anyhow::anyhow!("cannot {verb} {}: {why}", path.display())
}

fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// A broken symbolic link also counts.
pub(crate) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

pub(crate) fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// The folders in `path` that aren't hidden, sorted by name.
pub(crate) fn list(path: &Path) -> Result<Vec<PathBuf>> {
    let context = || format!("cannot read {}", path.display());
    let mut found = Vec::new();
    for entry in fs::read_dir(path).with_context(context)? {
        let entry = entry.with_context(context)?;
        if entry.path().is_dir() && !entry.file_name().as_encoded_bytes().starts_with(b".") {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

/// Deletes what a killed command has left in `path` and its folders, down to this depth. That can include keys.
pub(crate) fn sweep(path: &Path, depth: u8) -> Result<()> {
    let context = || format!("cannot clean up {}", path.display());
    for entry in fs::read_dir(path).with_context(context)? {
        let entry = entry.with_context(context)?;
        let is_temporary = entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(TEMPORARY.as_bytes());
        match (
            is_temporary,
            entry.file_type().with_context(context)?.is_dir(),
        ) {
            (true, true) => fs::remove_dir_all(entry.path()).with_context(context)?,
            (true, false) => fs::remove_file(entry.path()).with_context(context)?,
            (false, true) if depth > 0 => sweep(&entry.path(), depth - 1)?,
            (false, _) => {}
        }
    }
    Ok(())
}

/// Renames a folder, so that a crash doesn't undo it.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    let rename = || {
        fs::rename(from, to)?;
        File::open(parent(from))?.sync_all()
    };
    rename().map_err(|error| failure("move", from, &error))
}

/// Deletes a folder. A crash leaves nothing under its name.
pub(crate) fn remove(path: &Path) -> Result<()> {
    let temporary = tempfile::Builder::new()
        .prefix(TEMPORARY)
        .tempdir_in(parent(path));
    let temporary = temporary.map_err(|error| failure("delete", path, &error))?;
    rename(path, temporary.path())
}

/// Replaces the files whose contents differ. It writes all the new versions first, and then renames them into place in
/// the given order. Keys and settings are readable only by their owner.
pub(crate) fn replace(files: &[(PathBuf, String)]) -> Result<()> {
    let differs =
        |(path, text): &&(PathBuf, String)| !fs::read(path).is_ok_and(|it| it == text.as_bytes());
    let files = Vec::from_iter(files.iter().filter(differs));
    let _handovers = Vec::from_iter(files.iter().map(|it| Handover::of(&it.0)));
    let mut written = Vec::new();
    for (path, text) in files {
        let is_secret =
            path.extension().is_some_and(|it| it == "key") || path.ends_with("settings");
        let write = || {
            let mut file = tempfile::Builder::new()
                .prefix(TEMPORARY)
                .permissions(Permissions::from_mode(if is_secret {
                    0o600
                } else {
                    0o644
                }))
                .tempfile_in(parent(path))?;
            file.write_all(text.as_bytes())?;
            file.as_file().sync_all()?;
            Ok(file.into_temp_path())
        };
        let file = write().map_err(|error| failure("write", path, &error))?;
        written.push((file, path));
    }
    for (file, path) in written {
        let replace = || {
            file.persist(path)?;
            File::open(parent(path))?.sync_all()
        };
        replace().map_err(|error| failure("replace", path, &error))?;
    }
    Ok(())
}
