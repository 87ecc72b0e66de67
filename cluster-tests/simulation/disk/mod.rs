//! The disk of one simulated member.
//!
//! The disk has two sides, because RocksDB, which holds the state, can only use the real file system:
//!
//! | side | contents | written by |
//! |---|---|---|
//! | real, below the member's root | `member/state-*`, `member/fetched-*`, `member/snapshot` | RocksDB; snapshots through `Disk` |
//! | memory ([`MemoryDisk`]) | everything else: the log, identity, peers, `state.current` | the member |
//!
//! The member sees a single disk. The directory `member` exists on both sides: listing it merges them, and syncing it
//! makes the names on both durable. A rename between the sides is an error, and members never attempt one.
//!
//! A member that restores itself fills `member.restoring`, which has the same two sides, and renames it to `member`.
//! Power cuts during such a restore aren't modeled.
//!
//! A removed member that joins again renames `member` to `member.removed.ID`. That rename is durable at once, and drops
//! the real side, which is never read again.
//!
//! # Crashes
//!
//! Every boot has its own root, because RocksDB from an earlier boot may still be alive in the process and hold the
//! lock on its path. The persistent data is passed from boot to boot:
//!
//! ```text
//! let disk = SimDisk::new(&dir.join("n1.1"), seed, 1, now, trace)?;
//! // ... the member runs with Arc::new(disk.clone()) for its env.disk, and --data-dir n1.1
//! let next = disk.kill(&dir.join("n1.2"))?;        // or power_cut(&dir.join("n1.2"), &mut random)
//! // ... only now the member's runtime is dropped
//! disk.remove_root()?;
//! ```
//!
//! The image is taken *before* the member's runtime is dropped, because RocksDB's destructor flushes memtables and a
//! crash doesn't. From then on the old disk returns only errors, so the member's destructors can't affect the new one.
//!
//! * **Kill**: all writes survive. Unsynced writes are still not durable, so a power cut in the next boot can lose
//!   them.
//! * **Power cut**: on the memory side, [`MemoryDisk`] decides what survives. On the real side, directories revert to
//!   their last sync. Each file keeps its synced length, plus a random part of its unsynced writes ([`shadow`]). If
//!   RocksDB renamed a new `CURRENT` over the old one without a sync, the old one returns.
//!
//! [`syncs`] sees RocksDB's syncs if the process routes its libc calls there, as the simulator binary does. RocksDB's
//! output is deterministic, because a member without threads waits for every flush and compaction
//! (`storage::BackgroundWork`).
//!
//! # Faults and damage
//!
//! The driver uses [`DiskFaults`] to switch errors, lack of space and latency on and off. [`SimDisk::damage`]
//! corrupts a member's files.

mod damage;
mod faults;
mod file;
mod image;
mod promises;
mod shadow;
pub mod syncs;
#[cfg(test)]
mod tests;

pub use damage::{Damage, Part};
pub use faults::{Caller, DiskFaults, EDQUOT, EIO, ENOSPC, Now, Operation};
pub use image::DiskImage;

use super::trace::Trace;
use file::{Side, SimFile};
use parking_lot::{Mutex, MutexGuard};
use quorate::env::disk_memory::MemoryDisk;
use quorate::env::{Disk, DiskFile};
use rand::RngExt;
use rand::rngs::StdRng;
use shadow::Shadow;
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use syncs::{Watch, unseen};

/// The directories that exist both in memory and on the real file system.
const MEMBER: &str = "member";
const RESTORING: &str = "member.restoring";
const REMOVED: &str = "member.removed.";
const BALLAST: &str = "member/ballast";
/// The free space that a healthy disk reports. It is more than any member needs.
const AMPLE: u64 = 1 << 40;
/// RocksDB's files differ by a few bytes between runs of one seed, so the space that they leave is rounded down to this.
const FREE_STEP: u64 = 64 << 10;

/// One member's disk during one boot. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk {
    inner: Arc<Inner>,
}

struct Inner {
    root: PathBuf,
    memory: MemoryDisk,
    shadow: Arc<Mutex<Shadow>>,
    faults: Arc<DiskFaults>,
    trace: Trace,
    now: Now,
    number: u64,
    /// `None` after a crash has passed the contents to the next boot's disk.
    watch: Mutex<Option<Watch>>,
    rehearsed: Mutex<promises::Rehearsed>,
}

/// Which side of the disk a path is on.
enum Place {
    /// Relative to the root.
    Memory(PathBuf),
    Real(PathBuf),
    /// An ancestor of the root. It exists, but can't be read or changed.
    Above,
}

