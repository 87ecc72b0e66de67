//! Validates the settings and builds a [`Config`], or returns a one-sentence error.

use super::addresses::{Addresses, parse_peer_dial};
use super::archive;
use super::auth_token;
use super::browsers;
use super::corruption;
use super::discovery;
use super::error::ConfigError;
use super::given::Given;
use super::joining;
use super::logging;
use super::paths;
use super::tls;
use super::{
    AutoCompaction, ClusterState, Config, Discovery, Keepalive, MemoryLimit, REQUEST_BYTES_MAX,
    parse_duration,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// etcd defaults to a 100 ms heartbeat and a 1000 ms election timeout. Our defaults are shorter, because our heartbeats
/// never wait for a disk.
///
/// If the user sets only one of the two timers, the other is scaled to match.
const HEARTBEAT_MS: u64 = 50;
const ETCD_HEARTBEAT_MS: u64 = 100;
const ELECTION_MS: u64 = 300;
/// etcd rejects longer election timeouts.
const ELECTION_MS_MAX: u64 = 50_000;
/// etcd rejects an election timeout shorter than this many heartbeats.
const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;
const SNAPSHOT_COUNT: u64 = 10_000;
/// etcd's default quota, 2 GiB.
const QUOTA_BYTES: u64 = 2 << 30;
/// The smallest memory limit. A smaller number was probably meant as megabytes.
const MEMORY_BYTES_MIN: u64 = 64 << 20;
/// The shortest auto-compaction retention. The current revision is sampled ten times per retention period, so a shorter
/// one would sample too often.
const RETENTION_MIN: Duration = Duration::from_millis(100);
/// The shortest undo retention, because revision timestamps are recorded only once a second.
const UNDO_RETENTION_MIN: Duration = Duration::from_secs(1);
const REQUEST_BYTES: u64 = 1_572_864;
const TXN_OPS: u64 = 128;
/// etcd's default.
const WARNING_APPLY: Duration = Duration::from_millis(100);
const WARNING_UNARY_REQUEST: Duration = Duration::from_millis(300);
const WATCH_PROGRESS: Duration = Duration::from_secs(600);
/// The shortest watch progress interval. As in etcd, a shorter one is raised to this.
const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);
/// The shortest keepalive interval. As in gRPC, a shorter one is raised to this.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const LEARNERS: u64 = 1;
const REPLACE_AFTER: Duration = Duration::from_secs(60);
/// etcd's default. A value of 0 also selects it.
const AUTH_TOKEN_TTL: Duration = Duration::from_secs(300);
/// About three years. Longer durations are capped, so that timers can handle them.
const SECONDS_MAX: u64 = 100_000_000;
const BCRYPT_COST: u32 = 10;

/// The log levels of zap, etcd's logger.
const LEVELS: &[&str] = &["debug", "info", "warn", "error", "dpanic", "panic", "fatal"];

/// The configuration without any flags.
impl Default for Config {
    fn default() -> Self {
        config(&mut Given::default(), &|_| false).expect("an empty command line is valid")
    }
}

