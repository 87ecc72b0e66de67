//! Reads stored events in revision order, for watchers that are catching up.

use crate::mvcc::Error;
use crate::mvcc::hash::etcd_record::Place;
use crate::mvcc::store::row::{Event, read_event};
use crate::storage::{Bounds, Cursor, Family, Scan, View, keys};
use quorate_base::types::Revision;

/// An event and its revision.
type Numbered<'a> = (Revision, Event<&'a [u8]>);
/// An event, its revision and its index within the revision.
type Placed<'a> = (Place, Event<&'a [u8]>);

/// Iterates over events by revision, then by index within the revision.
pub struct EventCursor<'a> {
    rows: Cursor<'a>,
}

impl<'a> EventCursor<'a> {
    /// Positions the cursor at the first event at or after `from`.
    pub(in crate::mvcc) fn new(view: &'a View<'_>, from: Place) -> Result<Self, Error> {
        let bounds = Bounds {
            lower: keys::event(from.0, from.1).to_vec(),
            upper: None,
        };
        let rows = view.cursor(Family::Events, bounds, Scan::List)?;
        Ok(Self { rows })
    }

    /// The current event and its revision, or `None` at the end.
    pub fn event(&self) -> Result<Option<Numbered<'_>>, Error> {
        let placed = self.placed()?;
        Ok(placed.map(|((revision, _), event)| (revision, event)))
    }

    /// The current event, its revision and its index within the revision.
    pub fn placed(&self) -> Result<Option<Placed<'_>>, Error> {
        let Some((key, row)) = self.rows.row() else {
            return Ok(None);
        };
        let corrupt = Error::Corrupt {
            what: "events: invalid key",
        };
        let place = keys::split_event(key).ok_or(corrupt)?;
        Ok(Some((place, read_event(row)?.0)))
    }

    /// Moves to the next event. The cursor must not be at the end.
    pub fn advance(&mut self) -> Result<(), Error> {
        Ok(self.rows.advance()?)
    }
}
