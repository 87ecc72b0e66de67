//! Reading at one revision, the latest or an old one.
//!
//! * [`read_view`]: a consistent look at one published batch.
//! * [`range`]: etcd's Range: limits, sorting, filters. [`state_cursor`]: the live keys of a range at a revision.
//! * [`pieces`]: a range piece by piece, from a [`held_view`].
//! * `history`: how superseded versions are found. [`events`]: all changes in the order they were made.
//! * For browsing and undo: keys as a [`tree`], [`changes`] newest first, pairs of the [`past`], and a [`diff`] of two revisions.
//! * Long scans that run in steps: mass [`deletions`], and the [`usage`] of space under a prefix.

pub mod changes;
pub mod deletions;
pub mod diff;
pub mod events;
pub mod held_view;
pub(super) mod history;
pub mod past;
pub mod pieces;
pub mod range;
pub mod read_view;
pub mod state_cursor;
pub mod tree;
pub mod usage;

/// What reading a row takes from the budget of a step: its size, plus a fixed amount because small rows take time too.
fn row_cost(bytes: usize) -> usize {
    bytes + 512
}
