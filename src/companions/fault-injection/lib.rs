//! The building blocks of a local cluster, shared by `quorate dev` and the laboratory. This is a separate crate so that
//! `quorate-lab` doesn't have to contain the server.
//!
//! | module | what it is |
//! |---|---|
//! | [`process`] [`process_handle`] | a member as a child process; signaling it safely |
//! | [`damage`] | damage to a stopped member's files |
//! | [`links`] | proxies between members that can cut, delay and throttle each direction |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod damage;
pub mod links;
pub mod process;
pub mod process_handle;
