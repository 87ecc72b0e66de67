//! Reads files that the user provides, such as configuration and certificates.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of real files"
)]

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// No configuration file is this large, so a larger file must be the wrong one.
const SETTINGS_BYTES_MAX: u64 = 1 << 20;
/// Certificate revocation lists can be large.
const FOLLOWED_BYTES_MAX: u64 = 64 << 20;
/// Two changes within the clock's granularity leave the same timestamp, so a file that was modified this recently is
/// read again.
const CLOCK_GRANULARITY: Duration = Duration::from_millis(100);

/// Reads a whole file, which can be a pipe (`--config-file <(...)`).
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_up_to(path, SETTINGS_BYTES_MAX)
}

/// Opens a file of any size, which can be a pipe.
pub fn open(path: &Path) -> io::Result<impl Read + use<>> {
    File::open(path)
}

/// Whether a path that the settings name exists.
pub fn exists(path: &Path) -> bool {
    path.exists()
}

fn read_up_to(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(bytes_max + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let mebibytes = bytes_max >> 20;
        return Err(io::Error::other(format!("larger than {mebibytes} MiB")));
    }
    Ok(bytes)
}

/// A file that is reloaded when it changes. A check costs a microsecond, so it can run before each use, and changes
/// then take effect without delay.
#[derive(Debug)]
pub(crate) struct FollowedFile {
    path: PathBuf,
    bytes: Vec<u8>,
    /// The file's metadata when it was read, or `None` if it must be read again.
    seen: Option<Stamp>,
}

/// The metadata that changes when a file is modified or a symlink gets a new target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl Stamp {
    fn of(file: &Metadata) -> Self {
        Self {
            device: file.dev(),
            inode: file.ino(),
            bytes: file.size(),
            modified: (file.mtime(), file.mtime_nsec()),
            changed: (file.ctime(), file.ctime_nsec()),
        }
    }

    /// Whether the timestamp is old enough that the next change will alter it.
    fn is_settled(&self) -> bool {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let (seconds, nanoseconds) = self.changed;
        let changed = u64::try_from(seconds).unwrap_or(0);
        let changed = Duration::new(changed, u32::try_from(nanoseconds).unwrap_or(0));
        now.is_ok_and(|now| now > changed + CLOCK_GRANULARITY)
    }
}

impl FollowedFile {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let mut file = Self {
            path: path.to_owned(),
            bytes: Vec::new(),
            seen: None,
        };
        file.reload()?;
        Ok(file)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Reloads the file, and returns whether its content has changed. If it cannot be read, the previous content is
    /// kept.
    pub(crate) fn reload(&mut self) -> io::Result<bool> {
        let stamp = Stamp::of(&fs::metadata(&self.path)?);
        if self.seen == Some(stamp) {
            return Ok(false);
        }
        let is_settled = stamp.is_settled();
        let bytes = read_up_to(&self.path, FOLLOWED_BYTES_MAX)?;
        self.seen = is_settled.then_some(stamp);
        let has_changed = bytes != self.bytes;
        self.bytes = bytes;
        Ok(has_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_is_detected_by_the_next_check() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "0000").unwrap();
        let mut file = FollowedFile::open(&path).unwrap();
        assert!(!file.reload().unwrap());
        for number in 1..2000 {
            // Changes of the same length, faster than the clock's granularity.
            let text = format!("{number:04}");
            fs::write(&path, &text).unwrap();
            assert!(file.reload().unwrap());
            assert_eq!(file.bytes(), text.as_bytes());
        }
        fs::remove_file(&path).unwrap();
        assert!(file.reload().is_err());
        assert_eq!(file.bytes(), b"1999");
    }
}