impl SimDisk {
    /// Creates an empty disk for a member's first start. `root` is its data directory, and must be empty or missing. A
    /// sibling directory, `.ROOT-durable`, holds the files that a power cut could bring back.
    pub fn new(root: &Path, seed: u64, number: u64, now: Now, trace: Trace) -> io::Result<Self> {
        fs::create_dir_all(root)?;
        if fs::read_dir(root)?.next().is_some() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let root = root.to_owned();
        fs::create_dir(root.join(MEMBER))?;
        let name = root.file_name().unwrap_or_default().to_string_lossy();
        let shadow = Shadow::new(&root, &root.with_file_name(format!(".{name}-durable")))?;
        Ok(Self::boot(Inner {
            root,
            memory: MemoryDisk::default(),
            shadow: Arc::new(Mutex::new(shadow)),
            faults: Arc::new(DiskFaults::new(seed)),
            trace,
            now,
            number,
            watch: Mutex::new(None),
            rehearsed: Mutex::default(),
        }))
    }

    fn boot(mut inner: Inner) -> Self {
        let watch = Watch::begin(&inner.root, &inner.shadow, &inner.faults);
        inner.watch = Mutex::new(Some(watch));
        Self {
            inner: Arc::new(inner),
        }
    }

    /// The data directory of this boot.
    pub fn root(&self) -> &Path {
        &self.inner.root
    }

    /// The latency of a job that starts now.
    pub fn pause(&self) -> Duration {
        self.inner.faults.pause()
    }

    pub fn faults(&self) -> &DiskFaults {
        &self.inner.faults
    }

    /// Allows `bytes` of further writes to the in-memory files, and another `bytes` to RocksDB's real files. `None`
    /// removes the limit.
    pub fn set_free_space(&self, bytes: Option<u64>) {
        let memory = &self.inner.memory;
        memory.set_capacity(bytes.map(|bytes| memory.used().saturating_add(bytes)));
        self.inner.faults.set_engine_space(bytes, false);
    }

    /// Like [`Self::set_free_space`], but RocksDB also gets the space of removed real files, and of the ballast. That
    /// space appears when the member next asks how much is free.
    pub fn nearly_fill(&self, bytes: u64) {
        self.set_free_space(Some(bytes));
        self.inner.faults.set_ceiling(bytes + self.held_bytes());
    }

