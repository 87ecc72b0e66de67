//! The count index, which counts the live keys of a range in microseconds.
//!
//! *Fences* divide the keys into segments, and the index stores the number of keys in each. A count sums whole
//! segments and scans only the two ends. A segment that grows past 512 keys is read once and split into eight,
//! after clients have received their replies. Adjacent segments that have lost most of their keys are merged.
//!
//! ```text
//! keys     a  b  c  d  e  f  g  h        fences: "", d and g; "" stands before everything
//! counts   ""=3     d=3      g=2
//! count [b, h) = (3 - 1) + 3 + 1         walks a..b and g..h
//! ```
//!
//! Fences are stored in chunks behind `Arc`s. Cloning the index copies only pointers, and a change copies only the
//! chunks it touches. So every published batch can cheaply have its own index.

use crate::mvcc::Error;
use crate::storage::{Bounds, Family, Scan, View};
use bytes::Bytes;
use std::sync::Arc;

/// Size of a segment after a split. Adjacent segments are merged if their combined size is no larger.
const SEGMENT_KEYS: u64 = 64;
/// A segment with more keys is split.
///
/// With a limit of 512, one new key in 448 causes a split, and each split reads 512 rows. So splits read 1 + 1/7 rows
/// per new key. With 256, it would be one key in 192, and 1 + 1/3 rows.
const SEGMENT_MAX: u64 = 512;
/// A chunk with more fences is split.
const CHUNK_FENCES: usize = 256;

/// Consecutive fence keys, packed into one buffer. Searching keys that are scattered over the heap would cost a cache
/// miss per step. The keys are copied, because each original key is a slice of its log entry and would keep the whole
/// entry in memory.
#[derive(Clone, Debug, Default)]
struct Fences {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Fences {
    fn len(&self) -> usize {
        self.ends.len()
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before])
    }

    fn key(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at]]
    }

    fn push(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len());
    }

    fn insert(&mut self, at: usize, key: &[u8]) {
        let start = self.start(at);
        self.bytes.splice(start..start, key.iter().copied());
        self.ends.insert(at, start);
        self.ends[at..].iter_mut().for_each(|end| *end += key.len());
    }

    fn remove(&mut self, at: usize) {
        let range = self.start(at)..self.ends[at];
        let len = range.len();
        self.bytes.drain(range);
        self.ends.remove(at);
        self.ends[at..].iter_mut().for_each(|end| *end -= len);
    }

    fn split_off(&mut self, at: usize) -> Self {
        let start = self.start(at);
        let bytes = self.bytes.split_off(start);
        let ends = self
            .ends
            .split_off(at)
            .into_iter()
            .map(|end| end - start)
            .collect();
        Self { bytes, ends }
    }

    /// The last fence at or before `key`. The first fence must not be after `key`.
    fn find(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.len());
        while high - low > 1 {
            let middle = low.midpoint(high);
            if self.key(middle) <= key {
                low = middle;
            } else {
                high = middle;
            }
        }
        low
    }
}

/// A run of consecutive fences. Counts change often and fences rarely, so clones share the fences.
#[derive(Clone, Debug)]
struct Chunk {
    fences: Arc<Fences>,
    /// For each fence, the number of live keys from that fence up to the next.
    counts: Vec<u64>,
    /// The sum of `counts`.
    keys: u64,
}

impl Chunk {
    fn new(fences: Fences, counts: Vec<u64>) -> Arc<Self> {
        let keys = counts.iter().sum();
        Arc::new(Self {
            fences: Arc::new(fences),
            counts,
            keys,
        })
    }

    fn first(&self) -> &[u8] {
        self.fences.key(0)
    }
}

/// Invariants: chunks and their fences are sorted by key. The first fence is the empty key. Every chunk has at
/// least one fence, and its `keys` is the sum of its counts.
#[derive(Clone, Debug)]
pub struct CountIndex {
    chunks: Vec<Arc<Chunk>>,
    /// One key from each segment that has become oversized since the last [`Self::split_long_segments`].
    long_segments: Vec<Box<[u8]>>,
}

impl CountIndex {
    pub fn empty() -> Self {
        Self {
            chunks: vec![Chunk::new(first_fence(), vec![0])],
            long_segments: Vec::new(),
        }
    }

