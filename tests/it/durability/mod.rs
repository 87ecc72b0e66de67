//! Tests that stored data survives. They cover corruption, lost logs, backups, history, and data written by etcd or by
//! earlier releases.

mod adopt;
mod backup;
mod corruption;
mod etcd_directory;
mod failing_disk;
mod file_systems;
mod histories;
mod lost_directory;
mod lost_log;
mod other_cluster;
mod partial_restore;
mod past;
mod past_insight;
mod past_json;
mod past_reads;
mod released;
pub mod repair;
mod rescue_holes;
mod restarts;
mod revisions;
mod snapshots;
mod undo;
