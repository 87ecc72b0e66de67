//! Quorate's own Raft log: segments of checksummed records, one writer thread, group commit.
//!
//! Entries, votes, truncations and purges are all records in **one stream**, written in the order
//! in which they were requested. Raft's safety depends on that order. openraft also treats a
//! completed write as a watermark: everything requested before it must be durable too. A single
//! stream with one durable write at a time provides both at no extra cost.
//!
//! The path of an append:
//!
//! 1. [`SegmentedLog::append`] adds the entries to the index's cache and to the queue, wakes the
//!    writer if it is idle, and returns. It does no I/O and no encoding. The entries are readable
//!    from then on.
//! 2. The [`writer`] takes all queued operations as one *group*. It encodes the group into one
//!    buffer, writes it durably, and calls the callbacks in order. The next group accumulates in
//!    the meantime, so the disk sets the pace and there is no timer.
//! 3. The [`segment_pool`] prepares segments in the background, so that a sync never has to commit
//!    a change in file size. A prepared segment is zero-filled or recycled, and its header and name
//!    are durable. The pool works no faster than the log requires ([`prefill`]).
//! 4. At startup, [`recovery`] replays the segments. Each segment starts with a record that says
//!    where the previous one ended, so only the last segment can be torn. Each record carries its
//!    group number, and a power failure can tear only the last group. So an invalid record that is
//!    followed by a *later group* is corruption, and the log must be repaired before it opens.
//!
//! After a failed write or sync, every later call fails and `node` stops the process. Nothing is
//! retried, because the kernel may have dropped the dirty pages.
//!
//! The format, with an example of every record, is in `docs/storage-format.md`.
//!
//! * [`entry`]: the types of the interface. [`error`]: errors from opening the log.
//! * [`record`], [`segment`]: the on-disk format. [`index`]: entry locations and the payload cache.
//! * [`segmented_log`]: the interface. [`shared`]: the queue and the processing of groups.
//!   [`reading`]: reads entries that are no longer cached. [`write_delay`]: how slow the disk is.
//! * [`restarts`]: keeps restarts from adding segments without end.
//! * [`lost_files`]: notices lost segments, and writes the log again. [`scrub`]: verifies an open log.
//! * [`promises`]: the vote and the log's end, outside the log. [`scan`], [`salvage`], [`rebuild`]: for repairs.

mod entry;
mod error;
mod index;
mod lost_files;
mod prefill;
mod promises;
mod reading;
mod rebuild;
mod record;
mod recovery;
mod restarts;
mod salvage;
mod scan;
mod scrub;
mod segment;
mod segment_pool;
mod segmented_log;
mod shared;
mod write_delay;
mod writer;

pub use entry::{Done, LogEntry, LogOptions, LogState, LogStats, Span, Vote};
pub use error::LogError;
pub use rebuild::LogBuilder;
pub use recovery::stored_state;
pub use salvage::{Fact, SalvagedLog};
pub use segmented_log::SegmentedLog;
#[cfg(test)]
mod tests;
