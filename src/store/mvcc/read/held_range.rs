//! A range that the writer has set aside, so that another thread can read it later.

use super::held_view::HeldView;
use super::range::range_within;
use super::state_cursor::Source;
use crate::mvcc::Error;
use crate::mvcc::count::at_revision::CountedSource;
use crate::mvcc::write::overlay::Overlay;
use quorate_base::memory::Allowance;
use quorate_base::types::{KeyRange, RangeQuery, RangeResult, Revision};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::watch;

/// How many times their share held ranges can use. Transactions wait before they are proposed while the share is used
/// up, so the rest is for those that are already in the log.
const OVERDRAFT_FACTOR: u64 = 4;

/// A transaction's range query, with the state that it must see: the state at its position within the batch. Later
/// writes and compactions don't change its result.
pub struct HeldRange {
    pub(in crate::mvcc) query: RangeQuery,
    pub(in crate::mvcc) state: Arc<HeldState>,
}

/// The state between two changes of a batch. The ranges that a transaction reads there share it.
pub(in crate::mvcc) struct HeldState {
    /// What the engine had.
    pub(in crate::mvcc) written: HeldView,
    /// What the batch had changed in `range` beyond that. A `range` of `None` stands for all keys.
    pub(in crate::mvcc) changes: Overlay,
    pub(in crate::mvcc) range: Option<KeyRange>,
    pub(in crate::mvcc) revision: Revision,
    pub(in crate::mvcc) _own_bytes: CountedBytes,
    /// The batch's log entries, if `changes` keeps them in memory.
    pub(in crate::mvcc) _batch_bytes: Option<Arc<CountedBytes>>,
}

/// The memory that all held ranges keep in use.
#[derive(Clone, Copy, Debug)]
pub struct HeldMemory {
    pub used: u64,
    pub share: u64,
}

impl HeldMemory {
    /// Whether another transaction with long reads should be proposed.
    pub fn has_room(&self) -> bool {
        self.used <= self.share
    }

    pub(in crate::mvcc) fn is_exhausted(&self) -> bool {
        self.used > self.share.saturating_mul(OVERDRAFT_FACTOR)
    }
}

/// Counts toward [`HeldMemory`] until it is dropped.
pub(in crate::mvcc) struct CountedBytes(watch::Sender<HeldMemory>, AtomicU64);

impl CountedBytes {
    pub(in crate::mvcc) fn new(total: &watch::Sender<HeldMemory>, bytes: u64) -> Self {
        let counted = Self(total.clone(), AtomicU64::new(0));
        counted.raise_to(bytes);
        counted
    }

    pub(in crate::mvcc) fn raise_to(&self, bytes: u64) {
        let more = bytes.saturating_sub(self.1.fetch_max(bytes, Relaxed));
        self.0.send_modify(|it| it.used += more);
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.0.send_modify(|it| it.used -= self.1.load(Relaxed));
    }
}

impl HeldRange {
    /// The caller must discard the result if `allowance` then reports a shortfall.
    pub fn read(&self, allowance: &mut Allowance<'_>) -> Result<RangeResult, Error> {
        let before = self.state.written.view().counted_source();
        let state = CountedSource {
            source: Source {
                overlay: Some(&self.state.changes),
                ..before.source
            },
            index: before.index,
            // The cached counts are for whole revisions, and this may be the middle of one.
            pages: None,
            ages: before.ages,
            revision: self.state.revision,
        };
        range_within(&state, &self.query, allowance)
    }
}
