//! The stream of log entries from a leader to each follower, and its heartbeats.
//!
//! [`client`] is the leader's side. [`server`] and [`heartbeat`] are the follower's side. [`commit_notices`] drops
//! requests that the next one makes redundant. [`acknowledged`] tracks what each follower has acknowledged, to detect
//! one that has lost part of its log. [`read_ahead`] keeps Raft's thread from waiting for old entries.

pub(super) mod acknowledged;
pub(crate) mod client;
mod commit_notices;
pub(crate) mod heartbeat;
pub(crate) mod read_ahead;
pub(super) mod server;
