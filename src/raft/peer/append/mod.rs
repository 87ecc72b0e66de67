//! The stream of log entries from a leader to each follower, and its heartbeats.
//!
//! [`client`] is the leader's side. [`server`] and [`heartbeat`] are the follower's side. The leader's requests pass
//! through two filters: [`commit_notices`] drops messages that the next one makes redundant, and [`revocable_stream`]
//! detaches openraft's request stream from a hung connection. [`acknowledged`] tracks what each follower has
//! acknowledged, to detect one that has lost part of its log.

pub(super) mod acknowledged;
pub(super) mod client;
mod commit_notices;
pub(crate) mod heartbeat;
mod revocable_stream;
pub(super) mod server;
