//! openraft's settings.

use super::facade::Timers;
use crate::canary::{Canary, planted};
use openraft::{Config, SnapshotPolicy};
use std::time::Duration;

/// Apply commands that may wait for the state machine. When this queue is full, openraft blocks its
/// core, and with it heartbeats and votes. So `peer/append/server.rs` stops reading
/// entries long before.
const STATE_MACHINE_QUEUE: u64 = 4096;
/// Entries in one append message; `log_store::READ_BYTES_MAX` limits their bytes.
const APPEND_ENTRIES_MAX: u64 = 1024;
/// Calls that wait for Raft's core.
const CORE_QUEUE: u64 = 8192;
/// openraft purges the log in steps of at least so many entries.
const PURGE_BATCH: u64 = 64;

pub(super) fn of(timers: Timers) -> Config {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let longest = ms(timers.election).max(2);
    Config {
        cluster_name: "quorate".to_owned(),
        heartbeat_interval: ms(timers.heartbeat).max(1),
        election_timeout_min: longest / 2,
        election_timeout_max: longest,
        // Housekeeping (in `node`) decides by bytes and entries when to make snapshots and purge
        // the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: PURGE_BATCH,
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(APPEND_ENTRIES_MAX),
        api_channel_size: Some(CORE_QUEUE),
        state_machine_channel_size: Some(STATE_MACHINE_QUEUE),
        // Invariant 12: these settings keep a leader available during partial partitions, and
        // reads current after a restart.
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: Some(2 * longest),
        // Planted: it is on.
        enable_leader_restore: Some(planted(Canary::LeaderRestoreOn)),
        allow_log_reversion: Some(false),
        ..Config::default()
    }
}
