//! Files that a person wrote for the program.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of real files"
)]

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// No settings are longer; what is, is another file.
const SETTINGS_BYTES_MAX: u64 = 1 << 20;
/// Lists of revoked certificates are long.
const FOLLOWED_BYTES_MAX: u64 = 64 << 20;
/// A file that changes twice within the grain of the system's clock looks the same, so one that has just been changed
/// is read again.
const CLOCK_GRAIN: Duration = Duration::from_millis(100);

/// All of it, also from a pipe (`--config-file <(...)`).
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_up_to(path, SETTINGS_BYTES_MAX)
}

/// Whether a path that the settings name exists.
pub(crate) fn exists(path: &Path) -> bool {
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

/// A file whose changes count while the program runs. Looking costs a microsecond, so that may be done before each use:
/// then there is no moment at which a change is not known yet.
#[derive(Debug)]
pub(crate) struct FollowedFile {
    path: PathBuf,
    bytes: Vec<u8>,
    /// As it was when it was read; none if it must be read again.
    seen: Option<Stamp>,
}

/// What changes with a file's content, or with the file behind a link.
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

    /// Whether the next change will show.
    fn is_settled(&self) -> bool {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let (seconds, nanoseconds) = self.changed;
        let changed = u64::try_from(seconds).unwrap_or(0);
        let changed = Duration::new(changed, u32::try_from(nanoseconds).unwrap_or(0));
        now.is_ok_and(|now| now > changed + CLOCK_GRAIN)
    }
}

impl FollowedFile {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let mut file = Self {
            path: path.to_owned(),
            bytes: Vec::new(),
            seen: None,
        };
        file.look()?;
        Ok(file)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Answers whether its content is another than at the last look.
    ///
    /// # Errors
    /// It cannot be read; then the content stays what it was.
    pub(crate) fn look(&mut self) -> io::Result<bool> {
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
    fn every_change_is_seen_at_the_next_look() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "0000").unwrap();
        let mut file = FollowedFile::open(&path).unwrap();
        assert!(!file.look().unwrap());
        for number in 1..2000 {
            // Of one length, and faster than the clock's grain.
            let text = format!("{number:04}");
            fs::write(&path, &text).unwrap();
            assert!(file.look().unwrap());
            assert_eq!(file.bytes(), text.as_bytes());
        }
        fs::remove_file(&path).unwrap();
        assert!(file.look().is_err());
        assert_eq!(file.bytes(), b"1999");
    }
}
