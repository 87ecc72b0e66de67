//! Reads of this member's state: a range, a hash of all of it, a backup of all of it.
//!
//! A linearizable read first passes the [`barrier`]. Then it reads one view: revision and data
//! together. A short read is made where it arrives; every other one goes to the readers' thread.
//!
//! | file | what |
//! |---|---|
//! | [`api`] | what [`super::Node`] offers: ranges and read-only transactions |
//! | [`barrier`] | waits until everything acknowledged so far is visible here |
//! | [`read_cost`] | which reads are short |
//! | [`range_stream`] | a range that is sent while it is read |
//! | [`hashing`] | hashes of the whole state |
//! | [`insight`] | the key tree, its history and its size, for browsing |
//! | [`backup`] | the whole state as one file |

mod api;
mod backup;
mod barrier;
mod hashing;
mod insight;
mod range_stream;
mod read_cost;

pub use backup::{Backup, BackupFailure, BackupFormat};
pub use insight::{ChangesQuery, Level, MassDeletions, PastChange, PastPut, PrefixUsage};
pub use range_stream::RangeStream;

pub(super) use api::unreadable;
pub(super) use backup::BACKUPS_MAX;
pub(super) use barrier::Barrier;
