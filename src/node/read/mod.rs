//! Reads of this member's state: ranges, hashes and backups.
//!
//! A linearizable read first passes the [`barrier`](super::barrier). It then reads the revision and the data from one
//! view. Short reads run on the thread that received them, and all others on the readers' thread.
//!
//! | file | contents |
//! |---|---|
//! | [`api`] | [`Reads`]: barriers, and the readers' thread |
//! | [`ranges`] | ranges and read-only transactions |
//! | [`read_cost`] | which reads are short |
//! | [`queue`] | long reads wait for the readers' thread |
//! | [`turn`] | large reads wait for memory, and clients take turns |
//! | [`reservation`] | the memory, disk space and turn that a write needs |
//! | [`reply_size`] | writes that return large values wait for memory |
//! | [`write_size`] | writes that can never fit are rejected |
//! | [`long_txn`] | transactions with long compares or lists take turns |
//! | [`unfinished`] | the long reads of a transaction that has been applied |
//! | [`range_stream`] | a range that is sent while it is read |
//! | [`hashing`] | [`Hashes`] of the whole state |
//! | [`insight`] | the key tree, its history and its size, for browsing |
//! | [`backup`] | [`Backups`]: the whole state as one file |

mod api;
mod backup;
mod hashing;
mod insight;
mod long_txn;
mod queue;
mod range_stream;
mod ranges;
mod read_cost;
mod reply_size;
mod reservation;
mod turn;
mod unfinished;
mod write_size;

pub use api::Reads;
pub use backup::{Backup, BackupFailure, BackupFormat, Backups};
pub use hashing::Hashes;
pub use insight::{ChangesQuery, Level, MassDeletions, PastChange, PastPut, PrefixUsage};
pub use range_stream::RangeStream;
pub(crate) use reservation::Reserved;
pub use turn::ReadLimits;

pub(super) use api::unreadable;
pub(super) use queue::LIST_COST;
