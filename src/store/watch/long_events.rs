//! Events that belong in one response, but must be read in pieces.

use super::event::{Event, Events};
use super::interests::Interest;
use crate::mvcc::{Change, Error, ReadView};
use quorate_base::types::Revision;
use std::sync::Arc;

/// Says where one watcher's events are. Never empty.
#[derive(Debug)]
pub enum LongEvents {
    /// The events are in memory, but their previous values are too large to load at once.
    Listed(Arc<Events>),
    Stored {
        revision: Revision,
        extent: Extent,
        interest: Arc<Interest>,
        with_previous: bool,
    },
}

/// The numbers of the first and the last matching event within a revision, and how many match.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    pub(super) first: u32,
    pub(super) last: u32,
    pub(super) count: u64,
}

impl LongEvents {
    pub(super) fn count(&self) -> u64 {
        match self {
            Self::Listed(events) => events.list().len() as u64,
            Self::Stored { extent, .. } => extent.count,
        }
    }

    pub fn first_revision(&self) -> Revision {
        match self {
            Self::Listed(events) => events.first_revision(),
            Self::Stored { revision, .. } => *revision,
        }
    }

    pub fn is_compacted(&self, view: &ReadView<'_>) -> bool {
        matches!(self, Self::Stored { revision, .. } if *revision < view.compacted())
    }

    /// Reads about `bytes` of events, with their previous pairs if the watcher wants them. The first piece is `from` 0.
    /// Also returns where the next piece starts, if there is one.
    pub fn piece(
        &self,
        view: &ReadView<'_>,
        from: u32,
        mut bytes: usize,
    ) -> Result<(Events, Option<u32>), Error> {
        let (mut list, mut next) = (Vec::new(), None);
        let mut take = |number, event: Event, with_previous| -> Result<bool, Error> {
            if bytes == 0 {
                next = Some(number);
                return Ok(false);
            }
            if with_previous {
                event.read_previous(view)?;
            }
            bytes = bytes.saturating_sub(event.bytes());
            list.push(Arc::new(event));
            Ok(true)
        };
        match self {
            Self::Listed(events) => {
                for (number, event) in (from..).zip(events.list().iter().skip(from as usize)) {
                    if !take(number, event.detached(), true)? {
                        break;
                    }
                }
            }
            Self::Stored {
                revision,
                extent,
                interest,
                with_previous,
            } => {
                let mut cursor = view.events_from((*revision, from.max(extent.first)))?;
                while let Some((place, event)) = cursor.placed()?
                    && place <= (*revision, extent.last)
                {
                    if interest.wants(event.key, matches!(event.change, Change::Put { .. }))
                        && !take(place.1, Event::copy(*revision, &event), *with_previous)?
                    {
                        break;
                    }
                    cursor.advance()?;
                }
            }
        }
        let what = "events: a revision is incomplete";
        Ok((Events::new(list).ok_or(Error::Corrupt { what })?, next))
    }
}
