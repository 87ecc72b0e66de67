//! Floor 8: the client's command line, with etcdctl's commands, flags and output.
//!
//! Scripts written for `etcdctl` work with `quorate`, byte for byte.
//! `docs/compatibility.md` lists the differences.
//!
//! | file | what |
//! |---|---|
//! | [`options`] [`usage`] | the grammar of the command line; help and parse errors |
//! | [`mod@run`] [`invocation`] [`outcome`] | the dispatch; the steps around a command; a command's output and exit code |
//! | [`session`] | clients for the endpoints and the user that the flags name |
//! | [`mod@print`] [`go`] | the output formats; Go's way to quote and parse |
//! | [`lock`] [`elect`] [`hold`] | two recipes built on keys and leases (`client::session`), and what they share |
//! | [`exec`] [`signal`] | the child process of a lock, an election or a [`watch`]; Ctrl-C |
//! | [`data`] | work on files, like etcdutl |
//! | [`archive`] [`verify`] | the archive in a bucket |
//! | [`kubectl`] | `kubectl past` |
//! | [`manual`] | shell completions and man pages |
//! | the rest | one group of commands each |

mod adopt;
mod alarm;
mod archive;
mod check;
mod data;
mod elect;
mod endpoint;
mod exec;
mod go;
mod hold;
mod invocation;
mod kubectl;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod manual;
mod member;
mod options;
mod outcome;
mod past;
mod print;
mod run;
mod session;
mod signal;
mod snapshot;
mod txn;
mod usage;
mod users;
mod verify;
mod watch;

pub use archive::run as run_archive;
pub use data::{about_files, run_data, run_etcdutl};
pub use kubectl::run as run_past;
pub use run::run;
