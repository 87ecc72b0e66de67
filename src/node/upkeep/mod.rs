//! A running member's periodic checks. [`table`] lists them all, with their periods.
//!
//! | file | contents |
//! |---|---|
//! | [`housekeeping`] | snapshots, a slow or damaged state, and when to count the keys |
//! | [`log_purge`] | how much of the log is kept, and for which followers |
//! | [`stalled_leader`] | a leader whose disk hangs gives up leadership |
//! | [`preferred_leader`] | a leader hands over to a member with a higher priority |
//! | [`auto_compaction`] | the leader compacts, by time or by number of revisions |
//! | [`undo_retention`] | the leader decides how much history is retained for undo |
//! | [`undo_space`] | the leader drops some of it when space is short |
//! | [`disk_check`] | measures the disk and the files on it |
//! | [`disk_space`] | a member that is low on disk space enters standby, or raises an alarm |
//! | [`disk_alarm`] | the member remembers that alarm, so that it can clear it again |
//! | [`corrupt_check`] | the leader compares the members' data |
//! | [`lost_waiters`] | the waiters of a member that is gone leave their lock queues |
//! | [`memory_limit`] | the member follows changes of its cgroup's limit |
//! | [`pauses`] | how long the process was paused |

mod auto_compaction;
mod corrupt_check;
mod disk_alarm;
mod disk_check;
mod disk_space;
mod housekeeping;
mod log_purge;
mod lost_waiters;
mod memory_limit;
mod pauses;
mod preferred_leader;
mod stalled_leader;
mod table;
mod undo_retention;
mod undo_space;

pub use table::Upkeep;
pub use undo_space::wait_for_room;
