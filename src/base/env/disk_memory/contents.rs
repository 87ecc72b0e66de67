//! One file's data: the visible contents, the durable contents, and the unsynced changes between them.

use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::ops::Range;

/// The number of bytes that a disk writes atomically.
const SECTOR: u64 = 512;
/// A page of zeros. Its length is the unit of allocation.
static ZEROS: [u8; 4096] = [0; 4096];
const PAGE: u64 = ZEROS.len() as u64;
/// The unit in which a disk goes bad.
pub(super) const BLOCK_BYTES: u64 = PAGE;
/// The unit in which the page cache reads.
pub(super) const FOLIO_BYTES: u64 = 4 * PAGE;

/// Sparse file contents. Pages that have only held zeros aren't stored, because the Raft log prefills megabytes of
/// them.
#[derive(Clone, Default)]
pub(super) struct Contents {
    pages: BTreeMap<u64, Vec<u8>>,
    length: u64,
}

impl Contents {
    pub(super) fn len(&self) -> u64 {
        self.length
    }

    /// Fills `buffer` from `offset`. Returns `None` if the file is too short.
    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> Option<()> {
        let end = offset.checked_add(buffer.len() as u64)?;
        if end > self.length {
            return None;
        }
        for (at, range) in pieces(offset, buffer.len(), PAGE) {
            let part = buffer.get_mut(range)?;
            match self.pages.get(&(at / PAGE)) {
                Some(page) => part.copy_from_slice(page.get(within(at, part.len()))?),
                None => part.fill(0),
            }
        }
        Some(())
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut all = vec![0; usize::try_from(self.length).unwrap_or(0)];
        // Reading exactly the file's length can't fail.
        self.read(&mut all, 0).unwrap_or_default();
        all
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Write(offset, bytes) => self.write(*offset, bytes),
            Change::SetLen(length) => self.set_len(*length),
        }
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        for (at, range) in pieces(offset, bytes.len(), PAGE) {
            let part = bytes.get(range).unwrap_or_default();
            let number = at / PAGE;
            if !self.pages.contains_key(&number) && ZEROS.starts_with(part) {
                continue;
            }
            let page = self.pages.entry(number).or_insert_with(|| ZEROS.to_vec());
            if let Some(place) = page.get_mut(within(at, part.len())) {
                place.copy_from_slice(part);
            }
        }
        let end = offset.saturating_add(bytes.len() as u64);
        self.length = self.length.max(end);
    }

    pub(super) fn set_len(&mut self, length: u64) {
        if length < self.length {
            let beyond = self.pages.split_off(&(length / PAGE));
            // Keep the start of the page that contains the new end.
            if let Some(mut page) = beyond
                .into_iter()
                .next()
                .filter(|(at, _)| *at == length / PAGE)
            {
                let kept = within(length, 0).start;
                page.1.iter_mut().skip(kept).for_each(|byte| *byte = 0);
                self.pages.insert(page.0, page.1);
            }
        }
        self.length = length;
    }
}

/// Splits the `length` bytes at `offset` at every multiple of `unit`. Yields each piece's file offset and its range
/// within those bytes.
fn pieces(offset: u64, length: usize, unit: u64) -> impl Iterator<Item = (u64, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done >= length {
            return None;
        }
        let at = offset.saturating_add(done as u64);
        let to_border = usize::try_from(unit - at % unit).unwrap_or(usize::MAX);
        let from = done;
        done = done.saturating_add(to_border).min(length);
        Some((at, from..done))
    })
}

/// Whether the `length` bytes at `offset` share a `unit` with the byte `at`.
fn touches(offset: u64, length: usize, unit: u64, at: u64) -> bool {
    pieces(offset, length, unit).any(|it| it.0 / unit == at / unit)
}

/// The range within a page for `length` bytes at the file offset `at`.
fn within(at: u64, length: usize) -> Range<usize> {
    let from = usize::try_from(at % PAGE).unwrap_or(0);
    from..from.saturating_add(length)
}

