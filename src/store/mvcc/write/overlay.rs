//! Makes a batch's changes readable before they are written.
//!
//! For each key that the batch changed, the overlay has the current version and those that the batch superseded. A read
//! at any revision looks here first, and reads only the other keys from the engine.

use crate::mvcc::store::row::{Event, LiveValue, Meta, Stored, Totals};
use bytes::Bytes;
use quorate_base::types::{KeyRange, LeaseId, RangeEnd, Revision};
use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;

/// A live version with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Live {
    pub meta: Meta,
    pub value: Bytes,
    /// Whether only the version's event stores the value.
    pub is_large: bool,
}

impl Live {
    pub fn row_value(&self) -> LiveValue<'_> {
        match u32::try_from(self.value.len()) {
            Ok(bytes) if self.is_large => LiveValue::Large(bytes),
            _ => LiveValue::Inline(&self.value),
        }
    }
}

/// A version that this batch superseded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Superseded {
    pub meta: Meta,
    pub ended: Revision,
    /// `Inline(None)` means that the value is still in `current`, and must be copied before the batch is written.
    pub stored: Stored<Option<Bytes>>,
    pub value_bytes: u64,
    pub is_large: bool,
    /// The value, if this batch wrote it. It is kept here because its event is not in the engine yet.
    pub value: Option<Bytes>,
}

/// A key that this batch touched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Touched {
    /// Whether the key was live before the batch.
    pub was_live: bool,
    /// The key's lease before the batch, or 0.
    pub was_lease: LeaseId,
    pub now: Option<Live>,
    /// The versions that this batch superseded, oldest first. Omits versions that were written and superseded within
    /// one revision, because they can never be read.
    pub ended: Vec<Superseded>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingEvent {
    pub main: Revision,
    pub sub: u32,
    pub event: Event<Bytes>,
    pub totals: Totals,
}

impl PendingEvent {
    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.event.key.len() + self.event.value().len()
    }
}

#[derive(Default)]
pub struct Overlay {
    keys: BTreeMap<Bytes, Touched>,
    events: Vec<PendingEvent>,
    /// Number of events at the savepoint.
    savepoint: Option<usize>,
    /// The key's previous state for each change since the savepoint, oldest first. `None` if the key was untouched.
    /// The allocation is reused across savepoints.
    undo: Vec<(Bytes, Option<Before>)>,
}

/// A touched key's state before a change. `Touched::ended` is append-only, so its length is enough to restore it.
/// Copying that list would make repeated changes to one key quadratic.
struct Before {
    now: Option<Live>,
    ended: usize,
}

impl Overlay {
    pub fn get(&self, key: &[u8]) -> Option<&Touched> {
        self.keys.get(key)
    }

    pub fn keys(&self) -> &BTreeMap<Bytes, Touched> {
        &self.keys
    }

    pub fn events(&self) -> &[PendingEvent] {
        &self.events
    }

    pub fn into_events(self) -> Vec<PendingEvent> {
        self.events
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The touched keys of a range, in order.
    pub fn range(&self, range: &KeyRange) -> btree_map::Range<'_, Bytes, Touched> {
        let start = range.start.as_ref();
        let end = match &range.end {
            RangeEnd::Single => Bound::Included(start),
            // `BTreeMap::range` panics if the end is before the start, so clamp to an empty range.
            RangeEnd::Before(end) => Bound::Excluded(end.as_ref().max(start)),
            RangeEnd::Unbounded => Bound::Unbounded,
        };
        self.keys.range::<[u8], _>((Bound::Included(start), end))
    }

    /// A copy of the changes in `range`, for reading only. It shares their keys and values.
    pub fn within(&self, range: &KeyRange) -> Self {
        let keys = self.range(range).map(|(key, it)| (key.clone(), it.clone()));
        let events = self
            .events
            .iter()
            .filter(|it| range.contains(&it.event.key));
        Self {
            keys: keys.collect(),
            events: events.cloned().collect(),
            ..Self::default()
        }
    }

    /// Approximate memory use, without the keys and values.
    pub fn own_bytes(&self) -> usize {
        self.keys.len() * size_of::<(Bytes, Touched)>()
            + self.events.len() * size_of::<(PendingEvent, Superseded)>()
    }

    /// The batch's net change to the number of live keys in `range`.
    pub fn keys_added(&self, range: &KeyRange) -> i64 {
        self.range(range)
            .map(|(_, touched)| i64::from(touched.now.is_some()) - i64::from(touched.was_live))
            .sum()
    }

