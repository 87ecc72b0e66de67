//! Background tasks that use a [`Node`](super::Node) the way a client does.
//!
//! | file | contents |
//! |---|---|
//! | [`auto_compaction`] | the leader compacts, by time or by number of revisions |
//! | [`undo_retention`] | the leader decides how much history is retained for undo |
//! | [`undo_space`] | the leader drops some of it when space is short |
//! | [`disk_check`] | measures the disk and the files on it |
//! | [`disk_space`] | a member goes on standby, or raises an alarm, before its disk is full |
//! | [`disk_alarm`] | the member remembers that alarm, so that it can clear it again |
//! | [`corrupt_check`] | the leader compares the members' data |
//! | [`lost_waiters`] | the waiters of a member that is gone leave their lock queues |
//! | [`memory_limit`] | the member follows changes of its cgroup's limit |
//! | [`tasks`] | runs them |

mod auto_compaction;
mod corrupt_check;
mod disk_alarm;
mod disk_check;
mod disk_space;
mod lost_waiters;
mod memory_limit;
mod tasks;
mod undo_retention;
mod undo_space;

pub use tasks::BackgroundTasks;
pub use undo_space::wait_for_room;
