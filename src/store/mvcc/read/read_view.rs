//! A consistent view of the state. All of its results come from one published batch.

use super::by_age::AgeIndexes;
use super::events::EventCursor;
use super::history::superseded;
use super::range::{check_revision, range_within};
use super::state_cursor::{At, Found, Source, StateCursor};
use crate::auth::AuthStore;
use crate::mvcc::count::at_revision::CountedSource;
use crate::mvcc::count::next_page::NextPages;
use crate::mvcc::hash::compaction_hashes::CompactionHashes;
use crate::mvcc::hash::etcd_record::Place;
use crate::mvcc::leases::rows as lease_rows;
use crate::mvcc::store::Published;
use crate::mvcc::store::row::Meta;
use crate::mvcc::{Error, Head, Quotas, RequestError};
use crate::storage::{Scan, View};
use bytes::Bytes;
use quorate_base::memory::Allowance;
use quorate_base::types::{
    KeyRange, KeyValue, Lease, LeaseId, Position, RangeEnd, RangeQuery, RangeResult, Revision,
};
use std::sync::Arc;

/// Receives a key, its metadata and its value. Returns whether to continue.
pub type VisitVersion<'v> = dyn FnMut(&[u8], &Meta, &[u8]) -> bool + 'v;

/// A snapshot that borrows from its store and does not see later writes. Creating one takes about a microsecond.
pub struct ReadView<'a> {
    view: View<'a>,
    published: Arc<Published>,
    pages: &'a NextPages,
    /// `None` for a view with changes that aren't committed yet.
    ages: Option<&'a AgeIndexes>,
    compaction_hashes: &'a CompactionHashes,
}

impl<'a> ReadView<'a> {
    pub(in crate::mvcc) fn new(
        view: View<'a>,
        published: Arc<Published>,
        pages: &'a NextPages,
        ages: Option<&'a AgeIndexes>,
        compaction_hashes: &'a CompactionHashes,
    ) -> Self {
        Self {
            view,
            published,
            pages,
            ages,
            compaction_hashes,
        }
    }

    /// Adapts the view for a thread that must not block: a read that would step over too many deleted rows fails with
    /// [`Error::would_block`].
    pub fn with_tombstone_limit(self) -> Self {
        let view = self.view.with_tombstone_limit();
        Self { view, ..self }
    }

    pub fn revision(&self) -> Revision {
        self.published.head.revision
    }

    pub fn applied(&self) -> Option<Position> {
        self.published.head.applied
    }

    /// The compacted revision. Negative before the first compaction.
    pub fn compacted(&self) -> Revision {
        self.published.head.compacted
    }

    pub fn head(&self) -> &Head {
        &self.published.head
    }

    /// The auth state, from the same batch as the data.
    pub fn auth(&self) -> &AuthStore {
        &self.published.auth
    }

    pub fn quotas(&self) -> &Quotas {
        &self.published.quotas
    }

    /// What a cluster descends from if it is restored from this state.
    pub fn as_parent(&self) -> Option<crate::mvcc::Parent> {
        self.published().lineage.as_parent(self.revision())
    }

    pub(in crate::mvcc) fn published(&self) -> &Published {
        &self.published
    }

