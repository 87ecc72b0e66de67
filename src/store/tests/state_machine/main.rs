//! Tests of the state machine through its commands.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test may")]
#![allow(unreachable_pub, reason = "nothing here is reachable from anywhere")]

mod model;

mod long_reads;
mod properties;
mod quotas;
mod scenarios;
mod store;
