//! Applies committed entries to the state machine, and replaces the state when a snapshot arrives.
//!
//! Start with [`applier`], which implements openraft's state machine trait. [`state_dir`] tracks
//! which directory holds the current state, [`key_counter`] counts its keys in the background, and
//! [`slow_apply`] logs slow steps. [`backlog`] reads the entries from the log, and [`proposals`]
//! reports the outcome of this member's batches. [`audience`] decides which replies a leader builds. [`phase`] stops
//! applying when the state is damaged, and waits for the last entry at shutdown.

pub(super) mod applier;
pub(super) mod audience;
pub(super) mod backlog;
pub(super) mod handles;
pub(super) mod key_counter;
pub(super) mod phase;
pub(super) mod proposals;
mod slow_apply;
pub(super) mod state_dir;
