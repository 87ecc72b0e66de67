//! Log files and their rotation.
//!
//! Without rotation, a file only grows. With rotation, it is renamed when the next line would make it too large. The
//! new name has a timestamp in the same format as etcd's, because users' tools expect these names:
//!
//! ```text
//! etcd.log                                    the current file
//! etcd-2026-12-21T13-41-33.270.log            the last rotated file
//! etcd-2026-12-20T09-00-00.001.log.gz         an older one, compressed
//! ```
//!
//! The crate `file-rotate` can't write these names unless we supply the code for them, and it compresses while the
//! writer waits.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of real files"
)]

use super::private::{FILE_MODE, Handover};
use super::{Clock, Threads};
use chrono::{DateTime, Local, NaiveDateTime, TimeDelta, Utc};
use flate2::Compression;
use flate2::write::GzEncoder;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// When a log file is rotated, and what happens to the old ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    pub file_bytes_max: u64,
    /// Older files are removed. `None` keeps them.
    pub age_max: Option<Duration>,
    /// How many old files to keep. `None` keeps all.
    pub backups_max: Option<usize>,
    /// Whether old files are named by local time instead of UTC.
    pub by_local_time: bool,
    /// Whether old files are compressed with gzip.
    pub compresses: bool,
}

/// The timestamp format in a rotated file's name, between the stem and the extension.
const TIME: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// Counts the calls of [`reopen_all`]. It is global because signals are.
static REOPENINGS: AtomicU64 = AtomicU64::new(0);

/// Makes every log whose file was moved away start a new file when it writes its next line.
pub fn reopen_all() {
    REOPENINGS.fetch_add(1, Ordering::Relaxed);
}

/// A log file that a tool such as logrotate can move, replace or delete.
pub(crate) struct LogFile {
    path: PathBuf,
    file: File,
    /// Device and inode of `file`.
    identity: (u64, u64),
    bytes: u64,
    /// The value of [`REOPENINGS`] when the file was last seen at its path.
    reopenings: u64,
    has_warned: bool,
}

impl LogFile {
    /// Opens a file for appending. A new file is private, because a log names keys and users. An existing one keeps its mode.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let reopenings = REOPENINGS.load(Ordering::Relaxed);
        let _handover = (!path.exists()).then(|| Handover::of(path));
        let mut options = OpenOptions::new();
        let file = options
            .append(true)
            .create(true)
            .mode(FILE_MODE)
            .open(path)?;
        let metadata = file.metadata()?;
        Ok(Self {
            path: path.to_owned(),
            file,
            identity: (metadata.dev(), metadata.ino()),
            bytes: metadata.len(),
            reopenings,
            has_warned: false,
        })
    }

    /// Switches to whichever file is now at the log's path. Fails only if the next line would be lost.
    fn follow_path(&mut self) -> io::Result<()> {
        let reopenings = REOPENINGS.load(Ordering::Relaxed);
        let found = fs::metadata(&self.path).ok();
        let found = found.map(|found| (found.dev(), found.ino()));
        if found == Some(self.identity) {
            self.reopenings = reopenings;
            return Ok(());
        }
        let is_deleted = !self.file.metadata().is_ok_and(|open| open.nlink() > 0);
        // Keep writing to the moved file for now. logrotate creates the new file right after the move, and reports an
        // error if we create it first.
        if found.is_none() && !is_deleted && reopenings == self.reopenings {
            return Ok(());
        }
        match Self::open(&self.path) {
            Ok(reopened) => *self = reopened,
            Err(error) if is_deleted => return Err(error),
            Err(error) => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    let path = self.path.display();
                    tracing::warn!(%path, %error, "cannot reopen log file; still writing to the old one");
                }
            }
        }
        Ok(())
    }
}

