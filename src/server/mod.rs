//! Floor 8: a member, assembled, and the process that it is.
//!
//! [`serve`](fn@serve) is a member from its ports to its last answer, wherever it runs: a test and the simulator call it
//! too. [`run`](fn@run) is the process around it: signals, limits, and whoever started it.
//!
//! **A start.** The ports are bound first, and the health pages answer at once. [`crate::start`] decides how the member
//! begins. Clients are let in when it has caught up with a quorum.
//!
//! **A stop**, in etcd's order: no new connections and calls; what is under way ends, streams after a moment; then
//! leadership is handed over and consensus stops.
//!
//! **Threads.** Raft's side and the API's own tasks each have a single-threaded runtime, or share one if there are only two
//! processors. Clients are served on the remaining processors.
//!
//! | file | what |
//! |---|---|
//! | [`mod@run`] | the process |
//! | [`signals`] | SIGTERM and SIGINT, and how long the end may take |
//! | [`report`] | tells systemd how the member is |
//! | [`mod@serve`] | the member, step by step |
//! | [`raft_side`] [`api_side`] | its two halves: consensus, and serving clients |
//! | [`ports`] | its ports, and what protects them |
//! | [`front`] | what answers on the client ports, and when |

mod api_side;
mod front;
mod ports;
mod raft_side;
mod report;
mod run;
mod serve;
mod signals;

pub use run::run;
pub(crate) use run::run_with_snapshot;
pub use serve::serve;
pub(crate) use signals::survive_signals;