    pub(in crate::mvcc) fn rows(&self) -> &View<'a> {
        &self.view
    }

    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, RequestError> {
        self.range_within(query, &mut Allowance::default())
    }

    /// The caller must discard the result if `allowance` then reports a shortfall.
    pub fn range_within(
        &self,
        query: &RangeQuery,
        allowance: &mut Allowance<'_>,
    ) -> Result<RangeResult, RequestError> {
        check_revision(&self.published.head, query.revision)?;
        Ok(range_within(&self.counted_source(), query, allowance)?)
    }

    /// Returns a cursor at the first event of revision `from` or later. All events at or after the compacted
    /// revision are present. Older ones may be missing.
    pub fn events(&self, from: Revision) -> Result<EventCursor<'_>, Error> {
        self.events_from((from, 0))
    }

    /// Like `events`, but can start within a revision.
    pub fn events_from(&self, from: Place) -> Result<EventCursor<'_>, Error> {
        EventCursor::new(&self.view, from)
    }

    /// Visits the versions that were live at the compacted revision, in key order, until `visit` returns false.
    /// Visits nothing before the first compaction.
    pub fn each_kept_version(&self, visit: &mut VisitVersion<'_>) -> Result<(), Error> {
        let compacted = self.compacted();
        if compacted < 1 {
            return Ok(());
        }
        let range = KeyRange {
            start: Bytes::new(),
            end: RangeEnd::Unbounded,
        };
        let source = self.source();
        let mut cursor = StateCursor::new(source, &range, At::Revision(compacted), Scan::Bulk)?;
        while let Some(found) = cursor.next_live()?
            && source.with_value(&found, |value| visit(found.key, &found.meta, value))?
        {}
        Ok(())
    }

    /// Visits the live versions of a range in key order, each with its value's size, until `visit` returns false.
    pub fn each_live(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&Found<'_>, usize) -> bool,
    ) -> Result<(), Error> {
        let source = self.source();
        let mut cursor = StateCursor::new(source, range, At::Latest, Scan::List)?;
        while let Some(found) = cursor.next_live()?
            && visit(&found, source.value_bytes(&found)?)
        {}
        Ok(())
    }

    /// Calls `use_version` with the version of `key` that was written at `modified`, live or superseded. The
    /// version must still be readable.
    pub fn version<T>(
        &self,
        key: &[u8],
        modified: Revision,
        use_version: impl FnOnce(&Meta, &[u8]) -> T,
    ) -> Result<T, Error> {
        let source = self.source();
        if let Some(row) = source.row(key)? {
            let found = Found::in_current(key, &row)?;
            if found.meta.modified == modified {
                return source.with_value(&found, |value| use_version(&found.meta, value));
            }
        }
        superseded(&source, key, modified, use_version)
    }

    /// The pair that `key` held just before `revision`, if it existed and is still readable. `previous` is the
    /// revision of the version that the change replaced, which allows a direct lookup.
    pub fn before(
        &self,
        key: &Bytes,
        revision: Revision,
        previous: Revision,
    ) -> Result<Option<KeyValue>, Error> {
        let at = revision - 1;
        if previous == 0 || at <= 0 || at < self.compacted() {
            return Ok(None);
        }
        if previous < revision {
            let pair = |meta: &Meta, value: &[u8]| {
                let value = Bytes::copy_from_slice(value);
                meta.key_value(key.clone(), value)
            };
            return superseded(&self.source(), key, previous, pair).map(Some);
        }
        // The key changed more than once in this revision. Return its state before the whole revision.
        let query = RangeQuery {
            revision: at,
            ..RangeQuery::latest(KeyRange::single(key.clone()))
        };
        match self.range(&query) {
            Ok(mut found) => Ok(found.kvs.pop()),
            Err(RequestError::Refused(_)) => Ok(None),
            Err(RequestError::Failed(error)) => Err(error),
        }
    }

    pub fn lease(&self, id: LeaseId) -> Result<Option<Lease>, Error> {
        lease_rows::lease(&self.view, id)
    }

    /// All leases in ID order, with negative IDs last.
    pub fn leases(&self) -> Result<Vec<Lease>, Error> {
        lease_rows::leases(&self.view)
    }

    /// Whether `is_so` holds for every key attached to a lease. Stops at the first key that fails.
    pub fn each_key_of_lease(
        &self,
        id: LeaseId,
        is_so: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<bool, Error> {
        let mut all = true;
        lease_rows::visit_keys(&self.view, id, &[], |key| {
            all = is_so(key);
            all
        })?;
        Ok(all)
    }

    /// The keys attached to a lease, in order.
    pub fn keys_of_lease(&self, id: LeaseId) -> Result<Vec<Bytes>, Error> {
        let mut found = Vec::new();
        lease_rows::visit_keys(&self.view, id, &[], |key| {
            found.push(Bytes::copy_from_slice(key));
            true
        })?;
        Ok(found)
    }

    /// Counts a lease's keys, but stops at `limit`.
    pub fn count_keys_of_lease(&self, id: LeaseId, limit: u32) -> Result<u32, Error> {
        let mut count = 0;
        lease_rows::visit_keys(&self.view, id, &[], |_| {
            count += 1;
            count < limit
        })?;
        Ok(count)
    }

    pub fn source(&self) -> Source<'_> {
        Source {
            view: &self.view,
            overlay: None,
            filter: None,
        }
    }

    pub(in crate::mvcc) fn compaction_hashes(&self) -> &CompactionHashes {
        self.compaction_hashes
    }

    #[cfg(test)]
    pub(in crate::mvcc) fn pages(&self) -> &NextPages {
        self.pages
    }

    pub(super) fn counted_source(&self) -> CountedSource<'_> {
        CountedSource {
            source: self.source(),
            index: self.published.index.as_ref(),
            pages: Some(self.pages),
            ages: self.ages.map(|it| it.at(self.head())),
            revision: self.published.head.revision,
        }
    }
}
