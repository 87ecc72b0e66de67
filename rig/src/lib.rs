//! What a local cluster is built from. `quorate dev` and the laboratory share it. It is a crate of its own so that
//! `quorate-lab` doesn't have to contain the server.
//!
//! | module | what it is |
//! |---|---|
//! | [`process`] [`identity`] | a member as a child process; signaling it safely |
//! | [`lines`] | proxies between members that can cut, delay and throttle each direction |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod identity;
pub mod lines;
pub mod process;
