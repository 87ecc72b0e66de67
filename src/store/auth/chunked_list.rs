//! A sorted list that is cheap to copy, change and encode again.
//!
//! Every change to a role's permissions or a user's roles works on a copy, and rewrites the whole row. So the list is
//! kept in shared chunks, each with its encoded bytes. A change copies and encodes one chunk, and the row is then
//! assembled from bytes.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// A longer chunk is split in half.
const CHUNK_ITEMS_MAX: usize = 128;

pub trait Item: Clone {
    /// What the list is sorted by.
    fn key(&self) -> &[u8];
}

/// Items with the same key stay in the order in which they were added.
///
/// Invariants: no chunk is empty. A list that was imported out of order has just one chunk, so that changes have the same
/// results as in a plain vector.
#[derive(Clone)]
pub struct ChunkedList<T>(Vec<Arc<Chunk<T>>>);

struct Chunk<T> {
    items: Vec<T>,
    encoded: OnceLock<Vec<u8>>,
}

impl<T: Item> ChunkedList<T> {
    pub fn iter(&self) -> impl Iterator<Item = &T> + Clone {
        self.0.iter().flat_map(|chunk| &chunk.items)
    }

    /// Replaces the first item that has the same key and satisfies `is_same`. If there is none, adds `item` after all
    /// items with that key.
    pub(super) fn put(&mut self, item: T, is_same: impl Fn(&T) -> bool) {
        let chunks = self.chunks_for(item.key());
        let same = chunks.clone().find_map(|chunk| {
            let position = self.0[chunk].items.iter().position(&is_same);
            position.map(|position| (chunk, position))
        });
        match (same, chunks.last()) {
            (Some((chunk, position)), _) => self.edit(chunk, |items| items[position] = item),
            (None, Some(chunk)) => self.edit(chunk, |items| {
                items.insert(items.partition_point(|it| it.key() <= item.key()), item);
            }),
            (None, None) => *self = Self::from(vec![item]),
        }
    }

    /// Removes every item that satisfies `is_same`. All such items must have `key`. Returns whether any were removed.
    pub(super) fn remove(&mut self, key: &[u8], is_same: impl Fn(&T) -> bool) -> bool {
        let mut was_there = false;
        for chunk in self.chunks_for(key).rev() {
            if self.0[chunk].items.iter().any(&is_same) {
                self.edit(chunk, |items| items.retain(|it| !is_same(it)));
                was_there = true;
            }
        }
        was_there
    }

    /// Whether an item has this key. The list must be in order.
    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        let chunks = &self.0[self.chunks_for(key)];
        let has_it = |items: &[T]| items.binary_search_by(|it| it.key().cmp(key)).is_ok();
        chunks.iter().any(|chunk| has_it(&chunk.items))
    }

    /// Appends all items to a row. The encoded bytes are cached, so always pass the same `encode` for a list.
    pub fn encode(&self, row: &mut Vec<u8>, encode: impl Fn(&mut Vec<u8>, &T)) {
        let pieces = self.0.iter().map(|chunk| {
            chunk.encoded.get_or_init(|| {
                let mut bytes = Vec::new();
                chunk.items.iter().for_each(|item| encode(&mut bytes, item));
                bytes
            })
        });
        row.reserve(pieces.clone().map(Vec::len).sum());
        pieces.for_each(|piece| row.extend_from_slice(piece));
    }

    /// The chunks that could have items with this key. A new item with this key belongs in the last of these chunks.
    fn chunks_for(&self, key: &[u8]) -> Range<usize> {
        let later = self.0.get(1..).unwrap_or_default();
        let first = later.partition_point(|chunk| chunk.items[0].key() < key);
        let last = later.partition_point(|chunk| chunk.items[0].key() <= key);
        first..self.0.len().min(last + 1)
    }

    fn edit(&mut self, chunk: usize, edit: impl FnOnce(&mut Vec<T>)) {
        let mut items = self.0[chunk].items.clone();
        edit(&mut items);
        self.0.splice(chunk..=chunk, Self::from(items).0);
    }
}

impl<T: Item> From<Vec<T>> for ChunkedList<T> {
    fn from(items: Vec<T>) -> Self {
        let chunk = |items| {
            let encoded = OnceLock::new();
            Arc::new(Chunk { items, encoded })
        };
        if items.is_empty() {
            return Self::default();
        }
        if items.len() <= CHUNK_ITEMS_MAX || !items.is_sorted_by(|a, b| a.key() <= b.key()) {
            return Self(vec![chunk(items)]);
        }
        let parts = items.chunks(CHUNK_ITEMS_MAX / 2 + 1);
        Self(parts.map(|part| chunk(part.to_vec())).collect())
    }
}

impl<T> Default for ChunkedList<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Item + PartialEq> PartialEq for ChunkedList<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Item + Eq> Eq for ChunkedList<T> {}

impl<T: Item + fmt::Debug> fmt::Debug for ChunkedList<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::cell::Cell;

    /// A key, a part that tells items with that key apart, and a value.
    type Entry = [u8; 3];

    impl Item for Entry {
        fn key(&self) -> &[u8] {
            &self[..1]
        }
    }

    #[test]
    fn change_encodes_only_one_chunk_again() {
        let entries = (0..=u8::MAX).flat_map(|key| (0..40).map(move |part| [key, part, 0]));
        let (list, encoded) = (ChunkedList::from(Vec::from_iter(entries)), Cell::new(0));
        let cost = |list: &ChunkedList<Entry>| {
            list.encode(&mut Vec::new(), |_, _| encoded.set(encoded.get() + 1));
            encoded.take()
        };
        assert_eq!(cost(&list), 10_240);
        let mut changed = list.clone();
        changed.put([100, 77, 0], |_| false);
        assert!(cost(&changed) <= CHUNK_ITEMS_MAX);
        assert!(changed.remove(&[9], |it| *it == [9, 9, 0]));
        assert!(cost(&changed) <= CHUNK_ITEMS_MAX);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Members compare hashes of their rows, so the order must be the same as in releases that keep the list in a
        /// vector.
        #[test]
        fn list_changes_like_a_vector(
            mut plain in vec([0u8..4, 0u8..60, 0u8..200], 0..400), is_sorted in any::<bool>(),
            changes in vec((any::<bool>(), [0u8..5, 0u8..90, 0u8..200]), 0..400),
        ) {
            if is_sorted {
                plain.sort_by_key(|it| it[0]);
            }
            let mut list = ChunkedList::from(plain.clone());
            for (is_put, entry) in changes {
                let is_same = |it: &Entry| it[..2] == entry[..2];
                let same = plain.iter().position(is_same);
                match (is_put, same) {
                    (true, Some(same)) => plain[same] = entry,
                    (true, None) => plain.insert(plain.partition_point(|it| it[0] <= entry[0]), entry),
                    (false, _) => plain.retain(|it| !is_same(it)),
                }
                match is_put {
                    true => list.put(entry, is_same),
                    false => prop_assert_eq!(list.remove(entry.key(), is_same), same.is_some()),
                }
                let mut row = Vec::new();
                list.encode(&mut row, |row, entry| row.extend_from_slice(entry));
                prop_assert_eq!(&row[..], plain.as_flattened());
                if is_sorted {
                    prop_assert_eq!(list.has_key(entry.key()), plain.iter().any(|it| it[0] == entry[0]));
                }
            }
        }
    }
}
