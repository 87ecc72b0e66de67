//! The user that this process runs as, and the ownership of directories.
#![allow(clippy::disallowed_methods, reason = "env is the one home of files")]

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// A numeric user and group ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct User {
    pub id: u32,
    pub group: u32,
}

impl User {
    pub fn is_root(self) -> bool {
        self.id == 0
    }

    pub fn of_this_process() -> Self {
        Self {
            id: rustix::process::geteuid().as_raw(),
            group: rustix::process::getegid().as_raw(),
        }
    }

    /// The owner of a file or directory, or `None` if it doesn't exist.
    pub fn owning(path: &Path) -> io::Result<Option<Self>> {
        match fs::metadata(path) {
            Ok(found) => Ok(Some(Self {
                id: found.uid(),
                group: found.gid(),
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a directory that only this user can access.
    pub fn create_private_dir(self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        chown(path, Some(self.id), Some(self.group))
    }

    /// Re-executes this program as this user, with the same arguments. Returns only if that fails.
    pub fn reexec(self) -> io::Error {
        let program = match std::env::current_exe() {
            Ok(program) => program,
            Err(error) => return error,
        };
        let mut words = std::env::args_os();
        Command::new(program)
            .arg0(words.next().unwrap_or_default())
            .args(words)
            .uid(self.id)
            .gid(self.group)
            .exec()
    }
}

/// Replaces this process with another program. Returns only if that fails.
pub fn exec_program(words: &[std::ffi::OsString]) -> io::Error {
    match words {
        [program, arguments @ ..] => Command::new(program).args(arguments).exec(),
        [] => io::ErrorKind::InvalidInput.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_directory_is_private_to_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let (me, path) = (User::of_this_process(), dir.path().join("a/b"));
        assert_eq!(User::owning(&path).unwrap(), None);
        me.create_private_dir(&path).unwrap();
        assert_eq!(User::owning(&path).unwrap(), Some(me));
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o700);
    }
}
