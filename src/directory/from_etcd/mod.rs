//! Imports the data of a stopped etcd.
//!
//! etcd's data directory holds a database and a log. After SIGTERM, the database contains every log entry. After a
//! crash or SIGKILL, it can lack the last entries, even though they were acknowledged to clients.
//!
//! | file | what |
//! |---|---|
//! | `data_dir` | locks, checks and reads a stopped member's data directory |
//! | `replay` `logged` | applies the last log entries; converts their requests to commands |

mod data_dir;
mod logged;
mod replay;

pub use data_dir::{EtcdDataDir, Moved};
pub use replay::Tail;
