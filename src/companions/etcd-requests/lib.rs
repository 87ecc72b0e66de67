//! Checks etcd's requests, and converts them to commands and queries. The API uses this for its clients' requests, and an
//! import for those in etcd's log.
//!
//! | module | what |
//! |---|---|
//! | [`validate`] `txn_duplicates` | etcd's checks before a proposal |
//! | [`convert`] | requests to commands and queries |
//! | [`permissions`] | the permissions of roles, and password hashes |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod convert;
pub mod permissions;
mod txn_duplicates;
pub mod validate;