    /// Builds the index by scanning all live keys, and passes each key and row to `visit`. Stops and returns `None`
    /// if `visit` returns false.
    pub fn build(
        view: &View<'_>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Error>,
    ) -> Result<Option<Self>, Error> {
        let mut chunks = Vec::new();
        let mut fences = first_fence();
        let mut counts = vec![0];
        let mut cursor = view.cursor(Family::Current, Bounds::default(), Scan::Bulk)?;
        while let Some((key, row)) = cursor.row() {
            if !visit(key, row)? {
                return Ok(None);
            }
            if counts.last() == Some(&SEGMENT_KEYS) {
                if counts.len() == CHUNK_FENCES / 2 {
                    let full = (std::mem::take(&mut fences), std::mem::take(&mut counts));
                    chunks.push(Chunk::new(full.0, full.1));
                }
                fences.push(key);
                counts.push(0);
            }
            if let Some(last) = counts.last_mut() {
                *last += 1;
            }
            cursor.advance()?;
        }
        chunks.push(Chunk::new(fences, counts));
        let long_segments = Vec::new();
        Ok(Some(Self {
            chunks,
            long_segments,
        }))
    }

    /// Total number of live keys.
    pub fn total(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.keys).sum()
    }

    /// Counts the live keys in `[start, end)`, or from `start` on. `view` must show the state that this index
    /// describes.
    pub fn count(&self, view: &View<'_>, start: &[u8], end: Option<&[u8]>) -> Result<u64, Error> {
        if end.is_some_and(|end| end <= start) {
            return Ok(0);
        }
        if let Some(end) = end
            && self.find(start) == self.find(end)
        {
            return walk(view, start, Some(end));
        }
        let below_end = match end {
            Some(end) => self.rank(view, end)?,
            None => self.total(),
        };
        Ok(below_end.saturating_sub(self.rank(view, start)?))
    }

    /// Number of live keys below `key`.
    fn rank(&self, view: &View<'_>, key: &[u8]) -> Result<u64, Error> {
        let (at, fence) = self.find(key);
        let before: u64 = self.chunks[..at].iter().map(|chunk| chunk.keys).sum();
        let chunk = &self.chunks[at];
        let within: u64 = chunk.counts[..fence].iter().sum();
        Ok(before + within + walk(view, chunk.fences.key(fence), Some(key))?)
    }

    /// The last fence at or before `key`, as a chunk index and an index within the chunk.
    fn find(&self, key: &[u8]) -> (usize, usize) {
        let chunk = self.find_chunk(0, key);
        (chunk, self.chunks[chunk].fences.find(key))
    }

    /// The last chunk that starts at or before `key`. The search begins at chunk `from`.
    fn find_chunk(&self, from: usize, key: &[u8]) -> usize {
        let behind = &self.chunks[from + 1..];
        from + behind.partition_point(|chunk| chunk.first() <= key)
    }

    /// Adds a newly created key.
    pub fn add(&mut self, key: &[u8]) {
        self.add_behind(0, key);
    }

    /// Adds newly created keys, which must be sorted.
    pub fn add_all(&mut self, keys: &[&Bytes]) {
        let mut at = 0;
        for key in keys {
            at = self.add_behind(at, key);
        }
    }

    /// Adds a key that belongs in chunk `from` or a later one. Returns that chunk's index.
    fn add_behind(&mut self, from: usize, key: &[u8]) -> usize {
        let next = self.chunks.get(from + 1);
        // In a sorted batch, most keys are in the same chunk as the previous one.
        let at = match next.is_some_and(|next| next.first() <= key) {
            true => self.find_chunk(from + 1, key),
            false => from,
        };
        let chunk = Arc::make_mut(&mut self.chunks[at]);
        let fence = chunk.fences.find(key);
        chunk.keys += 1;
        chunk.counts[fence] += 1;
        if chunk.counts[fence] == SEGMENT_MAX + 1 {
            self.long_segments.push(key.into());
        }
        at
    }

    /// Removes a deleted key. Fails if its segment is already empty.
    pub fn remove(&mut self, key: &[u8]) -> Result<(), Error> {
        let (at, fence) = self.find(key);
        let chunk = Arc::make_mut(&mut self.chunks[at]);
        let keys = chunk.counts[fence].checked_sub(1).ok_or(DISAGREES)?;
        chunk.counts[fence] = keys;
        chunk.keys -= 1;
        if at > 0 && chunk.keys == 0 {
            // Remove the chunk. The previous chunk takes over its key range.
            self.chunks.remove(at);
            return Ok(());
        }
        let fits = |behind: &usize| {
            let keys = chunk.counts.get(*behind).copied();
            keys.is_some_and(|keys| keys == 0 || chunk.counts[behind - 1] + keys <= SEGMENT_KEYS)
        };
        // Merge this segment into the previous one, or merge the next segment into this one.
        if let Some(gone) = [fence, fence + 1]
            .into_iter()
            .filter(|at| *at > 0)
            .find(fits)
        {
            chunk.counts[gone - 1] += chunk.counts.remove(gone);
            Arc::make_mut(&mut chunk.fences).remove(gone);
        }
        Ok(())
    }

    /// Whether [`Self::split_long_segments`] has work to do.
    pub fn has_long_segments(&self) -> bool {
        !self.long_segments.is_empty()
    }

    /// Splits oversized segments, which slow down the counts that end in them. `view` must show the state that this
    /// index describes.
    pub fn split_long_segments(&mut self, view: &View<'_>) -> Result<(), Error> {
        for key in std::mem::take(&mut self.long_segments) {
            let (at, fence) = self.find(&key);
            // The segment may have shrunk since, or have been split for an earlier key.
            if self.chunks[at].counts[fence] > SEGMENT_MAX {
                self.split_segment(view, at, fence)?;
            }
        }
        Ok(())
    }

    fn split_segment(&mut self, view: &View<'_>, at: usize, fence: usize) -> Result<(), Error> {
        let chunk = &self.chunks[at];
        let next = if fence + 1 < chunk.fences.len() {
            Some(chunk.fences.key(fence + 1))
        } else {
            self.chunks.get(at + 1).map(|next| next.first())
        };
        let bounds = Bounds {
            lower: chunk.fences.key(fence).to_vec(),
            upper: next.map(<[u8]>::to_vec),
        };
        let chunk = Arc::make_mut(&mut self.chunks[at]);
        let fences = Arc::make_mut(&mut chunk.fences);
        let counted = std::mem::take(&mut chunk.counts[fence]);
        let piece = counted.div_ceil(counted / SEGMENT_KEYS);
        let mut last = fence;
        let mut found = 0;
        let mut cursor = view.cursor(Family::Current, bounds, Scan::Short)?;
        while let Some(key) = cursor.key() {
            if chunk.counts[last] == piece {
                last += 1;
                fences.insert(last, key);
                chunk.counts.insert(last, 0);
            }
            chunk.counts[last] += 1;
            found += 1;
            cursor.advance()?;
        }
        if found != counted {
            return Err(DISAGREES);
        }
        while self.chunks[at].counts.len() > CHUNK_FENCES {
            self.split_chunk(at);
        }
        Ok(())
    }

    /// Moves the last fences of a chunk into a new chunk.
    fn split_chunk(&mut self, at: usize) {
        let chunk = Arc::make_mut(&mut self.chunks[at]);
        let kept = chunk.counts.len() - CHUNK_FENCES / 2;
        let fences = Arc::make_mut(&mut chunk.fences).split_off(kept);
        let behind = Chunk::new(fences, chunk.counts.split_off(kept));
        chunk.keys -= behind.keys;
        self.chunks.insert(at + 1, behind);
    }

    /// Checks every segment against the keys in `view`. Returns the number of segments.
    #[cfg(test)]
    pub(crate) fn check(&self, view: &View<'_>) -> usize {
        let mut fences: Vec<&[u8]> = Vec::new();
        let mut counts: Vec<u64> = Vec::new();
        for chunk in &self.chunks {
            assert_eq!(chunk.keys, chunk.counts.iter().sum::<u64>());
            assert_eq!(chunk.fences.len(), chunk.counts.len());
            assert!((1..=CHUNK_FENCES).contains(&chunk.counts.len()));
            fences.extend((0..chunk.fences.len()).map(|at| chunk.fences.key(at)));
            counts.extend(&chunk.counts);
        }
        assert!(fences[0].is_empty() && fences.is_sorted_by(|a, b| a < b));
        for (at, counted) in counts.iter().enumerate() {
            let next = fences.get(at + 1).copied();
            assert_eq!(*counted, walk(view, fences[at], next).unwrap());
        }
        counts.len()
    }
}

