//! Imports the data of a stopped etcd.
//!
//! etcd's data directory holds a database and a log. After SIGTERM, the database contains every log entry. After a
//! crash or SIGKILL, it can lack the last entries, even though they were acknowledged to clients.
//!
//! | file | what |
//! |---|---|
//! | [`data_dir`] | locks, checks and reads a stopped member's data directory |
//! | [`replay`] | applies the last log entries as commands |
//! | [`mod@take_over`] | `--take-over-etcd`: members that start on such directories replace etcd |
//! | [`protocol`] | the protocol between those members during the takeover |

mod data_dir;
mod protocol;
mod replay;
mod take_over;

pub use data_dir::{EtcdDataDir, Moved};
pub use replay::Tail;
pub(super) use take_over::{finish_take_over, take_over};
