//! What was stored stays: damage, lost logs, backups, the past, data of etcd and of released members.

mod adopt;
mod backup;
mod corruption;
mod etcd_folder;
mod lost_log;
mod past;
mod past_insight;
mod past_json;
mod past_reads;
mod released;
mod snapshots;
