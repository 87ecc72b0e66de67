//! The changes that a transaction collected, and their encoding as rows.

use super::event_span::EventSpan;
use super::overlay::{Live, Overlay, PendingEvent, Touched};
use crate::auth::AuthStore;
use crate::mvcc::cluster::alarms::Alarms;
use crate::mvcc::hash::digest::{Digest, Mark, PendingMark};
use crate::mvcc::leases::pending::PendingLeases;
use crate::mvcc::read::history::is_led_to;
use crate::mvcc::store::large_values::LargeValue;
use crate::mvcc::store::row::{
    Change, Event, Meta, Stored, Totals, put_current, put_event, put_history,
};
use crate::mvcc::store::{Membership, membership_row};
use crate::mvcc::{Archived, DowngradeTarget, Head, Members, Quotas, TokenRounds};
use crate::storage::{Batch, Engine, Family, keys};
use bytes::Bytes;
use quorate_base::types::Revision;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What watchers need to know about a batch.
#[derive(Debug, PartialEq, Eq)]
pub enum Committed {
    Events(Vec<PendingEvent>),
    /// Only the store has the events. They end at `revision`.
    Staged {
        revision: Revision,
        spans: Vec<EventSpan>,
    },
}

pub(super) struct Changes {
    pub(super) head: Head,
    pub(super) overlay: Overlay,
    /// `settled` has the large values that an import has set below the compacted revision. `replaced` has the large
    /// values that no read can ever see, because the import or their own revision replaced them.
    pub(super) settled: Vec<(Bytes, Live)>,
    pub(super) replaced: Vec<Meta>,
    pub(super) membership: Option<Membership>,
    pub(super) leases: PendingLeases,
    pub(super) alarms: Alarms,
    pub(super) downgrade: DowngradeTarget,
    pub(super) archived: Option<Archived>,
    /// The new member information, or `None` if the batch didn't change it.
    pub(super) members: Option<Members>,
    /// `None` if the batch didn't change it.
    pub(super) lineage: Option<crate::mvcc::Lineage>,
    pub(super) pending_marks: Vec<PendingMark>,
    pub(super) marks: Vec<Mark>,
    /// The hashes of the events that have been encoded.
    pub(super) hashed: Digest,
    /// The events that are already in the engine.
    pub(super) staged: Vec<EventSpan>,
    pub(super) auth: Arc<AuthStore>,
    pub(super) tokens: TokenRounds,
    /// Changed rows of users, roles, tokens and waiters, by key. `None` deletes the row.
    pub(super) meta_rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    pub(super) quotas: Quotas,
    /// Whether this batch must write the rows of the quotas.
    pub(super) stores_quotas: bool,
}