#[expect(clippy::too_many_lines, reason = "one line for each setting")]
pub(super) fn config(
    given: &mut Given,
    has_member: &dyn Fn(&Path) -> bool,
) -> Result<Config, ConfigError> {
    let (client_tls, peer_tls) = tls::settings(given)?;
    let name = given.get("name").unwrap_or("default").to_owned();
    let data_dir = paths::data_dir(given, &name)?;
    let is_restart = has_member(&data_dir);
    let addresses = Addresses::read(given, &name, is_restart, &client_tls, &peer_tls)?;
    let (heartbeat_ms, election_ms) = timers(given)?;
    let log_outputs = logging::outputs(given)?;
    let (discovery, initial_cluster_state) = first_start(given, is_restart)?;
    Ok(Config {
        name,
        data_dir,
        listen_client: addresses.listen_client,
        listen_peer: addresses.listen_peer,
        listen_client_http: addresses.listen_client_http,
        listen_metrics: addresses.listen_metrics,
        client_tls,
        peer_tls,
        advertise_client_urls: addresses.advertise_client,
        advertise_peer_urls: addresses.advertise_peer,
        initial_cluster: addresses.initial_cluster,
        discovery,
        initial_cluster_state,
        join: joining::urls(given, is_restart)?,
        allow_join: joining::allowed(given),
        remove_after: joining::remove_after(given)?,
        looks_for_cluster: false,
        stateful_set: None,
        initial_cluster_token: given
            .get("initial-cluster-token")
            .unwrap_or("etcd-cluster")
            .into(),
        heartbeat_interval: Duration::from_millis(heartbeat_ms),
        election_timeout: Duration::from_millis(election_ms),
        // As in etcd, 0 means the default.
        snapshot_count: match given.number("snapshot-count")? {
            None | Some(0) => SNAPSHOT_COUNT,
            Some(count) => count,
        },
        quota_bytes: quota(given)?,
        memory_limit: memory_limit(given)?,
        leader_priority: given.number("leader-priority")?.unwrap_or(0),
        replace_after: given.duration("replace-after")?.unwrap_or(REPLACE_AFTER),
        auto_compaction: auto_compaction(given)?,
        undo_retention: undo_retention(given)?,
        archive: archive::settings(given)?,
        archive_key_file: archive::key_file(given)?,
        archive_auto_restore: archive::auto_restore(given)?,
        archive_start_empty: given.is_on("archive-start-empty", false),
        founds_unchecked: false,
        starts_from_snapshot: false,
        keep_own_data: archive::keep_own_data(given),
        strict_reconfig_check: given.is_on("strict-reconfig-check", true),
        max_learners: size(given, "max-learners", LEARNERS)?,
        max_request_bytes: request_bytes(given)?,
        max_concurrent_streams: concurrent_streams(given)?,
        grpc_keepalive: keepalive(given)?,
        max_txn_ops: size(given, "max-txn-ops", TXN_OPS)?,
        watch_progress_interval: watch_progress(given)?,
        initial_corrupt_check: corruption::initial(given)?,
        scrub_interval: corruption::scrub_interval(given)?,
        corrupt_check_time: corruption::check_time(given)?,
        extensive_metrics: extensive_metrics(given),
        auth_token: auth_token::auth_token(given)?,
        auth_token_ttl: auth_token_ttl(given)?,
        bcrypt_cost: bcrypt_cost(given)?,
        grpc_gateway: browsers::has_gateway(given),
        ui: browsers::ui(given)?,
        cors: browsers::cors(given)?,
        host_whitelist: browsers::host_whitelist(given),
        audit_log: logging::audit(given)?,
        log_format: logging::format(given)?,
        log_rotation: logging::rotation(given, &log_outputs)?,
        log_outputs,
        log_level: log_level(given.get("log-level").unwrap_or(""))?,
        warning_apply_duration: given
            .duration_or_zero("warning-apply-duration")?
            .unwrap_or(WARNING_APPLY),
        warning_unary_request_duration: given
            .duration_or_zero("warning-unary-request-duration")?
            .unwrap_or(WARNING_UNARY_REQUEST),
        force_new_cluster: given.is_on("force-new-cluster", false),
        take_over_etcd: given.is_on("take-over-etcd", false),
        etcd_wal_dir: etcd_wal_dir(given),
        root_password: joining::root_password(given)?,
        peer_dial: parse_peer_dial(given.get("peer-dial").unwrap_or(""))?,
    })
}

/// `--join` overrides the flags that describe the initial cluster, so that a founder's settings need only one more line
/// to replace it.
fn first_start(
    given: &mut Given,
    is_restart: bool,
) -> Result<(Option<Discovery>, ClusterState), ConfigError> {
    if joining::is_joining(given) {
        return Ok((None, ClusterState::Existing));
    }
    let discovery = discovery::discovery(given, is_restart)?;
    Ok((
        discovery,
        cluster_state(given.get("initial-cluster-state"))?,
    ))
}

/// etcd's WAL directory, which is read only when taking over from an etcd member. Quorate's own log is always in the
/// data directory.
fn etcd_wal_dir(given: &mut Given) -> Option<PathBuf> {
    match given.text_or("wal-dir", "") {
        "" => None,
        dir if given.is_on("take-over-etcd", false) => Some(PathBuf::from(dir)),
        _ => {
            let spelling = given.spelling("wal-dir");
            given.note(format!(
                "{spelling} has no effect: the log is always stored in --data-dir"
            ));
            None
        }
    }
}

fn auth_token_ttl(given: &Given) -> Result<Duration, ConfigError> {
    Ok(match given.number::<u64>("auth-token-ttl")? {
        None | Some(0) => AUTH_TOKEN_TTL,
        Some(seconds) => Duration::from_secs(seconds.min(SECONDS_MAX)),
    })
}

/// As in etcd, a cost outside bcrypt's range means the default.
fn bcrypt_cost(given: &Given) -> Result<u32, ConfigError> {
    let cost: u64 = given.number("bcrypt-cost")?.unwrap_or(BCRYPT_COST.into());
    let known = u32::try_from(cost)
        .ok()
        .filter(|cost| (4..=31).contains(cost));
    Ok(known.unwrap_or(BCRYPT_COST))
}