impl Write for LogFile {
    /// Takes whole lines, so that none is split between two files.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.follow_path()?;
        self.file.write_all(line)?;
        self.bytes += line.len() as u64;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// A log file that is rotated when it is full. A separate thread compresses and removes old files, so that logging
/// never waits for that.
pub(crate) struct RotatedFile {
    names: Names,
    file: LogFile,
    bytes_max: u64,
    clock: Arc<dyn Clock>,
    /// Wakes the thread that cleans up old files. One pending wakeup covers several rotations.
    cleaner: SyncSender<()>,
}

impl RotatedFile {
    pub(crate) fn open(
        path: &Path,
        rotation: LogRotation,
        clock: Arc<dyn Clock>,
        threads: &dyn Threads,
    ) -> io::Result<Self> {
        let names = Names::new(path, rotation.by_local_time);
        let _handover = (!path.exists()).then(|| Handover::of(path));
        fs::create_dir_all(&names.dir)?;
        let file = LogFile::open(path)?;
        let (cleaner, calls) = sync_channel(1);
        let (seen, time) = (names.clone(), clock.clone());
        let clean = move || {
            while let Ok(()) = calls.recv() {
                if let Err(error) = clean(&seen, &rotation, time.unix_ms()) {
                    tracing::warn!(%error, "cannot clean up old log files");
                }
            }
        };
        // The thread ends with the process. The next process redoes any unfinished work.
        drop(threads.spawn("log-files", Box::new(clean))?);
        // Clean up what an earlier process left behind.
        cleaner.try_send(()).unwrap_or_default();
        Ok(Self {
            names,
            file,
            bytes_max: rotation.file_bytes_max,
            clock,
            cleaner,
        })
    }

