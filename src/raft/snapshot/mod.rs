//! Snapshots: RocksDB checkpoints with a manifest. Each is built, sent, received and deleted as a
//! directory.
//!
//! ```text
//! snapshot/<id>/manifest.json     format, label (last log position, membership), files
//! snapshot/<id>/data/...          the checkpoint: hard links to the store's files
//! snapshot/recv-<id>/...          being received
//! snapshot/inst-<id>-.../...      received and verified, waiting to be installed
//! snapshot/tmp-...                being built, or being deleted
//! ```
//!
//! A directory that is named after its snapshot ID is complete, because the rename is the last step
//! of the build. The label is read from the checkpoint itself, so it always matches the data.
//!
//! Start with [`snapshots`], which builds snapshots and tracks the current one. [`dir`] is one
//! snapshot on disk, with its [`label`] and [`manifest`].
//!
//! * From leader to follower: [`refresh`] rebuilds an outdated snapshot, [`send`] offers it, and
//!   [`receive`] replies with the bytes that it already has, or with a [`rejection`]. The files then travel over a separate
//!   [`channel`] to the [`writer`]. [`transfers`] keeps the subsequent log entries until the
//!   follower has them.
//! * A backup copies the state without creating a snapshot ([`state_copy`]). [`rate_limit`]
//!   throttles both backups and snapshots.
//! * Large old snapshots are deleted gradually ([`gradual_delete`]).

pub(super) mod channel;
pub(super) mod dir;
pub(super) mod file;
mod gradual_delete;
mod label;
pub(super) mod manifest;
pub(super) mod rate_limit;
pub(super) mod receive;
pub(super) mod refresh;
pub(super) mod rejection;
mod resources;
pub(super) mod send;
pub(super) mod snapshots;
pub(super) mod state_copy;
pub(super) mod transfer_meter;
pub(super) mod transfers;
mod writer;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod transfer_tests;
