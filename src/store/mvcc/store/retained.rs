//! Works out how much of the retained history must be dropped to free a given amount of space. Only the leader computes
//! this, and it sends the result through the log, because file sizes differ between members.

use super::large_values::LargeValue;
use super::quota::totals_before;
use super::row::{Stored, read_history};
use super::{Floor, Store};
use crate::mvcc::{Error, ReadView};
use crate::storage::{COMPACTION_BYTES_MAX, EVENT_COMPACTION_BYTES_MAX, Family, keys};
use quorate_base::types::Revision;

/// A new start for the retained history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The oldest revision that stays readable.
    pub since: Revision,
    /// No read from `since` on needs an event below this revision. If it is 0, the usual rule in [`head`](super::head)
    /// decides when events are dropped.
    pub events_floor: Revision,
}

impl Store {
    /// The smallest cut that frees `bytes` of the quota, or else the one that drops all retained history. Blocks.
    pub fn cut_for_quota(&self, bytes: u64) -> Result<Cut, Error> {
        let view = self.view()?;
        let head = view.head();
        let goal = head.history_bytes().saturating_sub(bytes);
        let since = first_where(head.oldest().max(0), head.compacted, |revision| {
            let totals = head.totals_at(revision, |from| totals_before(view.rows(), from))?;
            Ok(revision > head.oldest() && head.history_since(totals) <= goal)
        })?;
        Ok(Cut {
            since,
            events_floor: 0,
        })
    }

    /// The smallest cut that gains about `bytes` on disk, or `None` if even the largest doesn't. Blocks, and can read
    /// all events.
    ///
    /// The gain includes the free space that RocksDB no longer needs for its compactions once the files are smaller.
    pub fn cut_for_disk(&self, bytes: u64) -> Result<Option<Cut>, Error> {
        let view = self.view()?;
        let (head, engine) = (view.head(), &self.engine);
        if head.oldest() == head.compacted {
            return Ok(None);
        }
        let events = engine.file_bytes(Family::Events)?;
        let history = engine.file_bytes(Family::History)?;
        let current = engine.file_bytes(Family::Current)?;
        let cost = |events: u64, history: u64, current: u64| {
            let rewritten = events
                .min(EVENT_COMPACTION_BYTES_MAX)
                .max(history)
                .max(current);
            events + history + current + rewritten.min(COMPACTION_BYTES_MAX)
        };
        let Some(goal) = cost(events, history, current).checked_sub(bytes) else {
            return Ok(None);
        };
        let freed = |events: Revision, oldest: Revision| {
            self.dead_event_bytes(&Floor {
                events,
                oldest: oldest.max(head.oldest()),
            })
        };
        let history_left = history.saturating_sub(self.history_rewrite_gain(head.compacted)?);
        let largest_helps = |floor| {
            let events = events.saturating_sub(freed(floor, head.compacted)?);
            Ok::<_, Error>(cost(events, history_left, current.min(head.inline_bytes())) <= goal)
        };
        if !largest_helps(head.compacted)? {
            return Ok(None);
        }
        // For a cut that keeps some history, count only the space of events, which is freed file by file. The other
        // families free space only if they are rewritten whole, which itself needs free space.
        let dead = freed(head.events_floor, 0)?;
        let floor = first_where(head.events_floor, head.compacted, |floor| {
            let freed = freed(floor, floor)?.saturating_sub(dead);
            Ok(cost(events.saturating_sub(freed), history, current) <= goal)
        })?;
        let cut = view.cut_at(floor)?;
        if cut.events_floor == floor {
            return Ok(Some(cut));
        }
        let since = head.compacted;
        Ok(largest_helps(cut.events_floor)?.then_some(Cut { since, ..cut }))
    }
}

impl ReadView<'_> {
    /// The smallest cut after which the events below `floor` aren't needed. If uncompacted revisions still need some of
    /// those events, the cut's `events_floor` is lower than `floor`.
    ///
    /// A superseded version needs its event for as long as the version is readable, unless its value was copied into
    /// its history row or is large. Later writes don't invalidate the cut: when they supersede a small value that was
    /// written at a compacted revision, they copy it.
    pub fn cut_at(&self, floor: Revision) -> Result<Cut, Error> {
        let head = self.head();
        let floor = floor.min(head.compacted);
        let mut cut = Cut {
            since: floor.max(head.oldest()),
            events_floor: floor,
        };
        let mut events = self.events(cut.since + 1)?;
        while let Some((ended, event)) = events.event()? {
            let written = event.previous;
            if (head.events_floor.max(1)..cut.events_floor).contains(&written)
                && !self.outlives_floor(event.key, written)?
            {
                match ended <= head.compacted {
                    true => cut.since = ended,
                    false => cut.events_floor = written,
                }
            }
            events.advance()?;
        }
        Ok(cut)
    }

    fn outlives_floor(&self, key: &[u8], written: Revision) -> Result<bool, Error> {
        let row = self
            .rows()
            .get(Family::History, &keys::history(key, written))?;
        row.map_or(Ok(false), |row| {
            let (_, meta, stored) = read_history(written, &row)?;
            Ok(stored != Stored::InEvent
                || self
                    .rows()
                    .get(Family::Meta, &LargeValue::row_key(&meta))?
                    .is_some())
        })
    }
}

/// Searches `low..high` for the revision from which `holds` is true. Returns `high` if there is none.
fn first_where(
    mut low: Revision,
    mut high: Revision,
    holds: impl Fn(Revision) -> Result<bool, Error>,
) -> Result<Revision, Error> {
    while low < high {
        let middle = low + (high - low) / 2;
        match holds(middle)? {
            true => high = middle,
            false => low = middle + 1,
        }
    }
    Ok(high)
}
