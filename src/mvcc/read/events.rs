//! The stored events in the order they were made, for watchers that are behind what memory holds.

use crate::mvcc::Error;
use crate::mvcc::hash::etcd_record::Place;
use crate::mvcc::store::row::{Event, read_event};
use crate::storage::{Bounds, Cursor, Family, Scan, View, keys};
use crate::types::Revision;

/// An event and its revision.
type Numbered<'a> = (Revision, Event<&'a [u8]>);
/// The same with its number within the revision.
type Placed<'a> = (Place, Event<&'a [u8]>);

/// Walks events by (revision, number within it).
pub struct EventCursor<'a> {
    rows: Cursor<'a>,
}

impl<'a> EventCursor<'a> {
    /// Stands on the first event of `from` or later.
    pub(super) fn new(view: &'a View<'_>, from: Place) -> Result<Self, Error> {
        let bounds = Bounds {
            lower: keys::event(from.0, from.1).to_vec(),
            upper: None,
        };
        let rows = view.cursor(Family::Events, bounds, Scan::List)?;
        Ok(Self { rows })
    }

    /// The event it stands on with its revision; `None` behind the last.
    pub fn event(&self) -> Result<Option<Numbered<'_>>, Error> {
        let placed = self.placed()?;
        Ok(placed.map(|((revision, _), event)| (revision, event)))
    }

    /// The same with its number within the revision.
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

    /// Goes to the next event. The cursor stands on one.
    pub fn advance(&mut self) -> Result<(), Error> {
        Ok(self.rows.advance()?)
    }
}
