//! Floor 3: the archive. A bucket is a follower that keeps only the log, and a backup now and then.
//!
//! ```text
//! PREFIX/LINE/CHAPTER/base                         a backup in Quorate's own format
//! PREFIX/LINE/CHAPTER/LAST-FIRST-rREVISION-TIME    the log entries FIRST to LAST
//! PREFIX/LINE/proof/TIME-OUTCOME.json              what `archive verify` found
//! ```
//!
//! Raft has decided what each entry is, so two leaders that send the same entry agree, and readers tolerate overlaps. That is why
//! there is no lock, no manifest and no merging. A line has no holes: whatever would break it starts a new one. A chapter has every
//! entry from its base to the next chapter's, so it stands alone once older ones are deleted.
//!
//! | file | what |
//! |---|---|
//! | [`names`] [`object`] | the names above; the format of an object with entries |
//! | [`bucket`] [`stores`] [`transport`] | reading and writing objects; credentials for each cloud; HTTP over our own network |
//! | [`catalog`] | what a bucket has, judging by names |
//! | [`coverage`] [`choice`] | which moments can be restored; which line has a moment |
//! | [`retention`] | deleting old chapters |
//!
//! `src/node/archive/` writes the archive, and `src/start/from_archive/` restores it.

pub mod bucket;
pub mod catalog;
pub mod choice;
pub mod coverage;
pub mod names;
pub mod object;
pub mod retention;
mod stores;
mod transport;

pub use crate::mvcc::{Line, Point};
pub use bucket::{Bucket, BucketError};
pub use choice::Goal;
pub use names::LogName;
pub use object::LogObject;

/// The members' clocks can differ by this much before their times count as out of order.
pub const CLOCK_SLACK_MS: u64 = 2000;
/// A line gets a new base at least this often, even if the cluster is idle.
pub const CHAPTER_MS_MAX: u64 = 24 * 3600 * 1000;

#[cfg(test)]
mod tests;
