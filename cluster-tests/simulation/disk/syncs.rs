//! Hooks for RocksDB's system calls. The simulator binary (`bin/quorate-sim/shim.rs`) calls them with the file
//! descriptor before it calls the kernel.
//!
//! They run on any thread, including RocksDB's, so they never panic and use no randomness, not even a hash map's. While
//! no disk is watched, they cost one atomic load.

use super::faults::{DiskFaults, Operation};
use super::shadow::Shadow;
use parking_lot::{Mutex, RwLock};
use std::cell::Cell;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The number of watched disks.
static WATCHED: AtomicUsize = AtomicUsize::new(0);
/// Whether a fault was ever injected into any disk. While this is false, reads and writes aren't inspected.
static ARMED: AtomicBool = AtomicBool::new(false);
static DISKS: RwLock<Vec<Watched>> = RwLock::new(Vec::new());

thread_local! {
    /// Set while the simulated disk makes its own calls, which it has already accounted for.
    static IS_OURS: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone)]
struct Watched {
    /// As the member names it.
    root: PathBuf,
    /// As the kernel names it.
    canonical_root: PathBuf,
    shadow: Arc<Mutex<Shadow>>,
    faults: Arc<DiskFaults>,
}

/// Calls on files under this root are intercepted until the guard is dropped.
pub(super) struct Watch(PathBuf);

impl Watch {
    pub(super) fn begin(
        root: &Path,
        shadow: &Arc<Mutex<Shadow>>,
        faults: &Arc<DiskFaults>,
    ) -> Self {
        let watched = Watched {
            root: root.to_owned(),
            canonical_root: root.canonicalize().unwrap_or_else(|_| root.to_owned()),
            shadow: shadow.clone(),
            faults: faults.clone(),
        };
        let mut disks = DISKS.write();
        disks.push(watched);
        WATCHED.store(disks.len(), Ordering::Release);
        Self(root.to_owned())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut disks = DISKS.write();
        disks.retain(|disk| disk.root != self.0);
        WATCHED.store(disks.len(), Ordering::Release);
    }
}

pub(super) fn arm() {
    ARMED.store(true, Ordering::Release);
}

/// Runs `work` without intercepting its calls.
pub(super) fn unseen<T>(work: impl FnOnce() -> T) -> T {
    struct Before(bool);
    impl Drop for Before {
        fn drop(&mut self) {
            IS_OURS.set(self.0);
        }
    }
    let _before = Before(IS_OURS.replace(true));
    work()
}

/// Handles `fsync` or `fdatasync` of the file or directory `fd`. On `Err`, the call must fail with that `errno`, and
/// the kernel can be skipped.
pub fn sync(fd: i32) -> Result<(), i32> {
    let Some((disk, path)) = watched(fd) else {
        return Ok(());
    };
    let Ok(metadata) = fs::metadata(proc_path(fd)) else {
        return Ok(());
    };
    let result = if ARMED.load(Ordering::Acquire) {
        disk.inject(Operation::Sync, &path, 0)
    } else {
        Ok(())
    };
    let mut shadow = disk.shadow.lock();
    let noted = match (metadata.is_dir(), result) {
        (true, Ok(())) => shadow.sync_dir(&path),
        (true, Err(_)) => Ok(()),
        (false, Ok(())) => shadow.sync_file(&path, &metadata),
        (false, Err(_)) => shadow.fail_sync(&path, &metadata),
    };
    shadow.note(noted);
    result
}

/// Handles a read of `fd`. The result is as for [`sync`].
pub fn read(fd: i32, offset: i64) -> Result<(), i32> {
    if ARMED.load(Ordering::Acquire)
        && let Some(bad) = watched(fd).and_then(|(disk, _)| disk.faults.bad_sector())
        && offset < bad.end
        && fs::metadata(proc_path(fd)).is_ok_and(|it| it.ino() == bad.inode)
    {
        return Err(bad.errno);
    }
    access(Operation::Read, fd, 0)
}

/// Handles a hard link to `path`. The result is as for [`sync`].
pub fn link(path: &Path) -> Result<(), i32> {
    let disks = DISKS.read();
    let disk = disks.iter().find(|disk| path.starts_with(&disk.root));
    match disk {
        Some(disk) if disk.faults.lacks_hard_links() => Err(libc::ENOTSUP),
        _ => Ok(()),
    }
}

/// Handles a write of `bytes` bytes to `fd`. The result is as for [`sync`].
pub fn write(fd: i32, bytes: usize) -> Result<(), i32> {
    access(Operation::Write, fd, bytes as u64)
}

fn access(operation: Operation, fd: i32, bytes: u64) -> Result<(), i32> {
    if !ARMED.load(Ordering::Acquire) {
        return Ok(());
    }
    match watched(fd) {
        Some((disk, path)) => disk.inject(operation, &path, bytes),
        None => Ok(()),
    }
}

impl Watched {
    fn inject(&self, operation: Operation, path: &Path, bytes: u64) -> Result<(), i32> {
        let inner = path.strip_prefix(&self.canonical_root).unwrap_or(path);
        let name = inner.to_string_lossy();
        self.faults.inject_engine(operation, &name, bytes)
    }
}

fn proc_path(fd: i32) -> String {
    format!("/proc/self/fd/{fd}")
}

/// The disk that holds `fd`, and the file's current path.
fn watched(fd: i32) -> Option<(Watched, PathBuf)> {
    if WATCHED.load(Ordering::Acquire) == 0 || IS_OURS.get() {
        return None;
    }
    let path = fs::read_link(proc_path(fd)).ok()?;
    let disks = DISKS.read();
    let disk = disks
        .iter()
        .find(|disk| path.starts_with(&disk.canonical_root))?;
    Some((disk.clone(), path))
}
