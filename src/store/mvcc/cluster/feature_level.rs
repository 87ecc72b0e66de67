//! The feature level: the formats and rules that every member of the cluster supports.
//!
//! During an upgrade, two releases run side by side, and a log entry must mean the same to both. So anything that
//! an older release cannot read, or would apply differently, is gated by a *level* that the members agree on. The
//! level never decreases. It is stored in the [`Head`](crate::mvcc::Head), and therefore in every snapshot and
//! backup.
//!
//! 1. Each member reports the highest level it supports, [`KNOWN`], in its response to `Hello`. Releases that
//!    predate levels report nothing, which means 0.
//! 2. The leader polls all members, including learners (`node/upkeep/feature_level.rs`). A member that doesn't
//!    respond prevents the level from being raised. If all support a higher level, the leader proposes
//!    `Command::RaiseLevel`.
//! 3. The new level takes effect at that entry, and therefore at the same log position on every member.
//!
//! At level 0, the first release can read everything on disk and on the wire. At higher levels, an older release
//! fails with a clear error wherever it meets the level: in the log (the entry has its own format), a snapshot, a
//! backup or a data directory.
//!
//! # Adding a level
//!
//! * Add a constant with the next number below, and make it [`KNOWN`]. Never change what an existing level means.
//! * Decisions made while applying an entry must use `WriteTxn::level`, the level at that log position.
//! * An API handler for a new feature must check `Store::level`, and reject the request with a clear error if it is
//!   too low. This keeps new commands out of the log until every member can read them. Their batch starts with
//!   [`LEVELED_FORMAT_VERSION`](crate::state_machine::LEVELED_FORMAT_VERSION).
//! * New kinds of rows need no further check, because any state that has them also has the level in its head.
//! * Add a test to `tests/it/bootstrap/upgrade.rs`, which runs the first release alongside this one.

/// See the [module](self).
pub type FeatureLevel = u32;

/// Users, roles and tokens, and commands that identify their sender (`src/store/auth/`).
pub const AUTH: FeatureLevel = 2;

/// Leaders sign their terms, and the state records who wrote its entries (`mvcc/cluster/lineage.rs`).
pub const HISTORY: FeatureLevel = 14;

/// The lowest level at which members propose anything.
pub const FLOOR: FeatureLevel = 14;

/// A client can end its token (`Command::EndToken`).
pub const LOGOUT: FeatureLevel = 15;

/// The highest level that this build supports.
pub const KNOWN: FeatureLevel = LOGOUT;
