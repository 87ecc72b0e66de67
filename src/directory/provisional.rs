//! The provisional revision at which restored members start, until their first leader has read its clock.
//!
//! The ID of the state's [`Restoration`] ends with a hash of the provisional revision. So the mark reaches members that join
//! empty, survives crashes and repairs, and stops matching when the jump compacts the history.

use quorate_base::types::Revision;
use quorate_store::mvcc::{Restoration, Store};
use xxhash_rust::xxh3::xxh3_64;

/// The bits of a restoration's ID that hold the mark.
const MARK_BITS: u64 = 0xffff_ffff;

/// The ID of a restoration that starts at the provisional revision `first`.
pub(crate) fn marked(id: u64, first: Revision) -> u64 {
    (id & !MARK_BITS) | (xxh3_64(&first.to_be_bytes()) & MARK_BITS)
}

/// Whether the history still begins at a provisional revision.
pub fn is_marked(store: &Store) -> bool {
    let restoration = Restoration::of(store).ok().flatten();
    restoration.is_some_and(|it| it.id == marked(it.id, store.head().compacted))
}
