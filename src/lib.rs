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
//! A program that only needs the client can depend on the crate `quorate-client`, which builds neither RocksDB nor
//! openraft.
//!
//! # The source
//!
//! This crate only starts the program. The rest is in the crates under `src/`, which `docs/architecture.md` describes.

pub use quorate_base::{config, env, tls, types};
pub use quorate_client as client;
pub use quorate_proto as proto;

pub mod program;

/// Runs a member inside your program. `docs/embedding.md` is the manual.
pub mod server {
    pub use quorate_server::embedded::{
        Leadership, Member, start, start_keeping_revisions, start_with_flags,
    };
    pub use quorate_server::{run, run_keeping_revisions, serve, serve_keeping_revisions};
}