    /// Records an event and its effect on the key. `was` is the lease (or 0) of the replaced version, or `None` if
    /// the key was not live.
    pub fn change(
        &mut self,
        event: PendingEvent,
        was: Option<LeaseId>,
        ended: Option<Superseded>,
        now: Option<Live>,
    ) {
        let entry = self.keys.entry(event.event.key.clone());
        if self.savepoint.is_some() {
            let before = match &entry {
                btree_map::Entry::Occupied(touched) => Some(Before {
                    now: touched.get().now.clone(),
                    ended: touched.get().ended.len(),
                }),
                btree_map::Entry::Vacant(_) => None,
            };
            self.undo.push((entry.key().clone(), before));
        }
        let touched = entry.or_insert(Touched {
            was_live: was.is_some(),
            was_lease: was.unwrap_or(0),
            now: None,
            ended: Vec::new(),
        });
        if let Some(ended) = ended {
            if touched.ended.is_empty() {
                // Most keys change once per batch, and `push` would allocate space for four.
                touched.ended.reserve_exact(1);
            }
            touched.ended.push(ended);
        }
        touched.now = now;
        self.events.push(event);
    }

    /// Sets a key's state without an event. This cannot be rolled back. `was` is as in [`Self::change`].
    pub fn settle(&mut self, key: Bytes, was: Option<LeaseId>, now: Option<Live>) {
        let touched = self.keys.entry(key).or_insert(Touched {
            was_live: was.is_some(),
            was_lease: was.unwrap_or(0),
            now: None,
            ended: Vec::new(),
        });
        touched.now = now;
    }

    pub fn reserve(&mut self, changes: usize) {
        self.events.reserve(changes);
    }

    /// Starts recording changes so that they can be rolled back.
    pub fn set_savepoint(&mut self) {
        self.undo.clear();
        self.savepoint = Some(self.events.len());
    }

    pub fn release_savepoint(&mut self) {
        self.undo.clear();
        self.savepoint = None;
    }

    /// Undoes all changes since the savepoint.
    pub fn roll_back(&mut self) {
        let Some(events) = self.savepoint.take() else {
            return;
        };
        self.events.truncate(events);
        for (key, before) in self.undo.drain(..).rev() {
            let Some(before) = before else {
                self.keys.remove(&key);
                continue;
            };
            if let Some(touched) = self.keys.get_mut(&key) {
                touched.ended.truncate(before.ended);
                touched.now = before.now;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::store::row::Change;

    /// Puts `key` as the first change of revision `main`, or deletes it if `version` is 0.
    fn change(overlay: &mut Overlay, key: &'static str, main: Revision, version: i64) {
        let key = Bytes::from_static(key.as_bytes());
        let value = Bytes::from(main.to_string());
        let live = |modified, version| Live {
            meta: Meta {
                create: 2,
                modified,
                sub: 0,
                version,
                lease: 0,
            },
            value: value.clone(),
            is_large: false,
        };
        let ended = overlay.get(&key).and_then(|touched| touched.now.clone());
        let ended = ended.map(|old| Superseded {
            meta: old.meta,
            ended: main,
            value_bytes: 0,
            is_large: false,
            stored: Stored::InEvent,
            value: Some(old.value),
        });
        let event = PendingEvent {
            main,
            sub: 0,
            event: Event {
                key,
                change: Change::Delete,
                previous: 0,
                author: 0,
            },
            totals: Totals::default(),
        };
        let now = (version > 0).then(|| live(main, version));
        overlay.change(event, None, ended, now);
    }

    #[test]
    fn roll_back_restores_the_state_at_the_savepoint() {
        let (mut overlay, mut expected) = (Overlay::default(), Overlay::default());
        for overlay in [&mut overlay, &mut expected] {
            for main in 2..5 {
                change(overlay, "a", main, main - 1);
                change(overlay, "b", main, main - 1);
            }
            change(overlay, "b", 5, 0);
        }
        overlay.set_savepoint();
        // Repeatedly put and delete an existing key, a deleted key and a new key.
        for main in 6..40 {
            change(&mut overlay, "a", main, main % 3);
            change(&mut overlay, "b", main, main % 2);
            change(&mut overlay, "c", main, (main + 1) % 2);
        }
        overlay.roll_back();
        assert_eq!(overlay.keys(), expected.keys());
        assert_eq!(overlay.events(), expected.events());
        // After the savepoint is released, a rollback does nothing.
        for overlay in [&mut overlay, &mut expected] {
            overlay.set_savepoint();
            change(overlay, "a", 41, 1);
            overlay.release_savepoint();
            overlay.roll_back();
        }
        assert_eq!(overlay.get(b"a").map(|it| it.ended.len()), Some(3));
        assert_eq!(overlay.keys(), expected.keys());
    }
}
