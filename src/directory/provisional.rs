//! The provisional revision at which members start if they have restored a file separately.
//!
//! The ID of the state's [`Restoration`] ends with a hash of the provisional revision. So the mark reaches members that join
//! empty, survives crashes and repairs, and stops matching when the jump compacts the history.

use quorate_archive::revisions::ADVISED_BUMP;
use quorate_base::types::Revision;
use quorate_store::mvcc::{Restoration, Store};
use xxhash_rust::xxh3::xxh3_64;

/// Revisions from here on are close to a clock's microseconds, or beyond them.
const NEAR_THE_CLOCK: Revision = 1_000_000_000_000_000;
/// The bits of a restoration's ID that hold the mark.
const MARK_BITS: u64 = 0xffff_ffff;

/// The provisional revision above `known`. It must not overtake the clock, or the next recovery could continue below it.
pub(crate) fn above(known: Revision) -> Revision {
    known.saturating_add(if known < NEAR_THE_CLOCK {
        ADVISED_BUMP
    } else {
        1
    })
}

/// The ID of a restoration that starts at the provisional revision `first`.
pub(crate) fn marked(id: u64, first: Revision) -> u64 {
    (id & !MARK_BITS) | (xxh3_64(&first.to_be_bytes()) & MARK_BITS)
}

/// Whether the history still begins at a provisional revision.
pub fn is_marked(store: &Store) -> bool {
    let restoration = Restoration::of(store).ok().flatten();
    restoration.is_some_and(|it| it.id == marked(it.id, store.head().compacted))
}
