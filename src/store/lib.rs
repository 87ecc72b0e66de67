//! A member's state and the commands that change it. This crate does not depend on Raft.
//!
//! A module imports only from the modules in earlier rows of this table.
//!
//! | modules | contents |
//! |---|---|
//! | [`storage`] [`auth`] | RocksDB; users, roles and permissions |
//! | [`mvcc`] [`lease`] | revisions, history and compaction; lease expiry |
//! | [`history`] | whether two members' data comes from one history |
//! | [`state_machine`] [`watch`] [`backup`] | applying commands; watches; backups |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod auth;
pub mod backup;
pub mod history;
pub mod lease;
pub mod mvcc;
pub mod state_machine;
pub mod storage;
pub mod watch;
