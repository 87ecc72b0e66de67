//! Assembles a member and runs it as a process.
//!
//! [`serve`](fn@serve) runs a member from startup to shutdown, and is also used by tests and the simulator.
//! [`run`](fn@run) adds the parts specific to a process: signals, resource limits and the service manager.
//!
//! **Startup.** The ports are bound first, and the health endpoints respond immediately. [`crate::start`] decides how
//! the member starts. Clients are admitted once it has caught up with a quorum.
//!
//! **Shutdown** follows etcd's order. The member stops accepting connections and calls, lets running calls finish, and
//! ends streams after a short delay. Then it transfers leadership and stops consensus.
//!
//! **Threads.** Consensus and the node's tasks share one single-threaded runtime. Clients are served there too,
//! or on the remaining processors while it is busy.
//!
//! | file | what |
//! |---|---|
//! | [`mod@run`] | the process |
//! | [`embedded`] | the handle of a member inside another program |
//! | [`signals`] | SIGTERM and SIGINT, and the shutdown deadline |
//! | [`next_step`] | what to do about a fatal error |
//! | [`report`] | reports the member's status to systemd |
//! | [`recording`] | keeps the record of this run up to date |
//! | [`open_files`] | adapts the connection limit to the files that the member needs |
//! | [`mod@serve`] | the member, step by step |
//! | [`serving`] | serves clients while consensus runs |
//! | [`loops`] | its event loops |
//! | [`ports`] | its ports and their TLS settings |
//! | [`front`] | which handlers serve the client ports at each stage |
//! | [`api`] | etcd's gRPC API |
//! | [`http`](mod@crate::http) | plain HTTP: health checks, metrics, the JSON gateway and the web page |
//! | [`start`] | how a member starts: restart, bootstrap or join, and with which data |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod api;
pub mod embedded;
pub mod http;
pub mod start;

mod front;
mod loops;
mod next_step;
mod open_files;
mod ports;
mod recording;
mod report;
mod run;
mod serve;
mod serving;
mod signals;

pub use next_step::with_next_step;
pub use run::{run, run_keeping_revisions, run_with};
pub use serve::{serve, serve_keeping_revisions, serve_with_snapshot};
pub use signals::survive_signals;