    /// The size of the real files, without counting hard links twice, and of the ballast.
    fn held_bytes(&self) -> u64 {
        let (mut dirs, mut files) = (vec![self.root().to_owned()], BTreeMap::new());
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                match entry.metadata() {
                    Ok(it) if it.is_dir() => dirs.push(entry.path()),
                    Ok(it) => drop(files.insert(it.ino(), it.len())),
                    Err(_) => {}
                }
            }
        }
        let ballast = self.inner.memory.file_bytes(Path::new(BALLAST));
        files.values().sum::<u64>() + ballast.unwrap_or(0)
    }

    /// Leaves no room. Sometimes a quota is the cause, and the disk still reports ample space.
    pub fn fill(&self) {
        match self.faults().takes_other_form() {
            true => self.use_up_quota(),
            false => self.set_free_space(Some(0)),
        }
    }

    fn use_up_quota(&self) {
        self.inner.memory.set_quota(Some(self.inner.memory.used()));
        self.inner.faults.set_engine_space(Some(0), true);
    }

    /// Clears errors, space limits and hangs. The latency is unchanged.
    pub fn heal(&self) {
        self.inner.faults.end();
        self.inner.memory.set_capacity(None);
        self.inner.memory.set_quota(None);
    }

    /// Simulates the end of the process by a kill, a panic or a clean exit. Returns the next boot's disk, whose data
    /// directory is `next_root`. Fails if this boot has already ended.
    pub fn kill(&self, next_root: &Path) -> io::Result<Self> {
        self.crash(next_root, |shadow, memory, root| {
            shadow.follow(root)?;
            Ok(memory)
        })
    }

    /// Simulates a power cut. Returns the next boot's disk, whose data directory is `next_root`.
    ///
    /// Fails if this boot has already ended.
    pub fn power_cut(&self, next_root: &Path, random: &mut StdRng) -> io::Result<Self> {
        self.crash(next_root, |shadow, memory, root| {
            let memory = memory.after_cut(random);
            shadow.cut(root, random.random())?;
            // If the `member` directory itself never became durable, the real files in it are lost too.
            if !memory.exists(Path::new(MEMBER))? {
                fs::remove_dir_all(root.join(MEMBER))?;
                fs::create_dir(root.join(MEMBER))?;
                shadow.sync_dir(root)?;
            }
            Ok(memory)
        })
    }

    fn crash(
        &self,
        next_root: &Path,
        image: impl FnOnce(&mut Shadow, MemoryDisk, &Path) -> io::Result<MemoryDisk>,
    ) -> io::Result<Self> {
        let inner = &self.inner;
        self.alive()?;
        let watch = inner.watch.lock();
        drop({ watch }.take());
        fs::create_dir_all(next_root)?;
        let root = next_root.to_owned();
        let memory = inner.memory.take_over();
        let memory = unseen(|| image(&mut self.shadow(), memory, &root))?;
        Ok(Self::boot(Inner {
            root,
            memory,
            shadow: inner.shadow.clone(),
            faults: inner.faults.clone(),
            trace: inner.trace.clone(),
            now: inner.now.clone(),
            number: inner.number,
            watch: Mutex::new(None),
            rehearsed: Mutex::default(),
        }))
    }

    /// Removes the real files of a finished boot. Call this after dropping the member's runtime.
    ///
    /// Fails with `ResourceBusy` if the boot is still running.
    pub fn remove_root(&self) -> io::Result<()> {
        if self.alive().is_ok() {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        fs::remove_dir_all(&self.inner.root)
    }

    fn shadow(&self) -> MutexGuard<'_, Shadow> {
        let shadow = &self.inner.shadow;
        shadow.lock()
    }

    /// Fails if the process that used this disk has died.
    fn alive(&self) -> io::Result<()> {
        let watch = &self.inner.watch;
        let watch = watch.lock();
        match *watch {
            Some(_) => Ok(()),
            None => Err(io::Error::other("the process that had this disk is dead")),
        }
    }

    /// Fails if the process has died, or a fault hits this operation.
    fn admit(&self, operation: Operation) -> io::Result<()> {
        if operation != Operation::Read {
            super::marks::disk_step();
        }
        self.alive()?;
        self.inner.faults.inject(operation)
    }

    fn place(&self, path: &Path) -> io::Result<Place> {
        if self.inner.root.starts_with(path) && path != self.inner.root {
            return Ok(Place::Above);
        }
        let outside = |_| {
            let why = format!("{} is not on this member's disk", path.display());
            io::Error::new(io::ErrorKind::PermissionDenied, why)
        };
        let inner = path.strip_prefix(&self.inner.root).map_err(outside)?;
        let mut parts = inner.components().map(|part| part.as_os_str());
        let (first, second) = (parts.next(), parts.next());
        let is_real = first.is_some_and(|first| first == MEMBER || first == RESTORING)
            && second.is_some_and(|second| {
                let second = second.to_string_lossy();
                second == "snapshot"
                    || second.starts_with("state-")
                    || second.starts_with("fetched-")
            });
        Ok(if is_real {
            Place::Real(path.to_owned())
        } else {
            Place::Memory(inner.to_owned())
        })
    }

    /// Adds a change to the in-memory files to the trace.
    fn trace(&self, what: u64, bytes: &[u8]) {
        let now = self.inner.now.load(Ordering::Relaxed);
        self.inner
            .trace
            .bytes(now, self.inner.number << 48 ^ what, bytes);
    }

    fn file(&self, side: Side, path: &Path) -> Box<dyn DiskFile> {
        Box::new(SimFile::new(self.clone(), side, path))
    }
}

