//! The events that watchers receive.

use crate::mvcc::{Change, Error, ReadView};
use bytes::{BufMut, Bytes, BytesMut};
use quorate_base::canary::{Canary, planted};
use quorate_base::memory::{Reservation, SMALL_BYTES};
use quorate_base::types::{KeyValue, Revision};
use std::sync::{Arc, OnceLock};

/// One change of one key, shared by all watchers that want it.
#[derive(Debug)]
pub struct Event {
    pub revision: Revision,
    pub key: Bytes,
    pub change: Change<Bytes>,
    /// The revision of the version that this change replaced, or 0 if there was none.
    pub previous_revision: Revision,
    previous: OnceLock<Option<KeyValue>>,
    encoded: [OnceLock<Bytes>; 2],
}

impl Event {
    /// Copies the key and value into their own allocation. They are slices of a log entry that can be a thousand times
    /// larger, and a slow client would otherwise keep the whole entry in memory.
    pub fn copy<B: AsRef<[u8]>>(revision: Revision, event: &crate::mvcc::Event<B>) -> Self {
        let key = event.key.as_ref();
        let value = match &event.change {
            Change::Put { value, .. } => value.as_ref(),
            Change::Delete => &[],
        };
        let mut space = BytesMut::with_capacity(key.len() + value.len());
        space.put_slice(key);
        space.put_slice(value);
        let mut key_value = space.freeze();
        let value = key_value.split_off(key.len());
        let change = match event.change {
            Change::Put {
                create,
                version,
                lease,
                ..
            } => Change::Put {
                create,
                version,
                lease,
                value,
            },
            Change::Delete => Change::Delete,
        };
        Self {
            revision,
            key: key_value,
            change,
            previous_revision: event.previous,
            previous: OnceLock::new(),
            encoded: [OnceLock::new(), OnceLock::new()],
        }
    }

    /// A copy that doesn't share what is loaded or encoded later.
    pub(super) fn detached(&self) -> Self {
        Self {
            key: self.key.clone(),
            change: self.change.clone(),
            previous: self.previous.clone(),
            encoded: Default::default(),
            ..*self
        }
    }

    pub fn is_put(&self) -> bool {
        matches!(self.change, Change::Put { .. })
    }

    /// Whether this revision created the key.
    fn is_creation(&self) -> bool {
        matches!(self.change, Change::Put { create, .. } if create == self.revision)
    }

    /// Whether the event has a previous pair that has not been loaded yet.
    pub fn lacks_previous(&self) -> bool {
        self.previous_revision != 0 && !self.is_creation() && self.previous.get().is_none()
    }

    /// Stores the previous pair. Only the first call has an effect.
    pub fn set_previous(&self, previous: Option<KeyValue>) {
        self.previous.get_or_init(|| previous);
    }

    /// Loads the key-value pair that this event replaced, unless it is already loaded.
    pub fn read_previous(&self, view: &ReadView<'_>) -> Result<(), Error> {
        if self.lacks_previous() {
            let previous = match planted(Canary::PrevKvOfLatest) {
                true => view.before(&self.key, view.revision() + 1, view.revision() + 1)?,
                false => view.before(&self.key, self.revision, self.previous_revision)?,
            };
            self.set_previous(previous);
        }
        Ok(())
    }

    /// The key's pair before this revision. `None` for a creation, or if it has not been loaded.
    pub fn previous(&self) -> Option<&KeyValue> {
        self.previous.get()?.as_ref()
    }

    /// The event in the API's encoding. Cached separately with and without the previous pair.
    pub fn encoded(&self, with_previous: bool, encode: impl FnOnce(&Self) -> Bytes) -> Bytes {
        let slot = &self.encoded[usize::from(with_previous)];
        slot.get_or_init(|| encode(self)).clone()
    }

    /// Approximate memory use, including the previous pair if it is loaded.
    pub(super) fn bytes(&self) -> usize {
        /// Fixed cost of the event, its previous pair and the pointers to them.
        const OVERHEAD: usize = 256;
        let value = match &self.change {
            Change::Put { value, .. } => value.len(),
            Change::Delete => 0,
        };
        let previous = self
            .previous()
            .map_or(0, |pair| pair.key.len() + pair.value.len());
        self.key.len() + value + previous + OVERHEAD
    }
}

/// The events of one or more whole revisions, shared by all watchers with the same `Interest`. Never empty.
#[derive(Debug)]
pub struct Events {
    list: Vec<Arc<Event>>,
    bytes: usize,
    encoded: [OnceLock<Arc<[Bytes]>>; 2],
    /// Set if the member has a memory limit.
    reservation: OnceLock<Arc<Reservation>>,
}

impl Events {
    /// `None` if `list` is empty.
    pub fn new(list: Vec<Arc<Event>>) -> Option<Self> {
        let bytes = list.iter().map(|event| event.bytes()).sum();
        (!list.is_empty()).then_some(Self {
            list,
            bytes,
            reservation: OnceLock::new(),
            encoded: [OnceLock::new(), OnceLock::new()],
        })
    }

    pub fn list(&self) -> &[Arc<Event>] {
        &self.list
    }

    /// Approximate memory use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn reservation(&self) -> Option<&Arc<Reservation>> {
        self.reservation.get()
    }

    /// Counts the events against `reservation` for as long as they live. If there is no room, returns how much they need.
    pub fn reserve(&self, mut reservation: Reservation) -> Result<(), usize> {
        reserve(&mut reservation, self.bytes)?;
        self.hold(Arc::new(reservation));
        Ok(())
    }

    pub(super) fn hold(&self, reservation: Arc<Reservation>) {
        self.reservation.get_or_init(|| reservation);
    }

    pub fn first_revision(&self) -> Revision {
        self.list.first().map_or(0, |event| event.revision)
    }

    pub fn last_revision(&self) -> Revision {
        self.list.last().map_or(0, |event| event.revision)
    }

    /// The events at or after revision `from`.
    pub(super) fn since(&self, from: Revision) -> Option<Self> {
        let start = self.list.partition_point(|event| event.revision < from);
        Some(Self {
            reservation: self.reservation.clone(),
            ..Self::new(self.list[start..].to_vec())?
        })
    }

    /// The list in the API's encoding. Computed once for all watchers that share it.
    pub fn encoded(
        &self,
        with_previous: bool,
        encode: impl FnOnce(&Self) -> Arc<[Bytes]>,
    ) -> Arc<[Bytes]> {
        let slot = &self.encoded[usize::from(with_previous)];
        slot.get_or_init(|| encode(self)).clone()
    }
}

/// Reserves memory for `bytes` of events and their encoding. If there is no room, returns the size that it asked for.
pub(super) fn reserve(reservation: &mut Reservation, bytes: usize) -> Result<(), usize> {
    let needed = 2 * bytes;
    if bytes <= SMALL_BYTES {
        reservation.resize(needed);
    }
    reservation.try_resize(needed).then_some(()).ok_or(needed)
}
