//! Tracks the disk location of every log entry, and caches the payloads of the newest entries.
//!
//! Log indices are consecutive, so the index is just a deque of 24-byte slots: 24 MB for a million
//! entries. The cache covers the newest slots. An entry stays cached at least until it is on disk
//! and its slot records the location.

use super::segment::Sequence;
use bytes::Bytes;
use quorate_base::types::Position;
use std::collections::VecDeque;

/// The location of an entry's record. Sequence numbers start at 1, and 0 means "not written yet".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) sequence: Sequence,
    pub(super) offset: u32,
    pub(super) payload_bytes: u32,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    term: u64,
    place: Place,
    /// The payload's first byte, or 0 if it is empty.
    first_byte: u8,
}

impl Slot {
    fn is_written(&self) -> bool {
        self.place.sequence != 0
    }
}

const _: () = assert!(
    size_of::<Slot>() <= 24,
    "the index is kept in memory for every entry"
);

/// Invariants:
///
/// * `cache` holds the payloads of the last `cache.len()` slots.
/// * Every entry that isn't written yet is in the cache.
/// * If there are slots, `first` is the log index of the first one.
#[derive(Default)]
pub(super) struct Index {
    /// Log index of the first slot, or of the next entry if there are no slots. `None` means that
    /// the next entry can have any index.
    first: Option<u64>,
    slots: VecDeque<Slot>,
    cache: VecDeque<Bytes>,
    cache_bytes: usize,
    purged: Option<Position>,
    /// The last entry's position. During recovery, the entry may have no slot.
    last: Option<Position>,
}

impl Index {
    pub(super) fn purged(&self) -> Option<Position> {
        self.purged
    }

    pub(super) fn last(&self) -> Option<Position> {
        self.last
    }

    /// The index that the next entry must have, or `None` if any index is allowed.
    pub(super) fn next(&self) -> Option<u64> {
        self.first.map(|first| first + self.slots.len() as u64)
    }

    /// The half-open range of indices that can be read.
    pub(super) fn range(&self) -> (u64, u64) {
        let first = self.first.unwrap_or(0);
        (first, first + self.slots.len() as u64)
    }

    /// The size of an entry, or 0 if there is none at this index.
    pub(super) fn payload_bytes(&self, index: u64) -> u64 {
        match self.get(index) {
            Some((_, Ok(payload))) => payload.len() as u64,
            Some((_, Err(place))) => place.payload_bytes.into(),
            None => 0,
        }
    }

    /// Initializes the index of a log whose earlier segments were removed.
    pub(super) fn start_after(&mut self, purged: Option<Position>, last: Option<Position>) {
        self.purged = purged;
        self.last = last;
        self.first = last.map(|last| last.index.saturating_add(1));
    }

    /// Adds the next entry. The caller has checked its index.
    pub(super) fn push(&mut self, position: Position, payload: Bytes) {
        let payload_bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        self.push_slot(
            position,
            Place {
                sequence: 0,
                offset: 0,
                payload_bytes,
            },
            payload.first().copied().unwrap_or(0),
        );
        self.cache_bytes += payload.len();
        self.cache.push_back(payload);
    }

    /// Adds the next entry during recovery, without caching it.
    pub(super) fn push_written(&mut self, position: Position, place: Place, first_byte: u8) {
        debug_assert!(self.cache.is_empty(), "the cache is a suffix of the slots");
        self.push_slot(position, place, first_byte);
    }

    fn push_slot(&mut self, position: Position, place: Place, first_byte: u8) {
        debug_assert!(
            self.next().is_none_or(|next| next == position.index),
            "no holes"
        );
        self.first.get_or_insert(position.index);
        self.slots.push_back(Slot {
            term: position.term,
            place,
            first_byte,
        });
        self.last = Some(position);
    }

    /// Records where an entry was written, if it is still in the log. It may have been truncated
    /// since it was queued, and even replaced by an entry of another term.
    pub(super) fn written(&mut self, position: Position, place: Place) {
        if let Some(at) = self.slot_of(position.index)
            && self.slots[at].term == position.term
        {
            debug_assert_eq!(self.slots[at].place.payload_bytes, place.payload_bytes);
            self.slots[at].place = place;
        }
    }

