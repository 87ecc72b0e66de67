//! Keeps the values that watchers have just received, because each is the previous value of its key's next event.
//!
//! Kubernetes asks for previous values in every watch, and rewrites each node's lease every ten seconds. By then the
//! old value has left RocksDB's memtable, so reading it takes two lookups in files.

use super::event::Event;
use crate::mvcc::Change;
use bytes::Bytes;
use quorate_base::types::{KeyValue, Revision};
use std::collections::BTreeMap;

/// Larger values aren't kept, because looking one up costs less than sending it does.
const VALUE_BYTES_MAX: usize = 12 << 10;
/// The memory that a pair takes in the map, without its key and value.
const OVERHEAD_BYTES: usize = 384;

/// Recent key-value pairs, by revision and key. If some events weren't passed in, a lookup can miss, but it never
/// returns a wrong value, because the revision must match.
#[derive(Default)]
pub(super) struct RecentValues {
    pairs: BTreeMap<(Revision, Bytes), KeyValue>,
    bytes: usize,
}

fn size(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len() + OVERHEAD_BYTES
}

impl RecentValues {
    /// Gives `event` its previous value if that is known, and keeps the new value in its place. The oldest values are
    /// dropped to stay within `bytes_max`. If a revision puts a key several times, pass either all of those events or
    /// none.
    pub(super) fn exchange(&mut self, event: &Event, bytes_max: usize) {
        let key = &event.key;
        if let Some(previous) = self.pairs.remove(&(event.previous_revision, key.clone())) {
            self.bytes -= size(&previous);
            // If a key changes twice in one revision, watchers get its value from before the whole revision.
            if event.lacks_previous() && event.previous_revision < event.revision {
                event.set_previous(Some(previous));
            }
        }
        let Change::Put {
            create,
            version,
            lease,
            ref value,
        } = event.change
        else {
            return;
        };
        let place = (event.revision, key.clone());
        let replaced = if value.len() <= VALUE_BYTES_MAX {
            let pair = KeyValue {
                key: key.clone(),
                create_revision: create,
                mod_revision: event.revision,
                version,
                value: value.clone(),
                lease,
            };
            self.bytes += size(&pair);
            self.pairs.insert(place, pair)
        } else {
            self.pairs.remove(&place)
        };
        self.bytes -= replaced.as_ref().map_or(0, size);
        self.shrink_to(bytes_max);
    }

    pub(super) fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some((_, oldest)) = self.pairs.pop_first()
        {
            self.bytes -= size(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the previous value that a put gets from memory. There is room for two short values.
    fn put(
        recent: &mut RecentValues,
        key: &str,
        value: &str,
        [previous, revision]: [Revision; 2],
    ) -> Option<Bytes> {
        let change = Change::Put {
            create: 1,
            version: 2,
            lease: 0,
            value,
        };
        let event = Event::copy(
            revision,
            &crate::mvcc::Event {
                author: 0,
                key,
                change,
                previous,
            },
        );
        recent.exchange(&event, 3 * OVERHEAD_BYTES);
        event.previous().map(|it| it.value.clone())
    }

    #[test]
    fn rewritten_keys_keep_their_place_and_the_oldest_value_is_dropped() {
        let recent = &mut RecentValues::default();
        put(recent, "a", "a2", [1, 2]);
        put(recent, "b", "b3", [1, 3]);
        assert_eq!(put(recent, "b", "b4", [3, 4]).unwrap(), "b3");
        assert_eq!(put(recent, "a", "a5", [2, 5]).unwrap(), "a2");
        put(recent, "c", "c6", [1, 6]);
        assert_eq!(put(recent, "b", "b7", [4, 7]), None);
    }

    #[test]
    fn outdated_value_is_never_used() {
        let recent = &mut RecentValues::default();
        put(recent, "a", "seen", [1, 2]);
        assert_eq!(put(recent, "a", "after a gap", [3, 4]), None);
        assert_eq!(put(recent, "a", "same revision", [4, 4]), None);
        assert_eq!(put(recent, "a", "next", [4, 5]).unwrap(), "same revision");
        // The key is deleted and created again in revision 5, but the watchers filter out the delete. The new value is
        // too large to keep, and the earlier value of revision 5 must not be used in its place.
        put(recent, "a", &"x".repeat(VALUE_BYTES_MAX + 1), [0, 5]);
        assert_eq!(put(recent, "a", "last", [5, 6]), None);
    }
}
