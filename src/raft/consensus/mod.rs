//! Wraps openraft: elections, replication, membership and linearizable reads.
//!
//! Start with [`facade`]: [`facade::Consensus`] is the interface for the crates above. It gives openraft a
//! configuration ([`openraft_config`]), the log ([`log_store`]), the network ([`super::peer`]) and the state machine
//! ([`super::apply`]).
//!
//! * [`status`] reports the role, term and log positions. [`leader_watch`] tracks the leader.
//! * [`membership`] adds, updates and removes members.
//! * [`read_index`] confirms leadership with a [`quorum_round`] before a linearizable read.
//! * [`disk_space`] puts a member with a full disk on standby.
//! * [`election`] detects a failed leader. [`reports`] describes the health of each member's disk and links.
//! * [`history`] signs terms, and guards committed entries.
//! * [`single_member`] lets one survivor continue alone after the quorum is lost.
//! * [`stop_reason`] describes fatal errors.

pub(super) mod disk_space;
pub(super) mod election;
pub(super) mod facade;
mod history;
pub(super) mod leader_watch;
pub(super) mod log_store;
pub(super) mod membership;
mod openraft_config;
mod quorum_round;
pub(super) mod read_index;
pub(crate) mod reports;
pub(super) mod single_member;
pub(super) mod status;
mod stop_reason;

#[cfg(test)]
mod suite_tests;
#[cfg(test)]
mod swap_model;
