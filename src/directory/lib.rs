//! A member's data directory: who owns it, how its first data gets there, and how to get data out of a damaged one.
//!
//! [`Layout`](quorate_base::layout::Layout) names every path. Both the member and the offline tools use this crate.
//!
//! | module | what |
//! |---|---|
//! | [`data_dir`] | the identity, the lock, and what a directory holds |
//! | `new_cluster` | the IDs of a new cluster and its initial members |
//! | `deployment` | what differs between pods and members that are run by hand |
//! | `mix_ups` | a member's files in the wrong place |
//! | [`commit_mark`] [`own_history`] | how much of the log is committed; the history, while consensus isn't running |
//! | [`times`] [`upgrade_notes`] | the timestamps of revisions; the wait before the feature level rises |
//! | [`start`] | decides how a member starts, and with which data |
//! | [`staging`] | where new data is assembled, so that a kill never leaves half a member |
//! | [`restore`] [`from_archive`] [`from_etcd`] | data from a snapshot file, from the archive, or from etcd's data directory |
//! | [`provisional`] | the first revision of restored members |
//! | [`rescue`] `rescue_losses` | builds a backup from damaged data directories; reports what the backup lacks |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod commit_mark;
pub mod data_dir;
mod deployment;
pub mod from_archive;
pub mod from_etcd;
mod mix_ups;
mod new_cluster;
pub mod own_history;
pub mod provisional;
pub mod rescue;
mod rescue_losses;
pub mod restore;
pub mod staging;
pub mod start;
pub mod times;
pub mod upgrade_notes;

pub use deployment::{Deployment, keep_own_setting};
pub use mix_ups::check_nothing_is_misplaced;
pub use new_cluster::{DEFAULT_TOKEN, InitialCluster, NewCluster, NewClusterFlags, first_eight};
