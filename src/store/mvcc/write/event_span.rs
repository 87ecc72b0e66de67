//! Summarizes staged events, so that watchers of other keys needn't read them.

use super::overlay::PendingEvent;
use bytes::Bytes;
use quorate_base::types::{KeyRange, Revision};

const EVENTS_MAX: usize = 1000;
const KEY_BYTES_MAX: usize = 256;

/// Consecutive events of one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventSpan {
    pub first: (Revision, u32),
    pub last: (Revision, u32),
    /// The beginnings of the lowest and the highest key.
    keys: (Bytes, Bytes),
}

fn beginning(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX)]
}

impl EventSpan {
    pub(super) fn cover(events: &[PendingEvent]) -> impl Iterator<Item = Self> {
        let revisions = events.chunk_by(|a, b| a.main == b.main);
        revisions
            .flat_map(|it| it.chunks(EVENTS_MAX))
            .filter_map(|events| {
                let keys = events.iter().map(|it| beginning(&it.event.key));
                Some(Self {
                    first: events.first().map(|it| (it.main, it.sub))?,
                    last: events.last().map(|it| (it.main, it.sub))?,
                    keys: (
                        Bytes::copy_from_slice(keys.clone().min()?),
                        Bytes::copy_from_slice(keys.max()?),
                    ),
                })
            })
    }

    pub fn may_overlap(&self, range: &KeyRange) -> bool {
        let (lowest, highest) = &self.keys;
        beginning(&range.start) <= &highest[..]
            && (range.start >= *lowest || range.contains(lowest))
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.keys.0.len() + self.keys.1.len()
    }
}
