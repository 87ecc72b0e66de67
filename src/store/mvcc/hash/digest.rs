//! An incremental hash of the state, which members compare to detect divergence. Updating it costs about ten
//! nanoseconds per change. It is stored in the head with every batch, and is the same on every member that applied
//! the same log. A full scan ([`state_hash`](super::state_hash)) would find the same differences, but takes
//! minutes.
//!
//! It consists of three sums, so it doesn't depend on how entries are batched:
//!
//! * *changes*: the hashes of all changes ever made, including the values that each read from the state (create
//!   revision, version, previous revision). If two members' states differ, this differs as soon as a command
//!   touches the difference.
//! * *live*: the hashes of the live keys with their revisions and sizes. A version is added when it is written and
//!   subtracted when it is superseded. The scan after startup ([`KeyCensus`](crate::mvcc::KeyCensus)) recomputes
//!   this sum, which detects missing or extra rows.
//! * *keys*: the number of live keys.
//!
//! A [`Mark`] is the digest at one log position. Members batch entries differently, so they record one at every 64th
//! entry as well as at the end of each batch. Two members that applied the same entries therefore have marks in common.

use crate::mvcc::Head;
use crate::mvcc::store::row::Meta;
use quorate_base::types::Position;
use std::collections::VecDeque;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Every member records its digest (a `Mark`) at each log entry whose index is a multiple of this.
pub const MARK_EVERY: u64 = 64;
/// The number of recorded digests to keep. Two members can be compared only while their recorded digests overlap.
pub const MARKS_MAX: usize = 512;

/// Increment this when the input of a `Mark`'s hash changes. Hashes of different formats are not compared.
pub const MARK_FORMAT: u32 = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    pub changes: u64,
    pub live: u64,
    pub keys: u64,
}

impl Digest {
    /// Adds a live version.
    pub fn begin(&mut self, key: &[u8], meta: &Meta, value_bytes: u64) {
        self.live = self.live.wrapping_add(live_hash(key, meta, value_bytes));
        self.keys += 1;
    }

    /// Subtracts a version that is no longer live.
    pub fn end(&mut self, key: &[u8], meta: &Meta, value_bytes: u64) {
        self.live = self.live.wrapping_sub(live_hash(key, meta, value_bytes));
        self.keys = self.keys.saturating_sub(1);
    }

    /// Adds a change to the digest, given as a key and an encoded row. The row doesn't have to be stored anywhere.
    pub fn change(&mut self, key: &[u8], row: &[u8]) {
        let hash = xxh3_64_with_seed(row, xxh3_64(key));
        self.changes = self.changes.wrapping_add(hash);
    }

    /// Adds the changes accumulated in `other`.
    pub fn add_changes(&mut self, other: &Self) {
        self.changes = self.changes.wrapping_add(other.changes);
    }

    pub fn remove_changes(&mut self, other: &Self) {
        self.changes = self.changes.wrapping_sub(other.changes);
    }

    /// Whether two states have the same live keys.
    pub fn agrees_on_live_keys(&self, other: &Self) -> bool {
        (self.live, self.keys) == (other.live, other.keys)
    }
}

fn live_hash(key: &[u8], meta: &Meta, value_bytes: u64) -> u64 {
    let words = [
        meta.create.cast_unsigned(),
        meta.modified.cast_unsigned(),
        u64::from(meta.sub),
        meta.version.cast_unsigned(),
        meta.lease.cast_unsigned(),
        value_bytes,
    ];
    let row: [[u8; 8]; 6] = words.map(u64::to_le_bytes);
    xxh3_64_with_seed(key, xxh3_64(row.as_flattened()))
}

/// A hash of the state at a log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    pub at: Position,
    pub hash: u64,
}

impl Mark {
    /// `None` if no entry has been applied.
    pub fn of(head: &Head) -> Option<Self> {
        let at = head.applied?;
        // The head depends only on the log, so members at the same log position get the same hash.
        let hash = xxh3_64(&head.encode());
        Some(Self { at, hash })
    }
}

