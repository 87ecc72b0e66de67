//! Writes output to a pipe, a device or an inherited file descriptor. These destinations must be written directly,
//! because a finished temporary file can't be renamed over them.
#![allow(
    clippy::disallowed_methods,
    reason = "this is the interface to the outside"
)]

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

pub struct Output {
    file: File,
    pub is_stdout: bool,
}

impl Output {
    /// Opens `path` if it is a pipe, a device, an inherited descriptor, or `-` for stdout. Returns `None` for any other
    /// path. Opening a named pipe blocks until the pipe has a reader.
    pub fn open(path: &Path) -> io::Result<Option<Self>> {
        let stdout = Self {
            file: io::stdout().as_fd().try_clone_to_owned()?.into(),
            is_stdout: true,
        };
        if path.as_os_str() == "-" || path == Path::new("/dev/stdout") {
            return Ok(Some(stdout));
        }
        let Ok(found) = fs::metadata(path) else {
            return Ok(None);
        };
        if found.is_dir() || (found.is_file() && !is_descriptor(path)) {
            return Ok(None);
        }
        if found.file_type().is_block_device() {
            return Err(io::Error::other("it is a block device"));
        }
        let own = stdout.file.metadata()?;
        if (own.dev(), own.ino()) == (found.dev(), found.ino()) {
            return Ok(Some(stdout));
        }
        Ok(Some(Self {
            file: File::options().append(true).open(path)?,
            is_stdout: false,
        }))
    }

    pub fn is_terminal(&self) -> bool {
        self.file.is_terminal()
    }

    pub fn write_all(&self, bytes: &[u8]) -> io::Result<()> {
        (&self.file).write_all(bytes)
    }

    /// Syncs the output to disk if it is a regular file. Does nothing for a pipe or a device.
    pub fn sync(&self) -> io::Result<()> {
        match self.file.metadata()?.is_file() {
            true => self.file.sync_data(),
            false => Ok(()),
        }
    }
}

fn is_descriptor(path: &Path) -> bool {
    let is_one = |it: &Path| {
        ["/dev/fd", "/proc/self/fd"]
            .iter()
            .any(|dir| it.starts_with(dir))
    };
    is_one(path) || fs::read_link(path).is_ok_and(|target| is_one(&target))
}
