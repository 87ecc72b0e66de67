//! Quorate: a replicated key-value store that speaks the etcd v3 protocol.
//!
//! # Using the library
//!
//! Programs that use [`client`], [`config`], [`proto`], [`server`], [`program`] and [`types`] keep compiling with later
//! releases. Structs gain fields and enums gain variants, so never list all of them:
//!
//! * Get settings by parsing flags with [`config::read`], and change the fields you need. Or start from the defaults:
//!   `Config { data_dir, ..Config::default() }`.
//! * Build messages the same way: `PutRequest { key, value, ..Default::default() }`.
//! * Get the environment from [`Env::real`](env::Env::real).
//! * End struct patterns with `..`, and give each `match` a `_` arm.
//!
//! Fields that only serve hidden flags are not covered. `tests/it/library/` has complete programs.
//!
//! # The source
//!
//! The modules are the floors of the house, lowest first; imports go down only, and `tidy`
//! (a test) keeps it so. Read them in this order and you have walked the path of a put.
//!
//! | floor | modules | what lives there |
//! |---|---|---|
//! | 0 | [`types`] [`proto`] [`config`] [`telemetry`] [`mod@env`] [`sha256`] [`canary`] | words, wire messages, flags, logs, the outside world as values, a checksum, planted bugs |
//! | 1 | [`storage`] [`rights`] [`tls`] [`bbolt`] [`kubernetes`] | RocksDB: bytes, atomically; who may do what; connections that are secret and know their other end; the format of etcd's files; the objects that Kubernetes stores |
//! | 2 | [`mvcc`] [`lease`] | revisions, views, history, compaction; when leases end |
//! | 3 | [`state_machine`] [`watch`] [`backup`] [`archive`] | what a committed command means; who hears of it; the state as one file; the log in a bucket |
//! | 4 | [`raft`] | openraft, the log, the network between members |
//! | 5 | [`node`] | tasks, time, leadership, limits |
//! | 6 | [`api`] [`client`] | the gRPC doors; the client |
//! | 7 | [`mod@http`] [`start`] | health, metrics and the JSON gateway on the client port; to which cluster a member belongs, and with what data it begins |
//! | 8 | [`server`] [`ctl`] [`dev`] | assembly; the command line; three members to try and to break |
//! | 9 | [`container`] | what containers expect that were made for Bitnami's etcd |
//! | 10 | [`program`] | which of them this process is |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod canary;
pub mod config;
pub mod env;
pub use quorate_proto as proto;
pub mod sha256;
pub mod telemetry;
pub mod types;

pub mod bbolt;
pub mod kubernetes;
pub mod rights;
pub mod storage;
pub mod tls;

pub mod lease;
pub mod mvcc;

pub mod archive;
pub mod backup;
pub mod state_machine;
pub mod watch;

pub mod raft;

pub mod node;

pub mod api;
pub mod client;

pub mod http;
pub mod start;

pub mod ctl;
pub mod dev;
pub mod server;

pub mod container;

pub mod program;

#[cfg(test)]
mod tidy;