impl Changes {
    /// Encodes the changed keys as a batch, preallocating `bytes`. Each key gets one `current` row however often it
    /// changed, and keys are written in order. Also hashes the events, because their encoded rows are
    /// available here.
    pub(super) fn encode_keys<'e>(&mut self, engine: &'e Engine, bytes: u64) -> Batch<'e> {
        let mut batch = engine.batch_of(usize::try_from(bytes).unwrap_or(0));
        let mut row = Vec::new();
        self.encode_settled(&mut batch);
        for (key, touched) in self.overlay.keys() {
            list_large_values(key, touched, &mut batch);
            row.clear();
            match &touched.now {
                Some(live) => {
                    put_current(&mut row, &live.meta, live.row_value());
                    batch.put(Family::Current, key, &row);
                }
                None if touched.was_live => batch.delete(Family::Current, key),
                None => {}
            }
            let lease = touched.now.as_ref().map_or(0, |live| live.meta.lease);
            if lease != touched.was_lease {
                if touched.was_lease != 0 {
                    batch.delete(Family::Lease, &keys::attached(touched.was_lease, key));
                }
                if lease != 0 {
                    batch.put(Family::Lease, &keys::attached(lease, key), &[]);
                }
            }
            for (number, ended) in touched.ended.iter().enumerate() {
                let next = touched.ended.get(number + 1).map(|next| &next.meta);
                let next = next.or(touched.now.as_ref().map(|live| &live.meta));
                // When a step is staged in the middle of a command, every version that the command has superseded gets
                // a row. Reads can't rely on reaching it through `next`, because the command could change the key
                // again.
                if ended.ended <= self.head.revision && is_led_to(ended, next) {
                    continue;
                }
                row.clear();
                let stored = match &ended.stored {
                    Stored::InEvent => Stored::InEvent,
                    Stored::Inline(Some(value)) => Stored::Inline(value.as_ref()),
                    // `copy_ahead` has written this row.
                    Stored::Inline(None) => continue,
                };
                put_history(&mut row, ended.ended, &ended.meta, &stored);
                batch.put(
                    Family::History,
                    &keys::history(key, ended.meta.modified),
                    &row,
                );
            }
        }
        let mut marks = self.pending_marks.drain(..).peekable();
        let complete = |mut mark: PendingMark, hashed: &Digest| {
            mark.head.digest.add_changes(hashed);
            Mark::of(&mark.head)
        };
        for (number, pending) in self.overlay.events().iter().enumerate() {
            while let Some(mark) = marks.next_if(|mark| mark.events <= number) {
                self.marks.extend(complete(mark, &self.hashed));
            }
            row.clear();
            put_event(&mut row, &pending.event, pending.totals);
            let key = keys::event(pending.main, pending.sub);
            self.hashed.change(&key, &row);
            batch.put(Family::Events, &key, &row);
        }
        self.marks
            .extend(marks.filter_map(|mark| complete(mark, &self.hashed)));
        batch
    }

    /// Adds the rows that only a complete batch writes.
    pub(super) fn encode_rest(&mut self, batch: &mut Batch<'_>) {
        self.leases.encode(batch);
        self.head.digest.add_changes(&self.hashed);
        self.marks.extend(Mark::of(&self.head));
        batch.put(Family::Meta, keys::HEAD, &self.head.encode());
        if let Some(membership) = &self.membership {
            let row = membership_row(membership);
            batch.put(Family::Meta, keys::MEMBERSHIP, &row);
        }
        if let Some(members) = &self.members {
            members.write(batch);
        }
        for (key, row) in &self.meta_rows {
            match row {
                Some(row) => batch.put(Family::Meta, key, row),
                None => batch.delete(Family::Meta, key),
            }
        }
    }

    /// Summarizes the overlay's events as spans, because watchers will have to read those events from the store.
    pub(super) fn add_spans(&mut self) {
        self.staged.extend(EventSpan::cover(self.overlay.events()));
    }

    pub(super) fn into_committed(mut self) -> Committed {
        if self.staged.is_empty() {
            return Committed::Events(self.overlay.into_events());
        }
        self.add_spans();
        Committed::Staged {
            revision: self.head.revision,
            spans: self.staged,
        }
    }

    /// Writes the events of the `settled` values. They exist only to hold the values, and no watcher can read them.
    fn encode_settled(&mut self, batch: &mut Batch<'_>) {
        let mut row = Vec::new();
        for (key, Live { meta, value, .. }) in &std::mem::take(&mut self.settled) {
            let event = Event {
                key,
                change: Change::of(meta, value),
                previous: 0,
                author: 0,
            };
            row.clear();
            put_event(&mut row, &event, Totals::default());
            batch.put(Family::Events, &keys::event(meta.modified, meta.sub), &row);
        }
        for meta in &std::mem::take(&mut self.replaced) {
            batch.delete(Family::Meta, &LargeValue::row_key(meta));
        }
    }
}

fn list_large_values(key: &[u8], touched: &Touched, batch: &mut Batch<'_>) {
    for old in touched.ended.iter().filter(|it| it.is_large) {
        let (bytes, ended) = (key.len() as u64 + old.value_bytes, old.ended);
        LargeValue { bytes, ended }.write(&old.meta, batch);
    }
    if let Some(live) = touched.now.as_ref().filter(|it| it.is_large) {
        let bytes = (key.len() + live.value.len()) as u64;
        LargeValue { bytes, ended: 0 }.write(&live.meta, batch);
    }
}
