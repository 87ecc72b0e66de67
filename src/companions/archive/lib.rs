//! The archive, which stores the log and periodic backups in a bucket. The bucket acts like a follower that never
//! applies entries.
//!
//! ```text
//! PREFIX/LINE/origin.json                          where the timeline came from
//! PREFIX/LINE/CHAPTER/base                         a backup in Quorate's own format
//! PREFIX/LINE/CHAPTER/origin.json                  a copy of the origin, in case that expires
//! PREFIX/LINE/CHAPTER/LAST-FIRST-rREVISION-TIME    the log entries FIRST to LAST
//! PREFIX/LINE/proof/TIME-OUTCOME.json              the result of `archive verify`
//! PREFIX/LINE/request/REASON-ENTRY-RANDOM          a request for a new base or entry
//! PREFIX/revisions/REVISION-GROUP-MEMBER           the revision at which a restored cluster began
//! PREFIX/notices/KIND-HASH                         a removed member, a setting that was left set, or revocations
//! ```
//!
//! A *timeline* is one continuous history. It has no gaps, because anything that would cause a gap starts a new
//! timeline. A *chapter* has a backup (its *base*) and every entry up to the next base, so it can still be restored
//! after older chapters are deleted.
//!
//! Only committed entries are archived, so two leaders that upload the same index upload the same entry, and readers
//! tolerate overlaps. The archive therefore needs no lock, manifest or merging.
//!
//! | file | what |
//! |---|---|
//! | [`names`] [`object`] | the names above; the format of log objects |
//! | [`bucket`] [`stores`] [`transport`] | object access; each cloud's credentials; the HTTP client |
//! | [`catalog`] | listing a bucket's contents by name |
//! | [`coverage`] [`choice`] | which points can be restored; which timeline to restore from |
//! | [`origin`] [`descent`] [`clock`] | where a timeline came from; which timelines replace others; finding a time |
//! | [`requests`] | asking the leader for a new base |
//! | [`notices`] | what members without data need to know about the lost cluster |
//! | [`revisions`] | the revision at which a restored cluster continues |
//! | [`succession`] | whether a member's data was replaced by a restore, or is behind the archive |
//! | [`retention`] | deleting old chapters |
//!
//! `src/node/archive/` writes the archive, and `src/directory/from_archive/` restores it.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod bucket;
pub mod catalog;
pub mod choice;
pub mod clock;
pub mod coverage;
pub mod descent;
mod key_file;
pub mod keys;
pub mod names;
pub mod notices;
pub mod object;
mod object_error;
pub mod origin;
pub mod requests;
pub mod retention;
pub mod revisions;
mod stores;
pub mod succession;
mod transport;

pub use bucket::{Bucket, BucketError};
pub use choice::Goal;
pub use keys::{Encryptor, Keys};
pub use names::LogName;
pub use object::LogObject;
pub use quorate_store::mvcc::{ArchiveLine, Point};

/// The members' clocks can differ by this much before their times count as out of order.
pub const CLOCK_SLACK_MS: u64 = 2000;
/// A timeline gets a new base backup at least this often, even if the cluster is idle.
pub const CHAPTER_MS_MAX: u64 = 24 * 3600 * 1000;

#[cfg(test)]
mod sequence_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod timeline_tests;
