//! Fetches the large values of a range read in batches, sorted by their events. That is much cheaper than a separate
//! lookup for each value.

use super::history::{lost, written};
use crate::mvcc::Error;
use crate::mvcc::store::row::Meta;
use crate::storage::{Family, View, keys};
use bytes::Bytes;
use quorate_base::types::{KeyValue, Revision};

/// One step's blocks should fit in the CPU's cache.
const STEP_BYTES: usize = 128 << 10;
/// Only one step in this many fills the block cache, because filling costs more than reading. That is still enough to
/// cache the indexes, and the values of short lists.
const STEPS_PER_FILL: usize = 8;

/// Each value's event, its size, and the position of its pair.
#[derive(Default)]
pub(super) struct MissingValues(Vec<((Revision, u32), usize, usize)>);

impl MissingValues {
    pub(super) fn add(&mut self, meta: &Meta, bytes: usize, position: usize) {
        self.0.push(((meta.modified, meta.sub), bytes, position));
    }

    pub(super) fn fill(mut self, view: &View<'_>, pairs: &mut [KeyValue]) -> Result<(), Error> {
        self.0.sort_unstable();
        let mut held = 0;
        let steps = self.0.split_inclusive(|(_, bytes, _)| {
            held = held % STEP_BYTES + bytes;
            held >= STEP_BYTES
        });
        for (number, step) in steps.enumerate() {
            let events = Vec::from_iter(
                step.iter()
                    .map(|((main, sub), ..)| keys::event(*main, *sub)),
            );
            let rows = view.get_sorted(
                Family::Events,
                &events,
                number.is_multiple_of(STEPS_PER_FILL),
            )?;
            for ((place, _, position), row) in step.iter().zip(rows) {
                let (pair, row) = (&mut pairs[*position], row.ok_or_else(lost)?);
                pair.value = Bytes::copy_from_slice(written(&row, &pair.key, *place)?.value);
            }
        }
        Ok(())
    }
}