    fn rotate(&mut self) -> io::Result<()> {
        let now = self.clock.unix_ms();
        // Two rotations can happen within one millisecond.
        let aside = (now..).map(|unix_ms| self.names.at(unix_ms));
        let free = aside.take(1000).find(|path| !path.exists());
        let free = free.ok_or(io::ErrorKind::AlreadyExists)?;
        fs::rename(&self.names.path, free)?;
        self.file = LogFile::open(&self.names.path)?;
        // If the channel is full, a wakeup is already pending.
        self.cleaner.try_send(()).unwrap_or_default();
        Ok(())
    }
}

impl Write for RotatedFile {
    /// Takes whole lines, so that none is split between two files.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let bytes = line.len() as u64;
        if self.file.bytes > 0 && self.file.bytes + bytes > self.bytes_max {
            // If rotation fails, the file keeps growing. That is better than losing the log.
            self.rotate().unwrap_or_default();
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// The names of a log file's backups.
#[derive(Clone)]
struct Names {
    path: PathBuf,
    dir: PathBuf,
    /// For `etcd.log`, this is `etcd-`.
    before: String,
    /// For `etcd.log`, this is `.log`.
    behind: String,
    by_local_time: bool,
}

impl Names {
    fn new(path: &Path, by_local_time: bool) -> Self {
        let part = |part: Option<&std::ffi::OsStr>| {
            part.map(|part| part.to_string_lossy().into_owned())
                .unwrap_or_default()
        };
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let ending = part(path.extension());
        Self {
            path: path.to_owned(),
            dir: dir.unwrap_or(Path::new(".")).to_owned(),
            before: part(path.file_stem()) + "-",
            behind: if ending.is_empty() {
                ending
            } else {
                format!(".{ending}")
            },
            by_local_time,
        }
    }

    /// Converts a time to the time zone that the names use.
    fn time(&self, unix_ms: u64) -> NaiveDateTime {
        let utc = i64::try_from(unix_ms).ok();
        let utc = utc.and_then(DateTime::<Utc>::from_timestamp_millis);
        let utc = utc.unwrap_or_default();
        match self.by_local_time {
            true => utc.with_timezone(&Local).naive_local(),
            false => utc.naive_utc(),
        }
    }

    fn at(&self, unix_ms: u64) -> PathBuf {
        let time = self.time(unix_ms).format(TIME);
        self.dir
            .join(format!("{}{time}{}", self.before, self.behind))
    }

    /// When the file with this name was rotated, or `None` if it isn't one of this log's backups.
    fn time_of(&self, name: &str) -> Option<NaiveDateTime> {
        let name = name.strip_suffix(".gz").unwrap_or(name);
        let time = name
            .strip_prefix(&self.before)?
            .strip_suffix(&self.behind)?;
        NaiveDateTime::parse_from_str(time, TIME).ok()
    }
}

/// Removes the backups that exceed the count or age limit, and compresses the others.
fn clean(names: &Names, rotation: &LogRotation, now_ms: u64) -> io::Result<()> {
    // A file that is being compressed has two names for a while.
    let mut backups: BTreeMap<NaiveDateTime, Vec<PathBuf>> = BTreeMap::new();
    for entry in fs::read_dir(&names.dir)? {
        let entry = entry?;
        if let Some(time) = names.time_of(&entry.file_name().to_string_lossy()) {
            backups.entry(time).or_default().push(entry.path());
        }
    }
    let age_max = rotation.age_max.map(TimeDelta::from_std);
    let oldest = age_max.and_then(|age| names.time(now_ms).checked_sub_signed(age.ok()?));
    for (number, (time, paths)) in backups.into_iter().rev().enumerate() {
        let is_surplus = rotation.backups_max.is_some_and(|max| number >= max);
        let is_old = oldest.is_some_and(|oldest| time < oldest);
        for path in paths {
            if is_surplus || is_old {
                fs::remove_file(&path)?;
            } else if rotation.compresses && path.extension().is_none_or(|it| it != "gz") {
                compress(&path)?;
            }
        }
    }
    Ok(())
}

/// Replaces a file with its `.gz`. After any interruption, at least one of the two is complete.
fn compress(path: &Path) -> io::Result<()> {
    let with = |ending: &str| {
        let mut name = path.as_os_str().to_owned();
        name.push(ending);
        PathBuf::from(name)
    };
    let (unfinished, finished) = (with(".gz.tmp"), with(".gz"));
    let mut options = OpenOptions::new();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(FILE_MODE);
    let mut encoder = GzEncoder::new(options.open(&unfinished)?, Compression::default());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::rename(&unfinished, &finished)?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::threads::RealThreads;
    use std::io::Read;

    const KEEP_ALL: LogRotation = LogRotation {
        file_bytes_max: 10,
        age_max: None,
        backups_max: None,
        by_local_time: false,
        compresses: false,
    };
    /// 2026-11-23T21:30:25.270Z.
    const NOW: u64 = 1_795_469_425_270;

    struct SetClock(AtomicU64);

    impl Clock for SetClock {
        fn unix_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn listed(dir: &Path) -> Vec<String> {
        let names = fs::read_dir(dir).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn full_file_is_rotated_without_splitting_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/etcd.log");
        let clock = Arc::new(SetClock(NOW.into()));
        let mut log = RotatedFile::open(&path, KEEP_ALL, clock.clone(), &RealThreads).unwrap();
        for line in ["12345\n", "67\n", "longer than a file\n", "8\n"] {
            log.write_all(line.as_bytes()).unwrap();
        }
        let dir = path.parent().unwrap();
        assert_eq!(
            listed(dir),
            [
                "etcd-2026-11-23T21-30-25.270.log",
                "etcd-2026-11-23T21-30-25.271.log",
                "etcd.log"
            ]
        );
        let text = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
        assert_eq!(text("etcd-2026-11-23T21-30-25.270.log"), "12345\n67\n");
        assert_eq!(
            text("etcd-2026-11-23T21-30-25.271.log"),
            "longer than a file\n"
        );
        drop(log);
        // A later process appends to the same file.
        let mut log = RotatedFile::open(&path, KEEP_ALL, clock, &RealThreads).unwrap();
        log.write_all(b"9\n").unwrap();
        assert_eq!(text("etcd.log"), "8\n9\n");
    }

    #[test]
    fn cleanup_removes_or_compresses_only_rotated_log_files() {
        let dir = tempfile::tempdir().unwrap();
        let names = Names::new(&dir.path().join("etcd.log"), false);
        let day = 86_400_000;
        for age in 0..4 {
            fs::write(names.at(NOW - age * day), format!("{age} days")).unwrap();
        }
        for other in [
            "etcd.log",
            "etcd-notes.log",
            "other-2026-11-23T21-30-25.270.log",
        ] {
            fs::write(dir.path().join(other), "keep").unwrap();
        }
        let aged = LogRotation {
            age_max: Some(Duration::from_secs(86_400) * 2),
            ..KEEP_ALL
        };
        clean(&names, &aged, NOW).unwrap();
        let last_two = LogRotation {
            backups_max: Some(2),
            compresses: true,
            ..KEEP_ALL
        };
        clean(&names, &last_two, NOW).unwrap();
        clean(&names, &last_two, NOW).unwrap();
        assert_eq!(
            listed(dir.path()),
            [
                "etcd-2026-11-22T21-30-25.270.log.gz",
                "etcd-2026-11-23T21-30-25.270.log.gz",
                "etcd-notes.log",
                "etcd.log",
                "other-2026-11-23T21-30-25.270.log"
            ]
        );
        let packed = File::open(dir.path().join("etcd-2026-11-22T21-30-25.270.log.gz"));
        let mut text = String::new();
        let mut unpacked = flate2::read::GzDecoder::new(packed.unwrap());
        unpacked.read_to_string(&mut text).unwrap();
        assert_eq!(text, "1 days");
    }
}
