//! The foundation for all other crates. It needs neither RocksDB nor openraft.
//!
//! Without the feature `member`, it has only what the client needs, and so brings no flags, logs or buckets.
//!
//! | module | what |
//! |---|---|
//! | [`types`] | revisions, keys, member IDs and other shared types |
//! | [`config`] | flags, variables and configuration files |
//! | [`mod@env`] | the network, disk, clock, randomness and threads, as values that the simulation replaces |
//! | [`layout`] | the names in a data directory |
//! | [`memory`] | a member's memory budget, and the reservations against it |
//! | [`disk_space`] | how much free space each kind of work needs |
//! | [`fair_queue`] [`fair_lock`] | a queue and a lock that give equal shares by user, address and connection |
//! | [`connections`] | the limit on client connections, and who holds them |
//! | [`lock_claim`] | the rules for a place in the queue of a lock or an election |
//! | [`telemetry`] | logs and metrics |
//! | [`tls`] | certificates and TLS sessions |
//! | [`sha256`] | the checksum of backups |
//! | [`shell`] | the commands that we print, quoted and with their endpoints |
//! | [`escape`] | how keys and names are shown in logs, metrics, errors and terminals |
//! | [`json_error`] | JSON errors without Rust type names |
//! | [`commit`] | the commit that the program was built from |
//! | [`canary`] | planted bugs |
//! | [`mark`] [`knob`] [`witness`] | coverage marks for the simulation; constants that it varies; facts that it records |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod canary;
pub mod commit;
#[cfg(feature = "member")]
pub mod config;
#[cfg(feature = "member")]
pub mod connections;
#[cfg(feature = "member")]
pub mod disk_space;
pub mod env;
pub mod escape;
#[cfg(feature = "member")]
pub mod fair_lock;
#[cfg(feature = "member")]
pub mod fair_queue;
pub mod json_error;
pub mod knob;
pub mod layout;
pub mod lock_claim;
pub mod mark;
#[cfg(feature = "member")]
pub mod memory;
pub mod sha256;
#[cfg(feature = "member")]
pub mod shell;
#[cfg(feature = "member")]
pub mod telemetry;
pub mod tls;
pub mod types;
pub mod witness;
