//! An external merge sort that orders any number of versions by revision.
//!
//! The state stores versions by key. This sorts references to them, without their values. Entries that don't fit in
//! memory are spilled to a file in sorted runs, which are merged while reading.

use super::row::Place;
use quorate_base::env::{Disk, DiskFile};
use quorate_base::memory::Budget;
use std::cmp::Ordering;
use std::io;
use std::mem;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of bytes to buffer before spilling a run.
const RUN_BYTES: usize = 48 << 20;
/// The read size for each run.
const READ_BYTES: u64 = 128 << 10;
/// An entry's memory overhead, in addition to its key.
const ENTRY_BYTES: usize = 48;
/// The size of an entry's header in a run: revision (i64), sub-revision (u32), record length (u32) and key length
/// (u32).
const HEAD_BYTES: usize = 20;

/// A reference to a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) place: Place,
    pub(super) key: Box<[u8]>,
    /// The length of the version's record in etcd's format, or 0 for a deletion.
    pub(super) record_bytes: u32,
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.place.cmp(&other.place)
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

pub(super) struct Sorter {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The spill file. It is already unlinked, so even a crash doesn't leave it behind.
    file: Option<Arc<dyn DiskFile>>,
    runs: Vec<Range<u64>>,
    held: Vec<Entry>,
    held_bytes: usize,
    run_bytes: usize,
}

impl Sorter {
    /// `path` is an unused path for the spill file.
    pub(super) fn new(disk: Arc<dyn Disk>, path: &Path, budget: Budget) -> Self {
        Self {
            disk,
            path: path.to_owned(),
            file: None,
            runs: Vec::new(),
            held: Vec::new(),
            held_bytes: 0,
            run_bytes: budget.buffer(RUN_BYTES),
        }
    }

    pub(super) fn push(&mut self, entry: Entry) -> io::Result<()> {
        self.held_bytes += entry.key.len() + ENTRY_BYTES;
        self.held.push(entry);
        if self.held_bytes > self.run_bytes {
            self.write_run()?;
        }
        Ok(())
    }

    fn write_run(&mut self) -> io::Result<()> {
        self.held_bytes = 0;
        let mut entries = mem::take(&mut self.held);
        entries.sort_unstable();
        let file = match &self.file {
            Some(file) => Arc::clone(file),
            None => {
                let file: Arc<dyn DiskFile> = self.disk.create(&self.path)?.into();
                self.disk.remove_file(&self.path)?;
                self.file = Some(Arc::clone(&file));
                file
            }
        };
        let begin = self.runs.last().map_or(0, |run| run.end);
        let (mut end, mut bytes) = (begin, Vec::new());
        for entry in &entries {
            bytes.extend_from_slice(&entry.place.0.to_le_bytes());
            bytes.extend_from_slice(&entry.place.1.to_le_bytes());
            bytes.extend_from_slice(&entry.record_bytes.to_le_bytes());
            let length = u32::try_from(entry.key.len()).map_err(io::Error::other)?;
            bytes.extend_from_slice(&length.to_le_bytes());
            bytes.extend_from_slice(&entry.key);
            if bytes.len() as u64 >= READ_BYTES {
                file.write_all_at(&bytes, end)?;
                end += bytes.len() as u64;
                bytes.clear();
            }
        }
        file.write_all_at(&bytes, end)?;
        self.runs.push(begin..end + bytes.len() as u64);
        Ok(())
    }

    pub(super) fn finish(mut self) -> Sorted {
        self.held.sort_unstable();
        Sorted {
            file: self.file,
            runs: self.runs,
            held: self.held.into(),
        }
    }
}

/// The sorted runs, which can be merged more than once.
pub(super) struct Sorted {
    file: Option<Arc<dyn DiskFile>>,
    runs: Vec<Range<u64>>,
    held: Arc<[Entry]>,
}

impl Sorted {
    pub(super) fn merge(&self) -> io::Result<Merge> {
        let mut sources = vec![Source {
            next: None,
            rest: Rest::Held(Arc::clone(&self.held), 0),
        }];
        if let Some(file) = &self.file {
            sources.extend(self.runs.iter().map(|run| Source {
                next: None,
                rest: Rest::Run(Arc::clone(file), run.clone(), Vec::new(), 0),
            }));
        }
        for source in &mut sources {
            source.advance()?;
        }
        Ok(Merge { sources })
    }
}

