//! Counts the bytes that the quota limits: each version that can still be read, once.
//!
//! The head has the size of the live versions. For the others, it keeps a running total of all that ever ended. Each
//! revision's first event repeats that total, so a compaction reads one row to learn what it frees.

use super::head::{EndedBytes, Head};
use super::row::{Event, Totals, read_event};
use crate::mvcc::Error;
use crate::storage::{Bounds, Family, Scan, View, keys};
use quorate_base::types::Revision;

/// The overhead per live key, event and lease in the head's totals. Members of all releases must agree on it.
pub(in crate::mvcc) const ROW_BYTES: u64 = 64;
/// The overhead that the quota charges per version. etcd needs at least this much.
pub(in crate::mvcc) const VERSION_BYTES: u64 = 40;

impl Head {
    /// Bytes that count towards the quota. Unlike file sizes, this is the same on every member.
    pub fn bytes_in_use(&self) -> u64 {
        let uncharged = match self.counts_twice() {
            true => 0,
            false => self.digest.keys.saturating_mul(ROW_BYTES - VERSION_BYTES),
        };
        self.live_bytes.saturating_sub(uncharged) + self.history_bytes()
    }

    /// The part of [`Self::bytes_in_use`] that old revisions take.
    pub fn history_bytes(&self) -> u64 {
        self.uncompacted_bytes() + self.retained_bytes()
    }

    /// The old versions that [`Self::history_since`] leaves out, because too little has been written since. Later writes
    /// make them count.
    pub fn deferred_bytes(&self) -> u64 {
        let ended = self.ended.map_or(0, |it| match self.past {
            Some(_) => it.total.saturating_sub(it.dropped),
            None => it.total.saturating_sub(it.compacted),
        });
        ended.saturating_sub(self.history_bytes())
    }

    /// The part of [`Self::history_bytes`] that is kept only for undo.
    pub fn retained_bytes(&self) -> u64 {
        self.past.map_or(0, |past| {
            let totals = Totals {
                events: past.event_bytes,
                ended: self.ended.map(|it| it.dropped),
            };
            self.history_since(totals)
                .saturating_sub(self.uncompacted_bytes())
        })
    }

    fn uncompacted_bytes(&self) -> u64 {
        self.history_since(Totals {
            events: self.compacted_event_bytes,
            ended: self.ended.map(|it| it.compacted),
        })
    }

    /// Whether the state has retained history, but no totals of ended bytes, which happens only under the old rules.
    ///
    /// The history then counts as all bytes written since it began, so a live version can count twice.
    fn counts_twice(&self) -> bool {
        self.ended.is_none() && self.oldest() < self.compacted
    }

    /// The bytes that the history would count toward the quota if it began at a given revision. `totals` are that
    /// revision's totals.
    ///
    /// The result never exceeds the bytes written since that revision. A delete writes few bytes, so deleting keys that
    /// were written before that revision frees their quota at once. An accidental deletion therefore doesn't fill the
    /// quota, which would drop the history that is needed to undo it.
    pub(super) fn history_since(&self, totals: Totals) -> u64 {
        let written = self.event_bytes.saturating_sub(totals.events);
        match self.ended.zip(totals.ended) {
            Some((now, then)) => now.total.saturating_sub(then).min(written),
            None if self.counts_twice() => written,
            None => self.ended_at_least(totals.events),
        }
    }

    /// A lower bound on the ended bytes, for events that don't record them.
    ///
    /// Any bytes written in excess of the live size must have ended. They count least if they were all per-row
    /// overhead, because the quota charges only `VERSION_BYTES` for each `ROW_BYTES` of that.
    fn ended_at_least(&self, events_before: u64) -> u64 {
        let written = self.event_bytes.saturating_sub(events_before);
        written.saturating_sub(self.live_bytes) / ROW_BYTES * VERSION_BYTES
    }

    pub(in crate::mvcc) fn start_counting_ended(&mut self) {
        let total_at = |events| self.event_bytes - self.ended_at_least(events);
        self.ended = Some(EndedBytes {
            total: self.event_bytes,
            compacted: total_at(self.compacted_event_bytes),
            dropped: total_at(
                self.past
                    .map_or(self.compacted_event_bytes, |it| it.event_bytes),
            ),
        });
    }