/// The error for stored keys that don't match the index.
const DISAGREES: Error = Error::Corrupt {
    what: "the count index",
};

/// Returns a list with only the first fence: the empty key, which sorts before all other keys.
fn first_fence() -> Fences {
    let mut fences = Fences::default();
    fences.push(&[]);
    fences
}

/// Counts live keys in `[start, end)` one by one.
fn walk(view: &View<'_>, start: &[u8], end: Option<&[u8]>) -> Result<u64, Error> {
    if end.is_some_and(|end| end <= start) {
        return Ok(0);
    }
    let bounds = Bounds {
        lower: start.to_vec(),
        upper: end.map(<[u8]>::to_vec),
    };
    let mut cursor = view.cursor(Family::Current, bounds, Scan::Short)?;
    let mut keys = 0;
    while cursor.key().is_some() {
        keys += 1;
        cursor.advance()?;
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Engine, EngineOptions};
    use std::collections::BTreeSet;

    /// A simple deterministic random number generator.
    struct Dice(u64);

    impl Dice {
        fn roll(&mut self) -> u64 {
            self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
            xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes())
        }
    }

    fn key(n: u64) -> Bytes {
        Bytes::from(format!("{n:x}"))
    }

    #[test]
    fn index_counts_match_a_scan_as_keys_are_created_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineOptions::small()).unwrap();
        let view = engine.latest();
        let mut index = CountIndex::empty();
        let mut live = BTreeSet::new();
        let mut dice = Dice(1);
        let mut segments_most = 0;
        // Mostly creations, then mostly deletions.
        for (round, deletes_in_ten) in (0..30).map(|n| (n, if n < 20 { 1 } else { 7 })) {
            let older = index.clone();
            index.split_long_segments(&view).unwrap();
            let segments = index.check(&view);
            assert!(segments as u64 >= index.total() / SEGMENT_MAX);
            assert!(segments as u64 <= 1 + index.total() / (SEGMENT_KEYS / 4));
            segments_most = segments_most.max(segments);
            let mut batch = engine.batch();
            let (mut created, mut deleted) = (BTreeSet::new(), BTreeSet::new());
            for _ in 0..6000 {
                let key = key(dice.roll() % 150_000);
                if dice.roll() % 10 < deletes_in_ten {
                    if live.contains(&key) && !created.contains(&key) {
                        deleted.insert(key);
                    }
                } else if !live.contains(&key) {
                    created.insert(key);
                }
            }
            for key in &created {
                batch.put(Family::Current, key, b"");
                live.insert(key.clone());
            }
            index.add_all(&created.iter().collect::<Vec<_>>());
            for key in &deleted {
                batch.delete(Family::Current, key);
                index.remove(key).unwrap();
                live.remove(key);
            }
            // A published index never changes.
            older.check(&view);
            engine.write(batch).unwrap();
            assert_eq!(index.total(), live.len() as u64, "round {round}");
            for _ in 0..10 {
                let (start, end) = (key(dice.roll()), key(dice.roll()));
                let wanted = live
                    .range(start.clone()..)
                    .take_while(|key| **key < end)
                    .count();
                let counted = index.count(&view, &start, Some(&end)).unwrap();
                assert_eq!(counted, wanted as u64, "round {round}: {start:?}..{end:?}");
                let counted = index.count(&view, &start, None).unwrap();
                assert_eq!(counted, live.range(start..).count() as u64);
            }
        }
        assert!(live.len() > 10_000);
        assert!(segments_most > 2 * CHUNK_FENCES);
        let rebuilt = CountIndex::build(&view, |_, _| Ok(true)).unwrap().unwrap();
        assert_eq!(rebuilt.total(), index.total());
        rebuilt.check(&view);
        let mut batch = engine.batch();
        for key in &live {
            batch.delete(Family::Current, key);
            index.remove(key).unwrap();
        }
        engine.write(batch).unwrap();
        assert_eq!((index.check(&view), index.total()), (1, 0));
        assert!(index.remove(b"a").is_err());
    }

    #[test]
    fn oversized_segment_is_fully_split_in_one_pass() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineOptions::small()).unwrap();
        let view = engine.latest();
        let mut index = CountIndex::empty();
        let mut batch = engine.batch();
        for key in (0..40_000).map(key) {
            batch.put(Family::Current, &key, b"");
            index.add(&key);
        }
        engine.write(batch).unwrap();
        assert_eq!(index.check(&view), 1);
        index.split_long_segments(&view).unwrap();
        assert_eq!(index.check(&view), 40_000 / 64);
    }
}
