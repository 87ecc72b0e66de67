//! Sets a range aside, to be read after the batch by another thread.

use super::WriteTxn;
use crate::mvcc::read::held_range::CountedBytes;
use crate::mvcc::{Error, HeldRange, HeldView};
use quorate_base::memory::Allowance;
use quorate_base::types::RangeQuery;
use std::sync::atomic::Ordering::Relaxed;

impl WriteTxn<'_> {
    /// The allowance for what one command reads without noticeably delaying the next.
    pub fn quick_reads(&self) -> Allowance<'static> {
        Allowance::up_to(self.writer.quick_read_bytes).without_long_scans()
    }

    /// Whether [`Self::hold_range`] can be called. It can't once the batch has staged a step, because a held range
    /// wouldn't see the staged changes. Nor can it while held ranges use too much memory.
    pub fn can_hold_range(&self) -> bool {
        !self.writer.is_staging && self.writer.held_bytes.load(Relaxed) <= self.writer.step_bytes
    }

    /// Keeps the state that [`Self::range`] would read now.
    pub fn hold_range(&self, query: &RangeQuery) -> Result<HeldRange, Error> {
        debug_assert!(self.can_hold_range());
        let changes = self.changes.overlay.within(&query.range);
        // The copied keys and values keep their whole log entries in memory.
        let bytes = changes.own_bytes() as u64 + self.batch_bytes;
        Ok(HeldRange {
            query: query.clone(),
            before: HeldView::of(self.writer.store.clone())?,
            changes,
            revision: self.revision(),
            _counted: CountedBytes::add(&self.writer.held_bytes, bytes),
        })
    }
}