fn cluster_state(text: Option<&str>) -> Result<ClusterState, ConfigError> {
    match text {
        None | Some("" | "new") => Ok(ClusterState::New),
        Some("existing") => Ok(ClusterState::Existing),
        Some(other) => Err(ConfigError::invalid(
            "initial-cluster-state",
            other,
            "expected \"new\" or \"existing\"",
        )),
    }
}

/// Whether `--metrics` is `extensive`. As in etcd, any other value means `basic`.
fn extensive_metrics(given: &mut Given) -> bool {
    match given.text_or("metrics", "basic").trim() {
        "basic" => false,
        "extensive" => true,
        other => {
            given.note(format!(
                "--metrics is {other:?}, not \"basic\" or \"extensive\": using \"basic\""
            ));
            false
        }
    }
}

/// The heartbeat interval and election timeout, in milliseconds.
fn timers(given: &Given) -> Result<(u64, u64), ConfigError> {
    let positive = |flag: &str| match given.number::<u64>(flag)? {
        Some(0) => Err(ConfigError::new(format!(
            "--{flag} must be >0 (set to 0ms)"
        ))),
        other => Ok(other),
    };
    let (heartbeat, election) = (
        positive("heartbeat-interval")?,
        positive("election-timeout")?,
    );
    let ratio = ELECTION_MS / HEARTBEAT_MS;
    let (heartbeat, election) = match (heartbeat, election) {
        (None, None) => (HEARTBEAT_MS, ELECTION_MS),
        (Some(heartbeat), None) => (heartbeat, ELECTION_MS.max(heartbeat.saturating_mul(ratio))),
        (None, Some(election)) => {
            // Use a tenth of the election timeout, as etcd does, but no more than etcd's default heartbeat interval.
            let heartbeat = (election / 10).clamp(HEARTBEAT_MS, ETCD_HEARTBEAT_MS);
            (heartbeat.min(election / ratio).max(1), election)
        }
        (Some(heartbeat), Some(election)) => (heartbeat, election),
    };
    if election < heartbeat.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) {
        return Err(ConfigError::new(format!(
            "--election-timeout[{election}ms] should be at least as \
             {HEARTBEATS_PER_ELECTION_MIN} times as --heartbeat-interval[{heartbeat}ms]"
        )));
    }
    if election > ELECTION_MS_MAX {
        return Err(ConfigError::new(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {ELECTION_MS_MAX}ms"
        )));
    }
    Ok((heartbeat, election))
}

/// As in etcd, 0 means the default.
fn watch_progress(given: &Given) -> Result<Duration, ConfigError> {
    let interval = given.duration_or_zero("watch-progress-notify-interval")?;
    Ok(match interval.filter(|interval| !interval.is_zero()) {
        None => WATCH_PROGRESS,
        Some(interval) => interval.max(WATCH_PROGRESS_MIN),
    })
}

/// As in etcd, 0 means no limit.
fn concurrent_streams(given: &Given) -> Result<Option<u32>, ConfigError> {
    let streams = given.number("max-concurrent-streams")?;
    Ok(streams.filter(|streams| (1..u32::MAX).contains(streams)))
}

/// As in etcd, setting either flag to 0 or less turns the pings off.
fn keepalive(given: &Given) -> Result<Option<Keepalive>, ConfigError> {
    let read = |flag, default| -> Result<Duration, ConfigError> {
        let duration = given.duration_or_zero(flag)?.unwrap_or(default);
        Ok(duration.min(Duration::from_secs(SECONDS_MAX)))
    };
    let default = Keepalive::default();
    let interval = read("grpc-keepalive-interval", default.interval)?;
    let timeout = read("grpc-keepalive-timeout", default.timeout)?;
    let is_on = !interval.is_zero() && !timeout.is_zero();
    Ok(is_on.then(|| Keepalive {
        interval: interval.max(KEEPALIVE_INTERVAL_MIN),
        timeout,
    }))
}

/// As in zap, the level is case-insensitive, and an empty one means `info`.
fn log_level(text: &str) -> Result<String, ConfigError> {
    let level = text.trim().to_ascii_lowercase();
    match level.as_str() {
        "" => Ok("info".to_owned()),
        "warning" => Ok("warn".to_owned()),
        known if LEVELS.contains(&known) => Ok(level),
        _ => Err(ConfigError::new(format!("unrecognized level: {text:?}"))),
    }
}

/// As in etcd, 0 means the default, and a negative value means no quota.
fn quota(given: &Given) -> Result<Option<u64>, ConfigError> {
    let bytes: i64 = given.number("quota-backend-bytes")?.unwrap_or(0);
    Ok(match u64::try_from(bytes) {
        Ok(0) => Some(QUOTA_BYTES),
        Ok(bytes) => Some(bytes),
        Err(_) => None,
    })
}

