//! The changes of a range, newest first: the events, walked backwards.
//!
//! If the range has few keys, their versions show when it last changed, so the walk jumps over long runs of unrelated events.
//! A jump misses a key that one transaction both created and deleted, because that leaves no version.

use super::history::deleted_at;
use super::read_view::ReadView;
use super::state_cursor::{At, StateCursor};
use crate::mvcc::Error;
use crate::mvcc::hash::etcd_record::Place;
use crate::mvcc::store::row::{Event, read_event};
use crate::storage::{Bounds, Family, Scan, keys};
use crate::types::{KeyRange, Revision};
use bytes::Bytes;

/// Ranges with more keys than this are walked without jumps.
const JUMP_KEYS_MAX: usize = 128;
/// A jump looks up every key, so it waits for this many unrelated events per key. A busy range never pays for one.
const EVENTS_PER_LOOKUP: usize = 32;

/// What a walk is told on its way.
pub trait Visitor {
    /// One change in the range.
    fn visit(&mut self, at: Place, event: &Event<&[u8]>);
    /// Asked before each event, also of other keys, whether to stop here. `is_within` a revision that has begun to be told,
    /// one stops only if it is too long.
    fn is_enough(&mut self, is_within: bool) -> bool;
}

impl ReadView<'_> {
    /// Visits the changes of `range` before a place, from the newest back to the last that is kept. Answers the place
    /// before which to go on, if the visitor has ended it.
    pub fn changes_before(
        &self,
        range: &KeyRange,
        before: Place,
        visitor: &mut impl Visitor,
    ) -> Result<Option<Place>, Error> {
        // Of older revisions not everything is there.
        let oldest = self.head().oldest().max(1);
        let mut rows = self
            .rows()
            .cursor(Family::Events, Bounds::default(), Scan::List)?;
        rows.seek_back(&keys::event(before.0, before.1))?;
        let (range_keys, more_keys) = self.first_keys(range, JUMP_KEYS_MAX)?;
        let jump_after = EVENTS_PER_LOOKUP * range_keys.len().max(1);
        let (mut told, mut unrelated) = (before, 0);
        while let Some((key, row)) = rows.row() {
            let at = keys::split_event(key).ok_or(Error::Corrupt {
                what: "events: invalid key",
            })?;
            if at.0 < oldest {
                return Ok(None);
            }
            // It may stand on the very place.
            if at < before {
                let is_within = at.0 == told.0;
                if told != before && visitor.is_enough(is_within) {
                    return Ok(Some(if is_within { told } else { (told.0, 0) }));
                }
                if more_keys.is_none() && unrelated >= jump_after {
                    unrelated = 0;
                    // A deletion at the oldest revision has an event, but its version may be gone.
                    let mut target = oldest;
                    for key in &range_keys {
                        target = target.max(self.last_change(key, at.0)?);
                    }
                    if target < at.0 {
                        rows.seek_back(&keys::event(target, u32::MAX))?;
                        told = (target + 1, 0);
                        continue;
                    }
                }
                let (event, _) = read_event(row)?;
                unrelated += 1;
                if range.contains(event.key) {
                    visitor.visit(at, &event);
                    unrelated = 0;
                }
                told = at;
            }
            rows.retreat()?;
        }
        Ok(None)
    }

    /// The last revision up to `revision` that changed `key`, or 0 if none is known.
    fn last_change(&self, key: &Bytes, revision: Revision) -> Result<Revision, Error> {
        let range = KeyRange::single(key.clone());
        let mut state =
            StateCursor::new(self.source(), &range, At::Revision(revision), Scan::Short)?;
        Ok(match state.next_live()? {
            Some(found) => found.meta.modified,
            None => deleted_at(self.rows(), key, revision)?.unwrap_or(0),
        })
    }

    /// The name of the user whom an event's number means; nobody for 0.
    pub fn author(&self, number: u32) -> Result<Option<String>, Error> {
        if number == 0 {
            return Ok(None);
        }
        let key = keys::of(keys::AUTHOR_PREFIX, &number.to_be_bytes());
        let name = self.rows().get(Family::Meta, &key)?;
        Ok(name.map(|name| String::from_utf8_lossy(&name).into_owned()))
    }
}
