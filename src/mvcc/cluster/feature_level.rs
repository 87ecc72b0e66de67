//! The feature level: what every member of the cluster can read, and judges alike.
//!
//! While a cluster is upgraded, members of two releases serve side by side, and a log entry must mean the same to all
//! of them. So what an older program cannot read, or would judge otherwise when the entry is applied, begins with a
//! *level*, a number that the members agree on. It is a part of the [`Head`](crate::mvcc::Head), so of every snapshot
//! and backup, and it never falls.
//!
//! 1. Each member tells the others which level its program knows, [`KNOWN`], in its answer to `Hello`. A program from
//!    before there were levels says nothing, which is 0.
//! 2. The leader asks all members (`node/upkeep/feature_level.rs`). A learner counts too, and a member that does not
//!    answer knows nothing. If all know more than the level of now, it proposes `Command::RaiseLevel`.
//! 3. From that entry on the new level's rules hold, on every member at the same place of the log.
//!
//! As long as the level is 0, disk and wire hold nothing that the first release does not know. Later an older program is
//! refused with a sentence wherever it meets the level: in the log (the entry has a format of its own), in a snapshot, in
//! a backup, or in a data directory that a newer program has used.
//!
//! # To add a level
//!
//! * Add a constant below, with the next number, and make it [`KNOWN`]. Never change what a level began.
//! * What is decided when an entry is applied asks `WriteTxn::level`, which is the level at that place of the log.
//! * A door that offers something new asks `Store::level` and refuses, with a sentence, as long as the level is lower.
//!   So a new kind of command is in no log before every member can read it. Its batch begins with
//!   [`LEVELED_FORMAT_VERSION`](crate::state_machine::LEVELED_FORMAT_VERSION).
//! * New rows in the state need nothing more: whoever has them has the level in the head.
//! * `tests/it/founding/upgrade.rs` runs the first release beside this program; add a story there.

/// See the [module](self).
pub type FeatureLevel = u32;

/// A range delete can use 512 MiB of memory (`mvcc/write/write_txn.rs`).
pub const LARGE_DELETES: FeatureLevel = 1;

/// Users, roles and tokens, and who wants a command (`src/rights/`).
pub const RIGHTS: FeatureLevel = 2;

/// Whoever asks for a backup gets etcd's format, unless it asks for ours: older programs could not restore it.
pub const ETCD_SNAPSHOTS: FeatureLevel = 3;

/// Tokens that are over go when a command names them, some at a time, and no longer all as a round begins
/// (`mvcc/rights/tokens.rs`).
pub const SWEPT_TOKENS: FeatureLevel = 4;

/// A cluster that runs can be filled with the history of another one (`Command::Fill`).
pub const FILLING: FeatureLevel = 5;

/// What clients can no longer read may be kept for people (`Command::KeepPast`).
pub const KEPT_PAST: FeatureLevel = 6;

/// A range delete can use 2 GiB of memory. Older members would refuse a delete that the others apply.
pub const LARGER_DELETES: FeatureLevel = 7;

/// The leader can announce how far the log is archived (`Command::Archived`).
pub const ARCHIVE: FeatureLevel = 8;

/// The highest level that this program knows.
pub const KNOWN: FeatureLevel = ARCHIVE;
