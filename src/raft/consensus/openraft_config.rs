//! openraft's settings.

use super::facade::Timers;
use openraft::{Config, SnapshotPolicy};
use std::time::Duration;

/// The number of apply commands that can wait for the state machine. A full queue blocks openraft's core, including
/// heartbeats and votes, so `peer/append/server.rs` stops reading entries long before that.
const STATE_MACHINE_QUEUE: u64 = 4096;
/// The maximum number of entries in one append message. `log_store::READ_BYTES_MAX` limits their size.
const APPEND_ENTRIES_MAX: u64 = 1024;
/// The number of calls that can wait for Raft's core.
const CORE_QUEUE: u64 = 8192;
/// openraft purges at least this many entries at a time.
const PURGE_BATCH: u64 = 64;
/// The minimum for openraft's longest election timeout, which is also its leader lease. openraft's own elections are
/// only a backstop, and start after half of that time at the earliest.
const BACKSTOP_MIN: Duration = Duration::from_secs(20);

pub(super) fn of(timers: Timers) -> Config {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    // Our `election` module starts the elections, so openraft's timeouts can be long. openraft still elects a sole
    // voter at once.
    let longest = ms(timers.election.saturating_mul(4).max(BACKSTOP_MIN));
    Config {
        cluster_name: "quorate".to_owned(),
        heartbeat_interval: ms(timers.heartbeat).max(1),
        // `election` sends the heartbeats, and asks for openraft's.
        enable_heartbeat: false,
        election_timeout_min: longest / 2,
        election_timeout_max: longest,
        // Housekeeping in `node` decides when to take snapshots and purge the log, based on bytes and entries.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: PURGE_BATCH,
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(APPEND_ENTRIES_MAX),
        api_channel_size: Some(CORE_QUEUE),
        state_machine_channel_size: Some(STATE_MACHINE_QUEUE),
        // Use pre-votes, and don't let a restarted leader resume its role (invariant 12). With leader restore, it would
        // campaign without a pre-vote, and could depose its successor.
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        ..Config::default()
    }
}
