//! The list of large values, each of which is stored only in the event that wrote it.
//!
//! `current` and `history` refer to that event, so an overwrite or a delete copies nothing. Events are written in order,
//! so RocksDB doesn't keep rewriting them either. The list says which events must outlive a compaction
//! ([`event_files`](super::event_files)). All members agree on which values are large.

use super::row::Meta;
use crate::mvcc::Error;
use crate::storage::varint::{Input, put_i64, put_u64};
use crate::storage::{Batch, Bounds, Family, Scan, View, keys};
use quorate_base::types::Revision;
use std::ops::Range;

/// Values up to this size are also stored in `current`, because that copy costs less than a second lookup for each key
/// of a list.
pub(in crate::mvcc) const SMALL_VALUE_BYTES_MAX: u64 = 4096;

const MALFORMED: Error = Error::Corrupt {
    what: "meta: invalid row of a large value",
};

#[derive(Clone, Copy, Debug)]
pub(in crate::mvcc) struct LargeValue {
    /// The size of the key and the value.
    pub(in crate::mvcc) bytes: u64,
    /// The revision that superseded it, or 0 while it is live.
    pub(in crate::mvcc) ended: Revision,
}

impl LargeValue {
    pub(in crate::mvcc) fn row_key(meta: &Meta) -> Vec<u8> {
        keys::of(keys::LARGE_PREFIX, &keys::event(meta.modified, meta.sub))
    }

    pub(in crate::mvcc) fn write(self, meta: &Meta, batch: &mut Batch<'_>) {
        let mut row = Vec::new();
        put_u64(&mut row, self.bytes);
        put_i64(&mut row, self.ended);
        batch.put(Family::Meta, &Self::row_key(meta), &row);
    }

    pub(super) fn is_readable(self, oldest: Revision) -> bool {
        self.ended == 0 || self.ended > oldest
    }
}

/// Visits the large values in a range of `events`, in order, each with its event's key.
pub(super) fn each_large_value(
    view: &View<'_>,
    events: &Range<Vec<u8>>,
    mut visit: impl FnMut(keys::EventKey, LargeValue) -> Result<(), Error>,
) -> Result<(), Error> {
    if events.is_empty() {
        return Ok(());
    }
    let bounds = Bounds {
        lower: keys::of(keys::LARGE_PREFIX, &events.start),
        upper: Some(keys::of(keys::LARGE_PREFIX, &events.end)),
    };
    let mut rows = view.cursor(Family::Meta, bounds, Scan::Short)?;
    while let Some((key, row)) = rows.row() {
        let mut input = Input::new(row);
        let (Some(event), Ok(bytes), Ok(ended)) = (key.last_chunk(), input.u64(), input.i64())
        else {
            return Err(MALFORMED);
        };
        visit(*event, LargeValue { bytes, ended })?;
        rows.advance()?;
    }
    Ok(())
}
