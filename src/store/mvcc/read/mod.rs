//! The read path, for the latest revision and for old ones.
//!
//! * [`read_view`]: a consistent view of one published batch.
//! * [`range`]: etcd's Range, with limits, sorting and filters.
//! * `by_age`: the oldest or newest key of a long queue, without a scan.
//! * [`state_cursor`]: the live keys of a range at a revision.
//! * [`pieces`]: streams a range in chunks, from a [`held_view`].
//! * [`held_range`]: a transaction's range, read after the transaction was applied.
//! * `history`: finds superseded versions.
//! * `large_values`: fetches those of a list together.
//! * [`events`]: all changes in revision order.
//! * For browsing and undo: keys as a [`tree`], [`changes`] newest first, pairs from the [`past`], and a [`diff`]
//!   of two revisions.
//! * Long scans that run in steps: mass [`deletions`], and space [`usage`] under a prefix.
//! * `separate`: which requests are reported as one mass deletion.

pub(super) mod by_age;
pub mod changes;
pub mod deletions;
pub mod diff;
pub mod events;
pub mod held_range;
pub mod held_view;
pub(super) mod history;
mod large_values;
pub mod past;
pub mod pieces;
pub mod range;
pub mod read_view;
mod separate;
pub mod state_cursor;
pub mod tree;
pub mod usage;

/// The cost of reading a row, charged to a step's budget. It includes a fixed overhead, because even a tiny row takes
/// time to read.
fn row_cost(bytes: usize) -> usize {
    bytes + 512
}
