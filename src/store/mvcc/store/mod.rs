//! The state that all threads share, and its format on disk.
//!
//! * [`Store`]: views, revisions, durability, sizes.
//! * [`row`]: encoding of key versions and events.
//! * [`head`]: the store's own metadata row, and the rule for when events can be dropped.
//! * `quota`: the size that counts toward the quota.
//! * [`meta_rows`]: iterating over the `meta` rows that share a prefix.
//! * [`compaction`]: removing compacted data from disk.
//! * `cleaned`: tracking how much compacted data has been removed.
//! * `large_values`: the list of the values that only their events hold.
//! * `event_files`: dropping and rewriting the files of compacted events.
//! * `reclaim`: rewriting the files that a large deletion or compaction has left mostly dead.
//! * [`retained`]: how much of the history for undo must go to free some space.
//! * [`meters`]: the store's metrics.

mod cleaned;
pub mod compaction;
mod event_files;
pub mod head;
pub(in crate::mvcc) mod large_values;
pub(in crate::mvcc) mod meta_rows;
pub mod meters;
pub(in crate::mvcc) mod quota;
mod reclaim;
pub mod retained;
pub mod row;
#[allow(
    clippy::module_inception,
    reason = "the module is named after its main type"
)]
mod store;

pub use cleaned::Floor;
pub use store::{CheckpointInfo, Membership, Published, Sizes, Store, StoreOptions};
pub(in crate::mvcc) use store::{membership_row, read_head, read_membership};
