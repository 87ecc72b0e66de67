//! An in-memory file system that tracks what is durable and can lose the rest. For tests and the simulator.
//!
//! Data becomes durable when its file is synced, and names when their directory is synced. A rename across directories
//! needs a sync of either one. The power can be cut at any change, which makes that call and all later ones fail. The
//! disk's contents afterward are chosen at random: any subset of the 512-byte sectors of each unsynced write, and any
//! subset or prefix of the unsynced name changes.
//!
//! A failed sync behaves as on Linux: the dirty data stays readable but never reaches the disk unless it is rewritten,
//! and the next sync succeeds.
//!
//! A bad block also behaves as on Linux: a direct read fails with `ENODATA`, and a cached read of any block in the same
//! folio fails with `EIO`.
//!
//! * [`contents`]: a file's visible and durable data.
//! * [`names`]: the directory tree and changes to it.
//! * [`state`]: both together.

mod contents;
mod names;
mod state;

use super::{Disk, DiskFile};
use contents::{BLOCK_BYTES, Change, FOLIO_BYTES};
use names::{NameChange, Node, drop_orphans, is_root};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;
use rustix::io::Errno;
use state::{State, no_power};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum file size. It keeps offset arithmetic from overflowing.
const FILE_BYTES_MAX: u64 = 1 << 40;

/// Clones share the same disk.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<State>>);

impl MemoryDisk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The number of writes, syncs and name changes requested so far.
    pub fn changes(&self) -> u64 {
        self.state().changes
    }

    /// The number of file syncs so far.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    pub fn files_created(&self) -> u64 {
        self.state().created
    }

    /// Cuts the power at change number `change`, counted from the start.
    pub fn cut_at(&self, change: u64) {
        self.state().cut_at = Some(change);
    }

    /// Makes a file sync fail. `syncs` counts from now, so 1 means the next one.
    pub fn fail_sync_after(&self, syncs: u64) {
        let mut state = self.state();
        state.failing_sync = Some(state.syncs.saturating_add(syncs));
    }

    /// The total size of all files.
    pub fn used(&self) -> u64 {
        self.state().used()
    }

    /// Sets the capacity. A write that would make the total size of all files exceed it fails.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity = bytes;
    }

    /// Like [`Self::set_capacity`], but the error is `EDQUOT`, and the reported free space doesn't show the limit.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.state().quota = bytes;
    }

    /// Makes the block that holds byte `at` unreadable until it is written again. If a write covers only part of the
    /// block, the rest reads as zeros.
    pub fn spoil_block(&self, path: &Path, at: u64) -> io::Result<()> {
        self.state().file_mut(path)?.spoil(at);
        Ok(())
    }

    /// The disk as it is found after a power cut.
    pub fn after_cut(&self, random: &mut StdRng) -> Self {
        let state = self.state();
        let keep = match random.random_range(0..4) {
            0 => 0.0,
            1 => 0.5,
            2 => 0.9,
            _ => 1.0,
        };
        let mut names = state.durable_names.clone();
        let prefix = random
            .random_bool(0.5)
            .then(|| random.random_range(0..=state.pending_names.len()));
        for (at, change) in state.pending_names.iter().enumerate() {
            if prefix.map_or_else(|| random.random_bool(keep), |prefix| at < prefix) {
                change.apply(&mut names);
            }
        }
        let names = drop_orphans(names);
        let files = state.files.iter();
        let files = files.map(|(number, file)| (*number, file.after_cut(keep, random)));
        let mut after = State {
            files: files.collect(),
            durable_names: names.clone(),
            names,
            created: state.created,
            capacity: state.capacity,
            quota: state.quota,
            ..State::default()
        };
        after.forget_files();
        Self(Arc::new(Mutex::new(after)))
    }

    /// The disk after a power cut that loses everything that wasn't synced.
    pub fn durable_part(&self) -> Self {
        let state = self.state();
        let names = drop_orphans(state.durable_names.clone());
        let files = state.files.iter();
        Self(Arc::new(Mutex::new(State {
            files: files
                .map(|(number, it)| (*number, it.durable_part()))
                .collect(),
            durable_names: names.clone(),
            names,
            ..State::default()
        })))
    }

    /// The paths below `dir` whose names or contents a power cut could change.
    pub fn unsynced(&self, dir: &Path) -> BTreeSet<PathBuf> {
        let state = self.state();
        let all = state.names.iter().chain(&state.durable_names);
        let differs = |(path, node): &(&PathBuf, &Node)| {
            let is_dirty = |number| state.files.get(number).is_some_and(|it| it.is_dirty());
            state.names.get(*path) != state.durable_names.get(*path)
                || matches!(node, Node::File(number) if is_dirty(number))
        };
        let below = all.filter(|(path, _)| path.starts_with(dir));
        below.filter(differs).map(|it| it.0.clone()).collect()
    }

    /// Simulates a process crash without a power cut: unsynced writes stay visible, but still aren't durable. Older
    /// clones of this disk and their files return errors.
    pub fn take_over(&self) -> Self {
        let mut state = self.state();
        let old = std::mem::take(&mut *state);
        state.is_gone = true;
        let mut after = State {
            files: old.files,
            names: old.names,
            durable_names: old.durable_names,
            pending_names: old.pending_names,
            created: old.created,
            capacity: old.capacity,
            quota: old.quota,
            ..State::default()
        };
        after.files.values_mut().for_each(|file| file.open = 0);
        after.forget_files();
        Self(Arc::new(Mutex::new(after)))
    }

    /// A deep copy.
    pub fn copy(&self) -> Self {
        let state = self.state();
        let mut files = state.files.clone();
        files.values_mut().for_each(|file| file.open = 0);
        Self(Arc::new(Mutex::new(State {
            files,
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            pending_names: state.pending_names.clone(),
            created: state.created,
            ..State::default()
        })))
    }

    /// Corrupts a file by flipping `bits` in the byte at `at`, in both the visible and the durable contents.
    pub fn flip(&self, path: &Path, at: u64, bits: u8) -> io::Result<()> {
        let mut state = self.state();
        let file = state.file_mut(path)?;
        if at >= file.now.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for contents in [&mut file.now, &mut file.durable] {
            let mut byte = [0];
            // The durable contents can be shorter.
            if contents.read(&mut byte, at).is_some() {
                contents.write(at, &[byte[0] ^ bits]);
            }
        }
        Ok(())
    }

    /// Corrupts a file by truncating both its visible and its durable contents to `length` bytes.
    pub fn truncate(&self, path: &Path, length: u64) -> io::Result<()> {
        let mut state = self.state();
        let file = state.file_mut(path)?;
        for contents in [&mut file.now, &mut file.durable] {
            contents.set_len(contents.len().min(length));
        }
        Ok(())
    }

    /// Reads a whole file.
    pub fn bytes(&self, path: &Path) -> io::Result<Vec<u8>> {
        Ok(self.state().file_mut(path)?.now.bytes())
    }
}

