//! Counts the keys of a range, at the latest or an old revision.
//!
//! The count at the latest revision comes from the index, adjusted for the unwritten batch. A count at an old revision
//! starts from that number and undoes the creations and deletions since then, which are read from `events` (0.13 us
//! each).
//!
//! The range is scanned instead if that is cheaper than reading those events, or if the index isn't built yet
//! ([`KeyCensus`](super::key_census::KeyCensus)). Counts at old revisions are mostly requested by paginated lists,
//! which need to scan at most the keys since an earlier page ([`NextPages`]).

use super::index::CountIndex;
use super::next_page::NextPages;
use crate::mvcc::Error;
use crate::mvcc::read::by_age::Ages;
use crate::mvcc::read::state_cursor::{At, Source, StateCursor};
use crate::mvcc::store::row::read_event;
use crate::storage::{Bounds, Family, Scan, keys};
use quorate_base::types::{KeyRange, RangeEnd, Revision};

/// A source of state, with the indexes needed to count its keys quickly.
#[derive(Clone, Copy)]
pub struct CountedSource<'a> {
    pub source: Source<'a>,
    /// The count index. It covers the engine's contents but not the overlay, and is `None` until it has been built.
    pub index: Option<&'a CountIndex>,
    /// Cached counts for paginated lists. `None` for the writer, because its changes may still be rolled back.
    pub pages: Option<&'a NextPages>,
    /// `None` while the engine holds changes that aren't committed yet.
    pub(in crate::mvcc) ages: Option<Ages<'a>>,
    /// The latest revision, including the overlay.
    pub revision: Revision,
}

/// Scanning one key at an old revision costs about as much as reading this many events.
const EVENTS_PER_KEY_WALKED: i64 = 4;
/// A large event counts as one more event for each this many bytes.
const EVENT_BYTES: usize = 256;

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

impl CountedSource<'_> {
    pub fn count(&self, range: &KeyRange, at: At) -> Result<i64, Error> {
        if range.end == RangeEnd::Single {
            return self.walk(range, at);
        }
        let At::Revision(revision) = at else {
            return self
                .indexed(range)?
                .map_or_else(|| self.walk(range, at), Ok);
        };
        let (walked, around) = match self.pages.and_then(|it| it.around(revision, range)) {
            Some((start, keys)) if start == range.start => return Ok(keys),
            Some((start, keys)) => {
                let end = RangeEnd::Before(range.start.clone());
                (KeyRange { start, end }, Some(keys))
            }
            None => (range.clone(), None),
        };
        if let Some(keys) = self.indexed(&walked)?
            && let events_max = (keys + 1).saturating_mul(EVENTS_PER_KEY_WALKED)
            && let Some(added) = self.added_since(range, revision, events_max)?
            && let Some(latest) = self.indexed(range)?
        {
            return Ok(latest - added);
        }
        let keys = self.walk(&walked, at)?;
        Ok(around.map_or(keys, |all| all - keys))
    }

    /// The count at the latest revision, if the index has been built.
    fn indexed(&self, range: &KeyRange) -> Result<Option<i64>, Error> {
        let Some(index) = self.index else {
            return Ok(None);
        };
        let end = match &range.end {
            RangeEnd::Before(end) => Some(end.as_ref()),
            RangeEnd::Single | RangeEnd::Unbounded => None,
        };
        let written = index.count(self.source.view, &range.start, end)?;
        let pending = self.source.overlay.map_or(0, |it| it.keys_added(range));
        Ok(Some(signed(written) + pending))
    }

    /// Keys created minus keys deleted in `range` after `revision`. `None` if that costs more than `events_max` small events.
    fn added_since(
        &self,
        range: &KeyRange,
        revision: Revision,
        events_max: i64,
    ) -> Result<Option<i64>, Error> {
        if self.revision - revision > events_max {
            return Ok(None);
        }
        let (mut added, mut cost) = (0, 0);
        let lower = keys::event(revision.saturating_add(1), 0).to_vec();
        let bounds = Bounds { lower, upper: None };
        let mut events = self
            .source
            .view
            .cursor(Family::Events, bounds, Scan::List)?;
        while let Some((_, row)) = events.row() {
            cost += 1 + (row.len() / EVENT_BYTES) as u64;
            if signed(cost) > events_max {
                return Ok(None);
            }
            let (event, _) = read_event(row)?;
            if range.contains(event.key) {
                added += event.keys_added();
            }
            events.advance()?;
        }
        let pending = self
            .source
            .overlay
            .map_or(&[][..], |overlay| overlay.events());
        for pending in pending.iter().filter(|pending| pending.main > revision) {
            if range.contains(&pending.event.key) {
                added += pending.event.keys_added();
            }
        }
        Ok(Some(added))
    }

    fn walk(&self, range: &KeyRange, at: At) -> Result<i64, Error> {
        let mut cursor = StateCursor::new(self.source, range, at, Scan::List)?;
        let mut keys = 0;
        while cursor.pass_live()? {
            keys += 1;
        }
        Ok(keys)
    }
}
