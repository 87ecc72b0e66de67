//! A range that the writer has set aside, so that another thread can read it later.

use super::held_view::HeldView;
use super::range::range_within;
use super::state_cursor::Source;
use crate::mvcc::Error;
use crate::mvcc::count::at_revision::CountedSource;
use crate::mvcc::write::overlay::Overlay;
use quorate_base::memory::Allowance;
use quorate_base::types::{RangeQuery, RangeResult, Revision};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A transaction's range query, with the state that it must see: the state at its position within the batch. Later
/// writes and compactions don't change its result.
pub struct HeldRange {
    pub(in crate::mvcc) query: RangeQuery,
    /// The state before the batch.
    pub(in crate::mvcc) before: HeldView,
    /// What the batch had changed in the query's range by then.
    pub(in crate::mvcc) changes: Overlay,
    pub(in crate::mvcc) revision: Revision,
    pub(in crate::mvcc) _counted: CountedBytes,
}

/// Counts toward a shared total until it is dropped.
pub(in crate::mvcc) struct CountedBytes(Arc<AtomicU64>, u64);

impl CountedBytes {
    pub(in crate::mvcc) fn add(total: &Arc<AtomicU64>, bytes: u64) -> Self {
        total.fetch_add(bytes, Relaxed);
        Self(total.clone(), bytes)
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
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
            ages: before.ages,
            revision: self.revision,
        };
        range_within(&state, &self.query, allowance)
    }
}
