//! A wrapper for the local disk that can make fsyncs hang or fail, and simulate running out of space.

use quorate::env::disk_real::RealDisk;
use quorate::env::{Disk, DiskFile};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum SyncMode {
    #[default]
    Working,
    Slow(Duration),
    Hanging,
    Failing,
}

/// Controls whether one disk's fsyncs succeed, hang or fail.
#[derive(Clone, Default)]
pub struct Gate {
    state: Arc<(Mutex<SyncMode>, Condvar)>,
    slow_sending: Arc<AtomicBool>,
    waiting: Arc<AtomicUsize>,
    /// Bytes that are subtracted from the reported free space.
    occupied: Arc<AtomicU64>,
    /// The simulated size of the disk in bytes, or 0 for its real size.
    capacity: Arc<AtomicU64>,
    /// Replaces the reported size, but not the free space.
    stated_size: Arc<OnceLock<u64>>,
    /// The bytes left under a disk quota, which the reported free space ignores. Larger allocations fail, but writes
    /// fail only if this is 0.
    quota: Arc<Mutex<Option<u64>>>,
    /// Opening a file hangs while its path contains this text.
    held: Arc<(Mutex<Option<&'static str>>, Condvar)>,
    /// Incrementing this makes fsync fail for all files that are already open.
    generation: Arc<AtomicU64>,
}

impl Gate {
    pub fn hang(&self) {
        self.set(SyncMode::Hanging);
    }

    pub fn delay_syncs(&self, delay: Duration) {
        self.set(SyncMode::Slow(delay));
    }

    pub fn fail(&self) {
        self.set(SyncMode::Failing);
    }

    /// Slows down every later read of a snapshot file, so that transfers take a long time.
    pub fn send_slowly(&self) {
        self.slow_sending.store(true, Ordering::Relaxed);
    }

    /// Reports `bytes` less free space from now on.
    pub fn occupy(&self, bytes: u64) {
        self.occupied.store(bytes, Ordering::SeqCst);
    }

    /// Simulates an empty disk with a size of `bytes`.
    pub fn shrink(&self, bytes: u64) {
        self.capacity.store(bytes, Ordering::SeqCst);
    }

    pub fn set_quota(&self, room: Option<u64>) {
        *self.quota.lock().unwrap() = room;
    }

    /// Scales down the limits that depend on the disk's size, without making the disk full.
    pub fn understate_size(&self, bytes: u64) {
        self.stated_size.set(bytes).unwrap();
    }

    /// Makes the fsyncs of all open files fail. A file works again once it is reopened.
    pub fn break_open_files(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    /// Makes opening a file hang if its path contains `text`.
    pub fn hold_files(&self, text: &'static str) {
        *self.held.0.lock().unwrap() = Some(text);
    }

    fn pass_open(&self, path: &Path) {
        let is_held =
            |text: &mut Option<&str>| text.is_some_and(|it| path.to_string_lossy().contains(it));
        let mut held = self.held.0.lock().unwrap();
        if is_held(&mut held) {
            self.waiting.fetch_add(1, Ordering::SeqCst);
            drop(self.held.1.wait_while(held, is_held).unwrap());
            self.waiting.fetch_sub(1, Ordering::SeqCst);
        }
    }

    pub fn release(&self) {
        *self.held.0.lock().unwrap() = None;
        self.held.1.notify_all();
        self.set(SyncMode::Working);
    }

    /// The number of calls that are currently blocked.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::SeqCst)
    }

    fn set(&self, mode: SyncMode) {
        *self.state.0.lock().unwrap() = mode;
        self.state.1.notify_all();
    }

    fn pass(&self) -> io::Result<()> {
        let mut mode = self.state.0.lock().unwrap();
        if *mode == SyncMode::Hanging {
            self.waiting.fetch_add(1, Ordering::SeqCst);
            mode = self
                .state
                .1
                .wait_while(mode, |mode| *mode == SyncMode::Hanging)
                .unwrap();
            self.waiting.fetch_sub(1, Ordering::SeqCst);
        }
        match *mode {
            SyncMode::Failing => Err(io::Error::other("the test's disk fails")),
            SyncMode::Slow(delay) => {
                drop(mode);
                std::thread::sleep(delay);
                Ok(())
            }
            SyncMode::Working | SyncMode::Hanging => Ok(()),
        }
    }
}

pub struct HangingDisk(pub Gate);

/// The delay of each read after `send_slowly`.
const SLOW_READ: Duration = Duration::from_millis(100);

struct HangingFile {
    file: Box<dyn DiskFile>,
    gate: Gate,
    of_snapshot: bool,
    generation: u64,
}

impl HangingDisk {
    fn wrap(
        &self,
        path: &Path,
        file: io::Result<Box<dyn DiskFile>>,
    ) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(HangingFile {
            file: file?,
            gate: self.0.clone(),
            generation: self.0.generation.load(Ordering::SeqCst),
            of_snapshot: path.components().any(|part| part.as_os_str() == "snapshot"),
        }))
    }
}

impl Disk for HangingDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.wrap(path, RealDisk.create(path))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.0.pass_open(path);
        self.wrap(path, RealDisk.open(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_dir_all(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealDisk.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.pass()?;
        RealDisk.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        RealDisk.lock(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let free = match self.0.capacity.load(Ordering::SeqCst) {
            0 => RealDisk.free_bytes(path)?,
            capacity => capacity,
        };
        Ok(free.saturating_sub(self.0.occupied.load(Ordering::SeqCst)))
    }

    fn capacity_bytes(&self, path: &Path) -> io::Result<u64> {
        match self.0.capacity.load(Ordering::SeqCst) {
            0 if let Some(stated) = self.0.stated_size.get() => Ok(*stated),
            0 => RealDisk.capacity_bytes(path),
            capacity => Ok(capacity),
        }
    }
}

impl DiskFile for HangingFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if self.of_snapshot && self.gate.slow_sending.load(Ordering::Relaxed) {
            std::thread::sleep(SLOW_READ);
        }
        self.file.read_exact_at(buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if *self.gate.quota.lock().unwrap() == Some(0) {
            return Err(rustix::io::Errno::DQUOT.into());
        }
        self.file.write_all_at(bytes, offset)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        match *self.gate.quota.lock().unwrap() {
            Some(room) if len > room => Err(rustix::io::Errno::DQUOT.into()),
            Some(_) => Ok(()),
            None => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        if self.generation != self.gate.generation.load(Ordering::SeqCst) {
            return Err(io::Error::other("the test's file is broken"));
        }
        self.gate.pass()?;
        self.file.sync()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}
