//! The client's command line, with etcdctl's commands, flags and output.
//!
//! Scripts written for `etcdctl` work with `quorate`, byte for byte.
//! `docs/compatibility.md` lists the differences.
//!
//! | file | what |
//! |---|---|
//! | [`options`] [`usage`] | the grammar of the command line; help and parse errors |
//! | [`mod@run`] [`invocation`] [`outcome`] | the dispatch; the steps around a command; a command's output and exit code |
//! | [`session`] | clients for the endpoints and the user that the flags name |
//! | [`admin_folder`] | the revocation lists that `quorate init` has written |
//! | [`mod@print`] [`go`] | the output formats; Go's quoting and parsing |
//! | [`terminal`] [`roster`] | escaping and columns for a terminal; members by name |
//! | [`repl`] | `quorate shell` |
//! | [`suggestion`] | the commands that we suggest, with the flags that lead to this cluster |
//! | [`lock`] [`elect`] [`hold`] | two recipes built on keys and leases (`client::session`), and what they share |
//! | [`exec`] [`signal`] | the child process of a lock, an election or a [`watch`]; Ctrl-C |
//! | [`obstacles`] | the warning about a key without a lease in a lock's queue |
//! | [`supervise`] | passes signals on to a lock's command, and stops it with the lock |
//! | [`transfer`] [`spool`] | `export` and `import`; more pairs than fit in memory |
//! | [`partial_file`] | the temporary file of an unfinished download |
//! | [`data`] | work on files, like etcdutl |
//! | [`archive`] [`archive_list`] [`archive_base`] [`archive_progress`] [`verify`] [`verify_newest`] | the archive in a bucket |
//! | [`extension`] | explains the failure of a call that only Quorate has |
//! | [`manual`] | shell completions and man pages |
//! | the rest | one group of commands each |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

// These modules are public so that `kubectl past` can connect and report errors the same way as this client.
pub mod go;
pub mod invocation;
mod move_leader;
pub mod options;
pub mod outcome;
pub mod past;
pub mod print;
pub mod session;
pub mod usage;

// This is public for the backup job of Bitnami's chart. A download removes only abandoned files with its own name, and
// that job uses a new name each time, so it has to remove them itself.
pub mod partial_file;

mod admin_folder;
mod adopt;
mod alarm;
mod archive;
mod archive_base;
mod archive_list;
mod archive_progress;
mod check;
mod data;
mod deletion;
mod doctor;
mod elect;
mod endpoint;
mod exec;
mod extension;
mod hold;
mod kv;
mod lease;
mod lock;
mod ls;
mod maintenance;
mod manual;
mod member;
mod mirror;
mod obstacles;
mod repl;
mod replaced_backup;
mod rescue;
mod restore_revision;
mod roster;
mod run;
mod signal;
mod snapshot;
mod spool;
mod suggestion;
mod supervise;
mod teams;
mod terminal;
mod transfer;
mod txn;
mod upgrade;
mod users;
mod verify;
mod verify_newest;
mod watch;

pub use archive::run as run_archive;
pub use data::{as_data_arguments, backup_revision, run_data, run_etcdutl};
pub use manual::OtherCommand;
pub use replaced_backup::reason_to_keep_backup;
pub use run::{run, with_command_first};
pub use signal::{RAISE, raise};
pub use supervise::{LOCK_HELPERS, run_lock_helper};