impl MemoryDisk {
    fn handle(&self, number: u64) -> io::Result<Box<dyn DiskFile>> {
        self.state().opened(number)?.open += 1;
        Ok(Box::new(Handle {
            disk: self.clone(),
            number,
        }))
    }
}

impl Disk for MemoryDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let number = self.state().create(path)?;
        self.handle(number)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let number = self.state().number(path)?;
        self.handle(number)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let node = state.node(from)?;
        state.needs_parent(to)?;
        let is_inside = to.starts_with(from) && to != from;
        match (node, state.node(to)) {
            _ if is_inside || is_root(from) => return Err(io::ErrorKind::InvalidInput.into()),
            (_, Err(_)) | (Node::File(_), Ok(Node::File(_))) => {}
            (Node::File(_), Ok(Node::Dir)) => return Err(io::ErrorKind::IsADirectory.into()),
            (Node::Dir, Ok(Node::File(_))) => return Err(io::ErrorKind::NotADirectory.into()),
            (Node::Dir, Ok(Node::Dir)) => {
                if state.names.keys().any(|name| name.parent() == Some(to)) {
                    return Err(io::ErrorKind::DirectoryNotEmpty.into());
                }
            }
        }
        let (from, to) = (from.to_owned(), to.to_owned());
        state.change_name(NameChange::Rename { from, to, node })
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let node = Node::File(state.number(path)?);
        state.change_name(NameChange::Remove(path.to_owned(), node))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        match state.node(path)? {
            Node::Dir => state.change_name(NameChange::Remove(path.to_owned(), Node::Dir)),
            Node::File(_) => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let mut missing = Vec::new();
        for dir in path.ancestors() {
            match state.node(dir) {
                Ok(Node::Dir) => break,
                Ok(Node::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(dir),
                Err(error) => return Err(error),
            }
        }
        for dir in missing.into_iter().rev() {
            state.change_name(NameChange::Create(dir.to_owned(), Node::Dir))?;
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        if let Node::File(_) = state.node(dir)? {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let inside = state.names.keys().filter(|path| path.parent() == Some(dir));
        let names = inside.filter_map(|path| path.file_name());
        Ok(names
            .map(|name| name.to_string_lossy().into_owned())
            .collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.state().node(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        if state.change()? {
            return Err(no_power());
        }
        if let Node::File(_) = state.node(dir)? {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let (durable, pending) = std::mem::take(&mut state.pending_names)
            .into_iter()
            .partition(|change| change.is_in(dir));
        state.pending_names = pending;
        let durable: Vec<NameChange> = durable;
        for change in durable {
            change.apply(&mut state.durable_names);
        }
        state.forget_files();
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut state = self.state();
        if let Err(error) = state.number(path) {
            if error.kind() != io::ErrorKind::NotFound {
                return Err(error);
            }
            state.create(path)?;
        }
        if !state.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(Lock {
            disk: self.clone(),
            path: path.to_owned(),
        }))
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        let state = self.state();
        if state.is_gone {
            return Err(no_power());
        }
        let used = state.used();
        Ok(state
            .capacity
            .map_or(u64::MAX, |capacity| capacity.saturating_sub(used)))
    }
}

/// Holds the lock on a path until it is dropped.
struct Lock {
    disk: MemoryDisk,
    path: PathBuf,
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.disk.state().locks.remove(&self.path);
    }
}

struct Handle {
    disk: MemoryDisk,
    number: u64,
}

impl Handle {
    fn change(&self, change: Change) -> io::Result<()> {
        let mut state = self.disk.state();
        let before = state.opened(self.number)?.now.len();
        let end = match &change {
            Change::Write(offset, bytes) => offset.saturating_add(bytes.len() as u64),
            Change::SetLen(length) => *length,
        };
        if end > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let grown = end.saturating_sub(before);
        // Only writes are checked against the capacity.
        if let (Some(capacity), Change::Write(..), 1..) = (state.capacity, &change, grown)
            && state.used().saturating_add(grown) > capacity
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if let Change::Write(..) = change {
            state.check_quota(grown)?;
        }
        let is_cut = state.change()?;
        state.opened(self.number)?.change(change);
        if is_cut { Err(no_power()) } else { Ok(()) }
    }

    /// Like the kernel, extends the read to whole `unit`s (folios or blocks), and fails with `error` if one of them has
    /// a bad block.
    fn read(&self, buffer: &mut [u8], offset: u64, unit: u64, error: Errno) -> io::Result<()> {
        let mut state = self.disk.state();
        let file = state.opened(self.number)?;
        if file.is_bad(offset, buffer.len(), unit) {
            return Err(error.into());
        }
        let read = file.now.read(buffer, offset);
        read.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl DiskFile for Handle {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read(buffer, offset, FOLIO_BYTES, Errno::IO)
    }

    fn read_uncached_at(&self, bytes: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; bytes];
        self.read(&mut buffer, offset, BLOCK_BYTES, Errno::NODATA)?;
        Ok(buffer)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let before = self.len()?;
        self.disk.state().check_quota(len.saturating_sub(before))?;
        self.set_len(len.max(before))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.change(Change::Write(offset, bytes.to_vec()))
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        if state.change()? {
            return Err(no_power());
        }
        state.syncs += 1;
        let fails = state.failing_sync == Some(state.syncs);
        let file = state.opened(self.number)?;
        if fails {
            file.fail_to_sync();
            return Err(io::Error::other("the sync failed"));
        }
        file.sync();
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Change::SetLen(len))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.state().opened(self.number)?.now.len())
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if let Ok(file) = state.opened(self.number) {
            file.open = file.open.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests;