/// Yields the entries in order.
pub(super) struct Merge {
    sources: Vec<Source>,
}

impl Merge {
    pub(super) fn next(&mut self) -> io::Result<Option<Entry>> {
        let waiting = self
            .sources
            .iter_mut()
            .filter(|source| source.next.is_some());
        match waiting.min_by(|a, b| a.next.cmp(&b.next)) {
            Some(source) => source.advance(),
            None => Ok(None),
        }
    }
}

struct Source {
    next: Option<Entry>,
    rest: Rest,
}

enum Rest {
    Held(Arc<[Entry]>, usize),
    /// The file, the run's unread byte range, a read buffer, and the number of buffered bytes already consumed.
    Run(Arc<dyn DiskFile>, Range<u64>, Vec<u8>, usize),
}

impl Source {
    /// Returns the current entry and loads the next one.
    fn advance(&mut self) -> io::Result<Option<Entry>> {
        let next = match &mut self.rest {
            Rest::Held(entries, at) => {
                *at += 1;
                entries.get(*at - 1).cloned()
            }
            Rest::Run(file, left, read, taken) => read_entry(file.as_ref(), left, read, taken)?,
        };
        Ok(mem::replace(&mut self.next, next))
    }
}

fn read_entry(
    file: &dyn DiskFile,
    left: &mut Range<u64>,
    read: &mut Vec<u8>,
    taken: &mut usize,
) -> io::Result<Option<Entry>> {
    loop {
        let rest = read.get(*taken..).unwrap_or_default();
        if let Some((entry, length)) = entry(rest) {
            *taken += length;
            return Ok(Some(entry));
        }
        if left.is_empty() {
            return Ok(None);
        }
        read.drain(..*taken);
        *taken = 0;
        let length = (left.end - left.start).min(READ_BYTES);
        let more = file.read_vec_at(usize::try_from(length).unwrap_or_default(), left.start)?;
        read.extend_from_slice(&more);
        left.start += length;
    }
}

/// Decodes the first entry in `bytes`, and returns it with its length. Returns `None` if it is incomplete.
fn entry(bytes: &[u8]) -> Option<(Entry, usize)> {
    let (revision, rest) = bytes.split_first_chunk::<8>()?;
    let (number, rest) = rest.split_first_chunk::<4>()?;
    let (record, rest) = rest.split_first_chunk::<4>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let length = u32::from_le_bytes(*length) as usize;
    let entry = Entry {
        place: (i64::from_le_bytes(*revision), u32::from_le_bytes(*number)),
        key: rest.get(..length)?.into(),
        record_bytes: u32::from_le_bytes(*record),
    };
    Some((entry, HEAD_BYTES + length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::disk_memory::MemoryDisk;

    #[test]
    fn external_sort_orders_entries_however_many_runs_are_spilled() {
        for run_bytes in [100, 5_000, RUN_BYTES] {
            let disk = Arc::new(MemoryDisk::default());
            let mut sorter = Sorter {
                run_bytes,
                ..Sorter::new(disk.clone(), Path::new("/sort"), Budget::default())
            };
            for n in 0..1000_u32 {
                let place = (i64::from(n * 7 % 1000), n % 3);
                sorter
                    .push(Entry {
                        place,
                        key: vec![b'k'; (n % 50) as usize].into(),
                        record_bytes: n,
                    })
                    .unwrap();
            }
            let sorted = sorter.finish();
            assert!(!disk.exists(Path::new("/sort")).unwrap());
            for _ in 0..2 {
                let mut merge = sorted.merge().unwrap();
                for revision in 0..1000 {
                    let entry = merge.next().unwrap().unwrap();
                    assert_eq!(entry.place.0, revision);
                    assert_eq!(i64::from(entry.record_bytes) * 7 % 1000, revision);
                    assert_eq!(entry.key.len(), (entry.record_bytes % 50) as usize);
                }
                assert_eq!(merge.next().unwrap(), None);
            }
        }
    }
}