/// A `Mark` for an entry in the middle of a batch. It is completed when the batch is written and its events are hashed.
pub(in crate::mvcc) struct PendingMark {
    pub(in crate::mvcc) head: Head,
    /// The number of the batch's events that were applied up to this entry.
    pub(in crate::mvcc) events: usize,
}

/// The most recently recorded digests, oldest first.
#[derive(Debug, Default)]
pub struct Marks {
    marks: VecDeque<Mark>,
}

impl Marks {
    /// Appends digests, which must be newer than the existing ones. Of those taken at the end of a batch, only the
    /// newest is kept. Otherwise they would evict the periodic digests, which are the ones that members have in common.
    pub fn extend(&mut self, marks: impl IntoIterator<Item = Mark>) {
        for mark in marks {
            let replaces =
                |last: &Mark| last.at == mark.at || !last.at.index.is_multiple_of(MARK_EVERY);
            if self.marks.back().is_some_and(replaces) {
                self.marks.pop_back();
            }
            if self.marks.len() == MARKS_MAX {
                self.marks.pop_front();
            }
            self.marks.push_back(mark);
        }
    }

    pub fn to_vec(&self) -> Vec<Mark> {
        self.marks.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(index: u64) -> Mark {
        Mark {
            at: Position { term: 1, index },
            hash: index,
        }
    }

    #[test]
    fn end_of_batch_digests_do_not_evict_periodic_digests() {
        let mut marks = Marks::default();
        for index in 1..=3 * MARK_EVERY + 5 {
            marks.extend([mark(index)]);
        }
        let indexes: Vec<u64> = marks.to_vec().iter().map(|mark| mark.at.index).collect();
        assert_eq!(indexes, [64, 128, 192, 197]);
        for index in 1..=MARKS_MAX as u64 {
            marks.extend([mark(index * MARK_EVERY)]);
        }
        assert_eq!(marks.to_vec().len(), MARKS_MAX);
        assert_eq!(marks.to_vec()[0], mark(MARK_EVERY));
    }

    #[test]
    fn superseding_a_version_removes_its_hash_from_the_digest() {
        let meta = Meta {
            create: 2,
            modified: 5,
            sub: 1,
            version: 3,
            lease: 7,
        };
        let mut digest = Digest::default();
        digest.begin(b"a", &meta, 10);
        let one = digest;
        digest.begin(b"b", &meta, 10);
        assert!(!digest.agrees_on_live_keys(&one));
        digest.end(b"b", &meta, 10);
        assert_eq!(digest, one);
        digest.end(b"a", &meta, 11);
        assert_ne!(digest.live, 0, "the value's size must be part of the hash");
    }

    #[test]
    fn startup_key_scan_reports_a_missing_row_as_corruption() {
        use crate::mvcc::{Error, KeyCensus, StoreOptions, Writer};
        use crate::storage::{EngineOptions, Family};
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        };
        let mut writer = Writer::open(dir.path(), &options).unwrap();
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index: 1 }).unwrap();
        for key in ["a", "b"] {
            txn.put(key.into(), "v".into(), 0, false).unwrap();
        }
        txn.finish_command();
        txn.commit().unwrap();
        writer.store().flush().unwrap();
        drop(writer);
        let writer = Writer::open(dir.path(), &options).unwrap();
        let store = writer.store();
        KeyCensus::take(store, || true).unwrap();
        assert_eq!(store.damage(), None);
        let mut batch = store.engine.batch();
        batch.delete(Family::Current, b"a");
        store.engine.write(batch).unwrap();
        store.flush().unwrap();
        drop(writer);
        let writer = Writer::open(dir.path(), &options).unwrap();
        let store = writer.store();
        let damaged = KeyCensus::take(store, || true).err().unwrap();
        assert!(matches!(damaged, Error::Corrupt { .. }), "{damaged}");
        assert_eq!(store.damage(), Some(damaged.to_string().as_str()));
    }
}
