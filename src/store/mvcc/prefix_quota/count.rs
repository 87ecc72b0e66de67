//! Computes the usage of prefixes from the stored versions and events.
//!
//! A new quota is counted in the background, by the member that proposes it. Its command carries the count and the revision that
//! it is valid for. Applying the command then only has to add the few events since.

use super::quota::{Charge, Quota};
use super::table::Quotas;
use crate::mvcc::hash::hash_kv::Abandoned;
use crate::mvcc::read::events::EventCursor;
use crate::mvcc::read::history::superseded;
use crate::mvcc::read::state_cursor::{At, Source, StateCursor};
use crate::mvcc::store::row::{Change, Event};
use crate::mvcc::{Error, ReadView, Refusal, RequestError};
use crate::storage::{Scan, View};
use quorate_base::types::{KeyRange, Revision};
use std::collections::BTreeMap;

/// A quota with its usage at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counted {
    pub quota: Quota,
    pub revision: Revision,
}

impl Counted {
    /// Reads the prefix's keys, and all events since the last compaction. Returns `None` if that is abandoned.
    pub fn of(
        view: &ReadView<'_>,
        quota: &Quota,
        abandoned: &Abandoned,
    ) -> Result<Option<Self>, Error> {
        let counted = count(view, &Quotas::of_sorted([quota.clone()]), abandoned)?;
        Ok(counted.and_then(|it| Self::first(&it, view.revision())))
    }

    /// Brings the count up to a later view. That is refused if the events between them have been compacted.
    pub fn advance(
        self,
        view: &ReadView<'_>,
        abandoned: &Abandoned,
    ) -> Result<Option<Self>, RequestError> {
        if self.revision < view.compacted() {
            return Err(Refusal::Compacted.into());
        }
        let mut quotas = Quotas::of_sorted([self.quota]);
        let revisions = (self.revision, view.revision());
        let is_done = Follower::new(&mut quotas).read(view.rows(), revisions, abandoned)?;
        Ok(Self::first(&quotas, view.revision()).filter(|_| is_done))
    }

    fn first(quotas: &Quotas, revision: Revision) -> Option<Self> {
        let quota = quotas.iter().next()?.clone();
        Some(Self { quota, revision })
    }
}

/// The quotas of `limits`, with their usage in `view`. Returns `None` if the count is abandoned.
pub fn count(
    view: &ReadView<'_>,
    limits: &Quotas,
    abandoned: &Abandoned,
) -> Result<Option<Quotas>, Error> {
    let (source, compacted) = (view.source(), view.compacted().max(0));
    let mut quotas = Quotas::of_sorted(limits.iter().map(|it| Quota::new(&it.prefix, it.limit)));
    let at = match compacted == view.revision() {
        true => At::Latest,
        false => At::Revision(compacted),
    };
    for (place, quota) in limits.iter().enumerate().filter(|_| compacted > 0) {
        let range = KeyRange::prefix(quota.prefix.clone());
        let mut cursor = StateCursor::new(source, &range, at, Scan::Bulk)?;
        let mut kept = Charge::default();
        while let Some(found) = cursor.next_live()? {
            if abandoned.is_set() {
                return Ok(None);
            }
            let value_bytes = source.value_bytes(&found)? as u64;
            kept.add(Charge::of(found.key, None, Some(value_bytes)));
        }
        quotas.charge(place, compacted, kept);
    }
    let revisions = (compacted, view.revision());
    let is_done = Follower::new(&mut quotas).read(view.rows(), revisions, abandoned)?;
    Ok(is_done.then_some(quotas))
}

/// Charges events to quotas, as applying them would have.
pub(in crate::mvcc) struct Follower<'q> {
    quotas: &'q mut Quotas,
    revision: Revision,
    /// The sizes of the values that the current revision has written, by key. If the same revision replaces such a
    /// value, its size can't be looked up anywhere else.
    written: BTreeMap<Vec<u8>, u64>,
}

impl<'q> Follower<'q> {
    pub(in crate::mvcc) fn new(quotas: &'q mut Quotas) -> Self {
        Self {
            quotas,
            revision: 0,
            written: BTreeMap::new(),
        }
    }

    /// Charges the stored events in `(after, until]` to their quotas. Returns false if `abandoned` stops it early.
    pub(in crate::mvcc) fn read(
        &mut self,
        view: &View<'_>,
        (after, until): (Revision, Revision),
        abandoned: &Abandoned,
    ) -> Result<bool, Error> {
        let source = Source {
            view,
            overlay: None,
            filter: None,
        };
        let mut events = EventCursor::new(view, (after.saturating_add(1), 0))?;
        while let Some((revision, event)) = events.event()?
            && revision <= until
        {
            if abandoned.is_set() {
                return Ok(false);
            }
            self.charge(revision, &event, || {
                superseded(&source, event.key, event.previous, |_, it| it.len() as u64)
            })?;
            events.advance()?;
        }
        Ok(true)
    }

    /// `replaced_bytes` finds the size of the value that an earlier revision wrote.
    pub(in crate::mvcc) fn charge<B: AsRef<[u8]>>(
        &mut self,
        revision: Revision,
        event: &Event<B>,
        replaced_bytes: impl FnOnce() -> Result<u64, Error>,
    ) -> Result<(), Error> {
        let key = event.key.as_ref();
        let Some(place) = self.quotas.place_of(key) else {
            return Ok(());
        };
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.written.clear();
        }
        let before = match event.previous {
            0 => None,
            previous if previous == revision => self.written.get(key).copied(),
            _ => Some(replaced_bytes()?),
        };
        let is_put = matches!(event.change, Change::Put { .. });
        let after = is_put.then(|| event.value().len() as u64);
        self.written.extend(after.map(|it| (key.to_vec(), it)));
        let charge = Charge::of(key, before, after);
        self.quotas.charge(place, revision, charge);
        Ok(())
    }
}