/// Parses the auto-compaction flags. As in etcd, a bare number means hours in periodic mode and revisions in revision
/// mode, and 0 turns auto-compaction off. A negative retention is rejected.
fn auto_compaction(given: &mut Given) -> Result<AutoCompaction, ConfigError> {
    let is_periodic = match given.get("auto-compaction-mode") {
        None | Some("periodic") => true,
        Some("revision") => false,
        Some("") => return Err(ConfigError::new("undefined auto-compaction-mode")),
        Some(other) => {
            return Err(ConfigError::new(format!(
                "unknown auto-compaction-mode {other:?}"
            )));
        }
    };
    let text = given
        .text_or("auto-compaction-retention", "0")
        .trim()
        .to_owned();
    let wrong =
        |reason: String| ConfigError::new(format!("error parsing CompactionRetention: {reason}"));
    let mode = match (text.parse::<u32>(), is_periodic) {
        (Ok(0), _) => AutoCompaction::Off,
        (Ok(hours), true) => AutoCompaction::Periodic(Duration::from_secs(3600) * hours),
        (Ok(revisions), false) => AutoCompaction::Revisions(revisions.into()),
        (Err(_), true) => AutoCompaction::Periodic(parse_duration(&text).map_err(wrong)?),
        (Err(_), false) => match text.parse() {
            Ok(revisions @ 1..) => AutoCompaction::Revisions(revisions),
            // In revision mode, etcd reads a duration as one revision per nanosecond, which is more than any cluster
            // reaches.
            _ => {
                parse_duration(&text).map_err(wrong)?;
                given.note(format!(
                    "auto-compaction is off, because {text:?} is not a number of revisions: use \
                     --auto-compaction-mode=periodic to retain history by age"
                ));
                AutoCompaction::Off
            }
        },
    };
    match mode {
        // A zero duration such as "0s" also turns auto-compaction off.
        AutoCompaction::Periodic(retention) if retention.is_zero() => Ok(AutoCompaction::Off),
        AutoCompaction::Periodic(retention) if retention < RETENTION_MIN => {
            Err(wrong(format!("{text:?} is shorter than {RETENTION_MIN:?}")))
        }
        mode => Ok(mode),
    }
}

fn memory_limit(given: &Given) -> Result<MemoryLimit, ConfigError> {
    let flag = "memory-limit-bytes";
    let bytes: i64 = given.number(flag)?.unwrap_or(0);
    match u64::try_from(bytes) {
        Err(_) => Ok(MemoryLimit::None),
        Ok(0) => Ok(MemoryLimit::Cgroup),
        Ok(bytes @ MEMORY_BYTES_MIN..) => Ok(MemoryLimit::Bytes(bytes)),
        Ok(_) => {
            let reason = format!("less than {MEMORY_BYTES_MIN} bytes (64 MiB)");
            Err(ConfigError::invalid(flag, given.text_or(flag, ""), reason))
        }
    }
}

/// The leader sets this retention for the whole cluster. So 0 differs from an unset flag: it turns off a retention that
/// an earlier leader has set.
fn undo_retention(given: &Given) -> Result<Option<Duration>, ConfigError> {
    let flag = "undo-retention";
    match given.duration(flag)? {
        Some(retention) if !retention.is_zero() && retention < UNDO_RETENTION_MIN => {
            let reason = format!("shorter than {UNDO_RETENTION_MIN:?}");
            Err(ConfigError::invalid(flag, given.text_or(flag, ""), reason))
        }
        retention => Ok(retention),
    }
}

/// Reads and caps `--max-request-bytes`, because a request that is too large to replicate would block the log forever.
fn request_bytes(given: &mut Given) -> Result<usize, ConfigError> {
    let bytes = size(given, "max-request-bytes", REQUEST_BYTES)?;
    if bytes == 0 {
        return Err(ConfigError::new("--max-request-bytes=0 is out of range"));
    }
    if bytes > REQUEST_BYTES_MAX {
        let spelling = given.spelling("max-request-bytes");
        given.note(format!(
            "{spelling} is capped at {REQUEST_BYTES_MAX} bytes, the largest request that members can forward"
        ));
    }
    Ok(bytes.min(REQUEST_BYTES_MAX))
}

/// Reads a size limit. It is capped to 32 bits, like lengths in the wire format.
fn size(given: &Given, flag: &str, default: u64) -> Result<usize, ConfigError> {
    let value = given.number(flag)?.unwrap_or(default);
    Ok(usize::try_from(value.min(u32::MAX.into())).unwrap_or(usize::MAX))
}
