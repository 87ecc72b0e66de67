//! Sets a range aside, to be read after the batch by another thread.

use super::WriteTxn;
use crate::mvcc::read::held_range::{CountedBytes, HeldState};
use crate::mvcc::{Error, HeldRange, HeldView};
use bytes::Bytes;
use quorate_base::memory::Allowance;
use quorate_base::types::{KeyRange, RangeEnd, RangeQuery};
use std::sync::Arc;

impl WriteTxn<'_> {
    /// The allowance for what one command reads without noticeably delaying the next.
    pub fn quick_reads(&self) -> Allowance<'static> {
        Allowance::up_to(self.writer.quick_read_bytes).without_long_scans()
    }

    /// See [`Budget::reply_max`](quorate_base::memory::Budget::reply_max).
    pub fn reply_bytes_max(&self) -> Option<usize> {
        self.writer.reply_bytes_max
    }

    /// Keeps the state that [`Self::range`] would read now. Returns `None` if there is no memory for that.
    pub fn hold_range(&mut self, query: &RangeQuery) -> Result<Option<HeldRange>, Error> {
        // The original keys would keep their whole log entry in memory.
        let range = copy_of(&query.range);
        let state = match self.held_state.take() {
            Some(last) if last.range.as_ref().is_none_or(|it| *it == range) => last,
            _ if self.writer.store.held_memory.borrow().is_exhausted() => return Ok(None),
            // More ranges may follow, so make one copy that serves them all.
            Some(_) => self.hold_state(None)?,
            None => self.hold_state(Some(range.clone()))?,
        };
        self.held_state = Some(state.clone());
        let query = RangeQuery {
            range,
            ..query.clone()
        };
        Ok(Some(HeldRange { query, state }))
    }

    fn hold_state(&mut self, range: Option<KeyRange>) -> Result<Arc<HeldState>, Error> {
        let all = KeyRange {
            start: Bytes::new(),
            end: RangeEnd::Unbounded,
        };
        let changes = self.changes.overlay.within(range.as_ref().unwrap_or(&all));
        let (store, total) = (self.writer.store.clone(), &self.writer.store.held_memory);
        // The copy shares its keys and values with the batch, which counts only once, however many copies there are.
        let batch_bytes = (!changes.is_empty()).then(|| {
            let new = || Arc::new(CountedBytes::new(total, 0));
            let counted = self.held_batch.get_or_insert_with(new);
            // `batch_bytes` counts each value twice.
            counted.raise_to(self.batch_bytes / 2);
            counted.clone()
        });
        Ok(Arc::new(HeldState {
            written: match self.writer.is_staging {
                true => HeldView::of_staged(store, self.writer.latest.clone())?,
                false => HeldView::of(store)?,
            },
            _own_bytes: CountedBytes::new(total, changes.own_bytes() as u64),
            _batch_bytes: batch_bytes,
            changes,
            range,
            revision: self.revision(),
        }))
    }
}

fn copy_of(range: &KeyRange) -> KeyRange {
    KeyRange {
        start: Bytes::copy_from_slice(&range.start),
        end: match &range.end {
            RangeEnd::Before(end) => RangeEnd::Before(Bytes::copy_from_slice(end)),
            other => other.clone(),
        },
    }
}