fn above() -> io::Error {
    io::ErrorKind::PermissionDenied.into()
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.admit(Operation::Write)?;
        let side = match self.place(path)? {
            Place::Memory(path) => Side::Memory(self.inner.memory.create(&path)?),
            Place::Real(path) => {
                let mut options = OpenOptions::new();
                let file = options.read(true).write(true).create_new(true).open(path)?;
                Side::Real(file)
            }
            Place::Above => return Err(above()),
        };
        Ok(self.file(side, path))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.admit(Operation::Read)?;
        let side = match self.place(path)? {
            Place::Memory(path) => Side::Memory(self.inner.memory.open(&path)?),
            Place::Real(path) => Side::Real(OpenOptions::new().read(true).write(true).open(path)?),
            Place::Above => return Err(above()),
        };
        Ok(self.file(side, path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.admit(Operation::Write)?;
        match (self.place(from)?, self.place(to)?) {
            (Place::Memory(inner_from), Place::Memory(inner_to)) => {
                self.inner.memory.rename(&inner_from, &inner_to)?;
                if inner_from == Path::new(RESTORING) && from.exists() {
                    fs::rename(from, to)?;
                    self.shadow().sync_dir(self.root())?;
                }
                if inner_to.to_string_lossy().starts_with(REMOVED)
                    && inner_from == Path::new(MEMBER)
                {
                    self.inner.memory.sync_dir(Path::new(""))?;
                    fs::remove_dir_all(from)?;
                    fs::create_dir(from)?;
                    self.shadow().sync_dir(from)?;
                    self.shadow().sync_dir(self.root())?;
                }
                Ok(())
            }
            (Place::Real(from), Place::Real(to)) => fs::rename(from, to),
            _ => Err(io::ErrorKind::CrossesDevices.into()),
        }
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.admit(Operation::Write)?;
        match (self.place(from)?, self.place(to)?) {
            _ if self.inner.faults.lacks_hard_links() => Err(io::ErrorKind::Unsupported.into()),
            // A copy is enough, because members link an in-memory file only to test whether hard links work.
            (Place::Memory(from), Place::Memory(to)) => {
                let memory = &self.inner.memory;
                let bytes = memory.bytes(&from)?;
                memory.create(&to)?.write_all_at(&bytes, 0)
            }
            (Place::Real(from), Place::Real(to)) => fs::hard_link(from, to),
            _ => Err(io::ErrorKind::CrossesDevices.into()),
        }
    }

    /// All files on the memory side share one ID, because no fault replaces such a file.
    fn file_id(&self, path: &Path) -> io::Result<Option<(u64, u64)>> {
        self.alive()?;
        match self.place(path)? {
            Place::Memory(path) if self.inner.memory.exists(&path)? => Ok(Some((0, 0))),
            Place::Memory(_) => Err(io::ErrorKind::NotFound.into()),
            Place::Real(path) => fs::metadata(path).map(|it| Some((it.dev(), it.ino()))),
            Place::Above => Err(above()),
        }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.admit(Operation::Write)?;
        match self.place(path)? {
            Place::Memory(path) => self.inner.memory.remove_file(&path),
            Place::Real(path) => fs::remove_file(path),
            Place::Above => Err(above()),
        }
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.admit(Operation::Write)?;
        match self.place(path)? {
            // Refuse to remove the data directory of a running member.
            Place::Memory(path) if Path::new(MEMBER).starts_with(&path) => Err(above()),
            Place::Memory(inner) => {
                if inner == Path::new(RESTORING) && path.exists() {
                    fs::remove_dir_all(path)?;
                }
                self.inner.memory.remove_dir_all(&inner)
            }
            Place::Real(path) => fs::remove_dir_all(path),
            Place::Above => Err(above()),
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.admit(Operation::Write)?;
        match self.place(path)? {
            Place::Memory(path) => self.inner.memory.create_dir_all(&path),
            Place::Real(path) => {
                let is_restoring = path.starts_with(self.root().join(RESTORING));
                let top = if is_restoring { RESTORING } else { MEMBER };
                self.inner.memory.create_dir_all(Path::new(top))?;
                fs::create_dir_all(path)
            }
            Place::Above => Ok(()),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.admit(Operation::Read)?;
        let real = |dir: &Path| -> io::Result<Vec<String>> {
            let entries = fs::read_dir(dir)?.map(|entry| {
                let name = entry?.file_name();
                Ok(name.to_string_lossy().into_owned())
            });
            entries.collect()
        };
        let mut names = match self.place(dir)? {
            Place::Memory(inner) => {
                let mut names = self.inner.memory.list(&inner)?;
                if inner == Path::new(MEMBER) || inner == Path::new(RESTORING) && dir.exists() {
                    names.extend(real(dir)?);
                }
                names
            }
            Place::Real(dir) => real(&dir)?,
            Place::Above => return Err(above()),
        };
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.admit(Operation::Read)?;
        match self.place(path)? {
            Place::Memory(path) => self.inner.memory.exists(&path),
            Place::Real(path) => path.try_exists(),
            Place::Above => Ok(true),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.admit(Operation::Sync)?;
        match self.place(dir)? {
            Place::Memory(inner) => {
                self.inner.memory.sync_dir(&inner)?;
                self.trace(file::SYNC_DIR, inner.as_os_str().as_encoded_bytes());
                if inner == Path::new(MEMBER) {
                    self.shadow().sync_dir(dir)?;
                }
                Ok(())
            }
            Place::Real(dir) => self.shadow().sync_dir(&dir),
            Place::Above => Ok(()),
        }
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.admit(Operation::Write)?;
        match self.place(path)? {
            Place::Memory(path) => self.inner.memory.lock(&path),
            Place::Real(_) | Place::Above => Err(above()),
        }
    }

    /// Models memtables that fill by 1 MB a second, and that are flushed at a size that varies by member.
    fn modeled_memtable_bytes(&self) -> Option<u64> {
        Some(self.inner.now.load(Ordering::Relaxed) % ((2 + self.inner.number % 3) << 20))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.admit(Operation::Read)?;
        let memory = self.inner.memory.free_bytes(path)?;
        self.inner.faults.recount(|| self.held_bytes());
        let engine = self.inner.faults.engine_space().unwrap_or(u64::MAX);
        let engine = match engine {
            0..FREE_STEP => engine,
            _ => engine - engine % FREE_STEP,
        };
        Ok(memory.min(engine).min(AMPLE))
    }
}