    /// The totals at `revision`. `before(r)` must return the totals before the first event at or after revision `r`.
    pub(in crate::mvcc) fn totals_at(
        &self,
        revision: Revision,
        before: impl Fn(Revision) -> Result<Option<Totals>, Error>,
    ) -> Result<Totals, Error> {
        // A compaction to `revision` keeps that revision's events, but not the versions that they ended. So take
        // `events` from before the revision, and `ended` from after it.
        let events = before(revision)?.map_or(self.event_bytes, |it| it.events);
        let next = before(revision.saturating_add(1))?;
        let estimate = self.ended_at_least(events);
        let ended = self.ended.map(|now| match next {
            Some(next) => next.ended.unwrap_or(now.total.saturating_sub(estimate)),
            None => now.total,
        });
        Ok(Totals { events, ended })
    }
}

impl<B: AsRef<[u8]>> Event<B> {
    /// What this event adds to [`Totals::events`].
    pub(in crate::mvcc) fn counted_bytes(&self) -> u64 {
        (self.key.as_ref().len() + self.value().len()) as u64 + ROW_BYTES
    }

    /// The totals before this event, given the totals that are stored with it.
    pub(in crate::mvcc) fn totals_before(&self, totals: Totals) -> Result<Totals, Error> {
        let what = "events: invalid total";
        let events = totals
            .events
            .checked_sub(self.counted_bytes())
            .ok_or(Error::Corrupt { what })?;
        Ok(Totals { events, ..totals })
    }
}

/// The totals before the first stored event from `revision` on.
pub(in crate::mvcc) fn totals_before(
    view: &View<'_>,
    revision: Revision,
) -> Result<Option<Totals>, Error> {
    let bounds = Bounds {
        lower: keys::event(revision, 0).to_vec(),
        upper: None,
    };
    let events = view.cursor(Family::Events, bounds, Scan::Short)?;
    let Some((_, row)) = events.row() else {
        return Ok(None);
    };
    let (event, totals) = read_event(row)?;
    event.totals_before(totals).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{StoreOptions, WriteTxn, Writer};
    use quorate_base::types::KeyRange;
    use std::ops::Range;

    const VERSION: u64 = 1 + 1000 + VERSION_BYTES;

    /// Returns the size in use afterward, in whole versions.
    fn run(writer: &mut Writer, command: impl FnOnce(&mut WriteTxn<'_>)) -> u64 {
        let mut txn = writer.begin();
        command(&mut txn);
        txn.finish_command();
        txn.commit().unwrap();
        writer.head().bytes_in_use() / VERSION
    }

    fn put(keys: Range<u8>) -> impl FnOnce(&mut WriteTxn<'_>) {
        |txn| {
            for key in keys {
                txn.put(vec![key].into(), vec![0; 1000].into(), 0, false)
                    .unwrap();
                txn.finish_command();
            }
        }
    }

    #[test]
    fn every_version_counts_once_and_those_from_before_an_upgrade_less() {
        let dir = tempfile::tempdir().unwrap();
        let writer = &mut Writer::open(dir.path(), &StoreOptions::default()).unwrap();
        assert_eq!(run(writer, put(0..100)), 100);
        assert_eq!(writer.head().history_bytes(), 0);
        assert_eq!(run(writer, put(0..10)), 106);
        assert_eq!(run(writer, |txn| txn.raise_level(12).unwrap()), 106);
        // Revisions 112 to 131 overwrite keys, and the next 50 add some.
        assert_eq!(run(writer, put(80..150)), 176);
        assert_eq!(run(writer, |txn| txn.compact(116).unwrap()), 165);
        run(writer, |txn| txn.set_undo_retention(0, 1).unwrap());
        assert_eq!(run(writer, |txn| txn.compact(181).unwrap()), 165);
        assert_eq!(writer.head().retained_bytes(), 15 * VERSION);
        let cut = writer.store().cut_for_quota(4 * VERSION).unwrap();
        assert_eq!(
            run(writer, |txn| txn.set_undo_retention(cut.since, 1).unwrap()),
            161
        );
        assert_eq!(
            run(writer, |txn| txn.set_undo_retention(0, 0).unwrap()),
            150
        );
        let all = KeyRange::from_wire("\0".into(), "\0".into());
        assert_eq!(
            run(writer, |txn| drop(
                txn.delete_range(&all, false, None).unwrap()
            )),
            10
        );
        run(writer, |txn| txn.compact(182).unwrap());
        assert_eq!(writer.head().bytes_in_use(), 0);
    }
}
