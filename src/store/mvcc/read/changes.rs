//! Lists the changes to a range, newest first, by walking the events backwards.
//!
//! If the range has only a few keys, looking up their versions reveals when the range last changed, so the walk jumps
//! over long runs of unrelated events. A jump misses a key that one transaction both created and deleted, because such
//! a key leaves no version behind.

use super::history::deleted_at;
use super::read_view::ReadView;
use super::state_cursor::{At, StateCursor};
use crate::mvcc::Error;
use crate::mvcc::hash::etcd_record::Place;
use crate::mvcc::store::row::{Event, read_event};
use crate::storage::{Bounds, Family, Scan, keys};
use bytes::Bytes;
use quorate_base::types::{KeyRange, Revision};

/// Ranges with more keys than this are walked without jumps.
const JUMP_KEYS_MAX: usize = 128;
/// A jump costs one lookup per key in the range, so the walk jumps only after this many unrelated events per key. A
/// range that changes often therefore never incurs those lookups.
const EVENTS_PER_LOOKUP: usize = 32;

/// Receives the changes that a walk finds.
pub trait Visitor {
    /// One change in the range.
    fn visit(&mut self, at: Place, event: &Event<&[u8]>);
    /// Whether to stop before the next event. Also called for events outside the range. `is_within` means that
    /// stopping would split a revision, which should happen only if the revision is too large.
    fn is_enough(&mut self, is_within: bool) -> bool;
}

impl ReadView<'_> {
    /// Visits the changes to `range` that precede `before`, from the newest to the oldest retained. If the visitor
    /// stops early, returns the `before` for the next call.
    pub fn changes_before(
        &self,
        range: &KeyRange,
        before: Place,
        visitor: &mut impl Visitor,
    ) -> Result<Option<Place>, Error> {
        // Stop at the oldest readable revision, because the events of older revisions may be partly removed.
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
            // Skip the event at `before` itself, which the seek can land on.
            if at < before {
                let is_within = at.0 == told.0;
                if told != before && visitor.is_enough(is_within) {
                    return Ok(Some(if is_within { told } else { (told.0, 0) }));
                }
                if more_keys.is_none() && unrelated >= jump_after {
                    unrelated = 0;
                    // Jump no further back than the oldest revision. A deletion at that revision still has an event,
                    // but the lookups can miss it, because the deleted version may be gone.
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

    /// Returns the user name for an event's author number, or `None` if the number is 0.
    pub fn author(&self, number: u32) -> Result<Option<String>, Error> {
        if number == 0 {
            return Ok(None);
        }
        let key = keys::of(keys::AUTHOR_PREFIX, &number.to_be_bytes());
        let name = self.rows().get(Family::Meta, &key)?;
        Ok(name.map(|name| String::from_utf8_lossy(&name).into_owned()))
    }
}