#[derive(Clone)]
pub(super) enum Change {
    Write(u64, Vec<u8>),
    SetLen(u64),
}

#[derive(Clone, Default)]
pub(super) struct File {
    pub(super) now: Contents,
    pub(super) durable: Contents,
    /// The unsynced changes, oldest first.
    pending: Vec<Change>,
    /// The number of open handles.
    pub(super) open: u64,
    /// The offsets of the unreadable blocks.
    bad: Vec<u64>,
}

impl File {
    pub(super) fn change(&mut self, change: Change) {
        // A disk replaces a bad block when it is written.
        self.bad.retain(|at| match &change {
            Change::Write(offset, bytes) => !touches(*offset, bytes.len(), BLOCK_BYTES, *at),
            Change::SetLen(length) => at < length,
        });
        self.now.apply(&change);
        self.pending.push(change);
    }

    pub(super) fn spoil(&mut self, at: u64) {
        let start = at - at % BLOCK_BYTES;
        self.now.pages.remove(&(start / PAGE));
        self.durable.pages.remove(&(start / PAGE));
        self.bad.push(start);
    }

    /// Whether a read of these bytes, extended to whole `unit`s, meets a bad block.
    pub(super) fn is_bad(&self, offset: u64, length: usize, unit: u64) -> bool {
        self.bad.iter().any(|at| touches(offset, length, unit, *at))
    }

    /// Makes all pending changes durable.
    pub(super) fn sync(&mut self) {
        for change in std::mem::take(&mut self.pending) {
            self.durable.apply(&change);
        }
    }

    /// Simulates a failed sync: the pending changes stay readable, but will never become durable.
    pub(super) fn fail_to_sync(&mut self) {
        self.pending.clear();
    }

    pub(super) fn is_dirty(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn durable_part(&self) -> Self {
        Self {
            now: self.durable.clone(),
            bad: self.bad.clone(),
            ..Self::default()
        }
    }

    /// The file after a power cut. Each sector of an unsynced write survives with probability `keep`.
    pub(super) fn after_cut(&self, keep: f64, random: &mut StdRng) -> Self {
        let mut bytes = self.durable.clone();
        for change in &self.pending {
            match change {
                Change::SetLen(_) => {
                    if random.random_bool(keep) {
                        bytes.apply(change);
                    }
                }
                Change::Write(offset, written) => {
                    for (at, range) in pieces(*offset, written.len(), SECTOR) {
                        if random.random_bool(keep) {
                            bytes.write(at, written.get(range).unwrap_or_default());
                        }
                    }
                }
            }
        }
        Self {
            now: bytes.clone(),
            durable: bytes,
            bad: self.bad.clone(),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn paged_contents_match_a_plain_vector() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut pages, mut plain) = (Contents::default(), Vec::new());
        for _ in 0..400 {
            let offset = random.random_range(0..20_000_usize);
            if random.random_bool(0.2) {
                pages.set_len(offset as u64);
                plain.resize(offset, 0);
            } else {
                let fill = if random.random_bool(0.5) {
                    0
                } else {
                    random.random()
                };
                let bytes = vec![fill; random.random_range(0..9000)];
                pages.write(offset as u64, &bytes);
                plain.resize(plain.len().max(offset + bytes.len()), 0);
                plain[offset..offset + bytes.len()].copy_from_slice(&bytes);
            }
            assert!(pages.bytes() == plain);
        }
        let mut beyond = [0; 2];
        assert!(pages.read(&mut beyond, pages.len() - 1).is_none());
        assert!(pages.read(&mut beyond, u64::MAX).is_none());
    }

    #[test]
    fn zeros_take_no_memory() {
        let mut pages = Contents::default();
        pages.write(0, &vec![0; 1 << 20]);
        assert_eq!((pages.len(), pages.pages.len()), (1 << 20, 0));
        pages.write(5000, b"x");
        assert_eq!(pages.pages.len(), 1);
    }
}
