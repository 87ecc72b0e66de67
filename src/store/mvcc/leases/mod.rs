//! Replicated lease state: grants, revocations and attached keys. The leader decides when a lease expires
//! (`crate::lease`).
//!
//! * [`rows`]: leases and their keys on disk.
//! * [`pending`]: a batch's changes to leases.
//! * [`feed`]: notifies the leader of grants and revocations.

pub mod feed;
pub mod pending;
pub mod rows;
