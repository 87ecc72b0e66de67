//! The feature level: the formats and rules that every member of the cluster supports.
//!
//! During an upgrade, two releases run side by side, and a log entry must mean the same to both. So anything that
//! an older release cannot read, or would apply differently, is gated by a *level* that the members agree on. The
//! level never decreases. It is stored in the [`Head`](crate::mvcc::Head), and therefore in every snapshot and
//! backup.
//!
//! Only the log raises it (`Command::RaiseLevel`), so it takes effect at the same entry on every member. A local
//! migration would let one member accept an entry that another has rejected. `src/node/upgrade/` decides when:
//!
//! * A new cluster goes straight to [`KNOWN`], and any other to at least [`FLOOR`], before its members propose anything
//!   else. An empty state is at level 0, because a joining member may replay an old log from its start.
//! * An upgraded or restored cluster keeps its level, which is [`FLOOR`] or [`PREVIOUS`]. A week after the last member was
//!   upgraded, it goes straight to [`KNOWN`].
//!
//! An older release fails with a clear error wherever it meets a higher level: in the log, a snapshot, a backup or a data
//! directory.
//!
//! # Adding a feature
//!
//! Everything that is added before the next release shares one level, [`KNOWN`]. Every new ability needs it. So does every
//! change to how an entry is applied, including what counts toward a quota and when an alarm is raised or cleared.
//!
//! * Below that level, write nothing that the last release would reject or apply differently: not to the log, local
//!   files, backups or the archive. `tests/it/bootstrap/way_back.rs` checks that.
//! * That holds for bug fixes too. Below the level, a fix either uses only entries that the last release applies
//!   identically, or refuses the request before it writes anything. It must work at both old levels.
//! * Add a constant for the feature below, with the number that [`KNOWN`] has. Never change what a released level means.
//! * Decisions made while applying an entry must use `WriteTxn::level`, the level at that log position.
//! * An API handler for a new feature must check `Store::level`, and reject the request with an error that names
//!   `quorate upgrade finish`. This keeps new commands out of the log until every member can read them. Their batch starts
//!   with [`LEVELED_FORMAT_VERSION`](crate::state_machine::LEVELED_FORMAT_VERSION).
//! * New kinds of rows need no further check, because any state that has them also has the level in its head.

/// See the [module](self).
pub type FeatureLevel = u32;

/// The lowest level at which a cluster serves writes, in this release and in the last one.
pub const FLOOR: FeatureLevel = 14;

/// A client can end its token (`Command::EndToken`).
pub const LOGOUT: FeatureLevel = 15;

/// Prefixes can have quotas (`Command::SetQuota`).
pub const QUOTAS: FeatureLevel = 15;

/// An undo can use the reserve of a prefix's quota (`Purpose::Undo`).
pub const UNDO_RESERVE: FeatureLevel = 16;

/// A cluster can have replicas (format 2 of a membership).
pub const REPLICAS: FeatureLevel = 16;

/// The cluster records which member serves each waiter for a lock (`Txn::join`, `Command::Waiter`).
pub const WAITERS: FeatureLevel = 16;

/// An import can bring leases before it ends (`Fill::lease_row`).
pub const IMPORTED_LEASES: FeatureLevel = 16;

/// The highest level that the last release supports.
pub const PREVIOUS: FeatureLevel = 15;

/// The highest level that this build supports.
pub const KNOWN: FeatureLevel = 16;