    /// Evicts the oldest payloads until the cache fits in `budget` bytes. Never evicts an entry
    /// that isn't on disk yet.
    pub(super) fn evict(&mut self, budget: usize) {
        while self.cache_bytes > budget {
            let oldest = self.slots.len() - self.cache.len();
            if !self.slots.get(oldest).is_some_and(Slot::is_written) {
                break;
            }
            self.drop_oldest_payload();
        }
    }

    fn drop_oldest_payload(&mut self) {
        if let Some(payload) = self.cache.pop_front() {
            self.cache_bytes -= payload.len();
        }
    }

    /// An entry's position, and its payload's first byte.
    pub(super) fn outline(&self, index: u64) -> Option<(Position, u8)> {
        let Slot {
            term, first_byte, ..
        } = self.slots[self.slot_of(index)?];
        Some((Position { term, index }, first_byte))
    }

    pub(super) fn position_of(&self, index: u64) -> Option<Position> {
        if let Some(at) = self.slot_of(index) {
            return Some(Position {
                term: self.slots[at].term,
                index,
            });
        }
        [self.purged, self.last]
            .into_iter()
            .flatten()
            .find(|position| position.index == index)
    }

    /// Returns an entry's position, with its payload if it is cached and its disk location if not.
    pub(super) fn get(&self, index: u64) -> Option<(Position, Result<&Bytes, Place>)> {
        let at = self.slot_of(index)?;
        let slot = &self.slots[at];
        let uncached = self.slots.len() - self.cache.len();
        let payload = match at.checked_sub(uncached) {
            Some(at) => Ok(&self.cache[at]),
            None => Err(slot.place),
        };
        Some((
            Position {
                term: slot.term,
                index,
            },
            payload,
        ))
    }

    /// Drops every entry after `keep`, which is in the log or is the purged position.
    pub(super) fn truncate_after(&mut self, keep: Option<Position>) {
        let keep_until = keep
            .or(self.purged)
            .map(|position| position.index.saturating_add(1));
        let (first, end) = self.range();
        let cut = end.saturating_sub(keep_until.unwrap_or(first).max(first));
        for _ in 0..cut {
            self.slots.pop_back();
            if let Some(payload) = self.cache.pop_back() {
                self.cache_bytes -= payload.len();
            }
        }
        self.last = keep.or(self.purged);
        if self.slots.is_empty() {
            self.first = keep_until;
        }
    }

    /// Drops every entry up to and including `upto`. If that is beyond the last entry, the log
    /// continues after `upto`.
    pub(super) fn purge(&mut self, upto: Position) {
        let (first, end) = self.range();
        for _ in first..end.min(upto.index.saturating_add(1)) {
            if self.cache.len() == self.slots.len() {
                self.drop_oldest_payload();
            }
            self.slots.pop_front();
        }
        self.purged = Some(upto);
        if self.slots.is_empty() && self.last.is_none_or(|last| last.index <= upto.index) {
            self.last = Some(upto);
        }
        let next = self.last.map_or(0, |last| last.index.saturating_add(1));
        self.first = Some(next - self.slots.len() as u64);
    }

    /// The last entry of each of the newest terms, newest first.
    pub(super) fn term_ends(&self, terms_max: usize) -> Vec<Position> {
        let mut ends: Vec<Position> = self.last.into_iter().collect();
        let (first, _) = self.range();
        while ends.len() < terms_max
            && let Some(term) = ends.last().map(|end| end.term)
            && let Some(before) = self
                .slots
                .partition_point(|slot| slot.term < term)
                .checked_sub(1)
        {
            ends.push(Position {
                term: self.slots[before].term,
                index: first + before as u64,
            });
        }
        ends
    }

    fn slot_of(&self, index: u64) -> Option<usize> {
        let at = usize::try_from(index.checked_sub(self.first?)?).ok()?;
        (at < self.slots.len()).then_some(at)
    }
}
