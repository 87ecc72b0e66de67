//! A range that the writer has set aside, so that another thread can read it later.

use super::held_view::HeldView;
use super::range::range_within;
use super::state_cursor::Source;
use crate::mvcc::Error;
use crate::mvcc::count::at_revision::CountedSource;
use crate::mvcc::write::overlay::Overlay;
use quorate_base::memory::Allowance;
use quorate_base::types::{RangeQuery, RangeResult, Revision};

/// A query with the state that it would have read inside its batch. Later writes and compactions don't change its result.
pub struct HeldRange {
    pub(in crate::mvcc) query: RangeQuery,
    /// The state before the batch.
    pub(in crate::mvcc) before: HeldView,
    /// What the batch had changed in the query's range by then.
    pub(in crate::mvcc) changes: Overlay,
    pub(in crate::mvcc) revision: Revision,
}

impl HeldRange {
    /// The caller must discard the result if `allowance` then reports a shortfall.
    pub fn read(&self, allowance: &mut Allowance<'_>) -> Result<RangeResult, Error> {
        let before = self.before.view().counted_source();
        let state = CountedSource {
            source: Source {
                overlay: Some(&self.changes),
                ..before.source
            },
            index: before.index,
            // The cached counts are for whole revisions, and this may be the middle of one.
            pages: None,
            revision: self.revision,
        };
        range_within(&state, &self.query, allowance)
    }
}
