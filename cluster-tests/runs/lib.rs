//! Runs clients and faults on clusters of real processes, and records what happens. It needs none of Quorate's server code.
//!
//! | module | contents |
//! |---|---|
//! | [`partition`] [`list`] | the commands that `cluster-tests` and `quorate-lab` share |
//! | [`run`] | runs a cluster with clients and faults, then judges it and writes the report |
//! | [`application`] | runs a user's program under faults, and reports what it saw |
//! | [`story`] | scripted partition scenarios, as readable transcripts with recorded output |
//! | [`stress`] | hostile input, stalled watchers, thousands of leases and fsync counts |
//! | [`workload`] | what the clients do |
//! | [`cluster`] | the cluster under test: real processes, or only endpoints |
//! | [`supervisor`] | intercepts a member's file system calls to list, delay, fail or undo them |
//! | [`member_client`] [`dial`] [`tls`] [`caller`] | a client without hidden retries, its channel and its token |
//! | [`raw`] | calls with raw bytes as the request |
//! | [`observe`] [`metrics`] [`fsyncs`] | a member's status and counters |
//! | [`wait`] [`tasks`] | polling with a deadline; the panics of tasks |
#![allow(clippy::print_stdout, reason = "the laboratory talks to a terminal")]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod application;
pub mod caller;
pub mod cluster;
pub mod dial;
pub mod fsyncs;
pub mod list;
pub mod member_client;
pub mod metrics;
pub mod observe;
pub mod partition;
pub mod raw;
pub mod run;
pub mod story;
pub mod stress;
pub mod supervisor;
pub mod tasks;
pub mod tls;
pub mod wait;
pub mod workload;
