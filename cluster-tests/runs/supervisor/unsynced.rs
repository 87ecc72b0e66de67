//! Tracks a member's unsynced writes, and undoes them in a power cut.
//!
//! `kill -9` loses nothing that was written, so it cannot tell a store that syncs from one that doesn't. Here every
//! write keeps the bytes it replaced until its file is synced. A power cut undoes, for each file, either everything
//! after a random moment or a random subset of the 512-byte sectors.
//!
//! When in doubt, data is kept, so that no store is blamed for a loss that could not happen. New names, truncations and
//! writes through `mmap` are never undone.

use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

/// The unit that a disk writes atomically.
const SECTOR: u64 = 512;
/// After this time, Linux starts writing dirty pages to disk even without a sync.
const WRITEBACK: Duration = Duration::from_secs(30);

/// Unsynced writes, by device and inode.
#[derive(Debug, Default)]
pub(super) struct Unsynced(BTreeMap<(u64, u64), (File, VecDeque<Write>)>);

#[derive(Debug)]
struct Write {
    at: Instant,
    offset: u64,
    bytes: u64,
    /// The bytes that the write replaced. Shorter than `bytes` if the write extended the file.
    old: Vec<u8>,
}

impl Unsynced {
    /// Records a write. Call this before the write happens.
    pub(super) fn write(&mut self, path: &Path, offset: u64, bytes: u64) -> io::Result<()> {
        let status = fs::metadata(path)?;
        if !status.is_file() {
            return Ok(());
        }
        let (file, writes) = match self.0.entry((status.dev(), status.ino())) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let file = File::options().read(true).write(true).open(path)?;
                entry.insert((file, VecDeque::new()))
            }
        };
        let mut old = vec![0; size(status.len().saturating_sub(offset).min(bytes))];
        file.read_exact_at(&mut old, offset)?;
        let at = Instant::now();
        writes.push_back(Write {
            at,
            offset,
            bytes,
            old,
        });
        self.write_back();
        Ok(())
    }

    pub(super) fn sync(&mut self, path: &Path) -> io::Result<()> {
        let status = fs::metadata(path)?;
        self.0.remove(&(status.dev(), status.ino()));
        Ok(())
    }

    pub(super) fn sync_all(&mut self) {
        self.0.clear();
    }

    fn write_back(&mut self) {
        self.0.retain(|_, (_, writes)| {
            writes.drain(..writes.partition_point(|it| it.at.elapsed() > WRITEBACK));
            !writes.is_empty()
        });
    }

    /// Undoes a random part of the unsynced writes, and treats the rest as synced. The member must be down.
    pub(super) fn cut_power(&mut self, random: &mut StdRng) -> io::Result<()> {
        self.write_back();
        for (file, writes) in std::mem::take(&mut self.0).into_values() {
            let luck = Luck::draw(writes.len(), random);
            let mut kept = BTreeSet::new();
            // Undo the newest write first, so that each sector ends up with contents that it once had, and a file that
            // grew can be truncated again.
            for (number, write) in writes.iter().enumerate().rev() {
                let mut to = write.offset.saturating_add(write.bytes);
                while to > write.offset {
                    let from = ((to - 1) / SECTOR * SECTOR).max(write.offset);
                    // A sector that reached the disk has all earlier writes to it too.
                    if kept.contains(&(from / SECTOR)) || luck.keeps(number, random) {
                        kept.insert(from / SECTOR);
                    } else {
                        write.undo(&file, from, to)?;
                    }
                    to = from;
                }
            }
        }
        Ok(())
    }
}

impl Write {
    fn undo(&self, file: &File, from: u64, to: u64) -> io::Result<()> {
        let old_end = self.offset + self.old.len() as u64;
        if from < old_end {
            let old = size(from - self.offset)..size(to.min(old_end) - self.offset);
            file.write_all_at(&self.old[old], from)?;
        }
        let (grown, length) = (from.max(old_end), file.metadata()?.len());
        if grown >= to.min(length) {
            Ok(())
        } else if length <= to {
            file.set_len(grown)
        } else {
            // A later sector was kept, so the file can't be truncated. Fill this range with zeros instead.
            file.write_all_at(&vec![0; size(to - grown)], grown)
        }
    }
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Which sectors reach the disk.
enum Luck {
    /// All sectors of the writes before this index, and some sectors of the write at this index.
    UpTo(usize),
    /// Each sector, with this probability.
    Each(f64),
}

impl Luck {
    fn draw(writes: usize, random: &mut StdRng) -> Self {
        if random.random_bool(0.5) {
            Self::UpTo(random.random_range(0..=writes))
        } else {
            Self::Each([0.0, 0.0, 0.5, 0.9][random.random_range(0..4)])
        }
    }

    fn keeps(&self, write: usize, random: &mut StdRng) -> bool {
        match *self {
            Self::UpTo(torn) if write == torn => random.random_bool(0.5),
            Self::UpTo(torn) => write < torn,
            Self::Each(share) => random.random_bool(share),
        }
    }
}
