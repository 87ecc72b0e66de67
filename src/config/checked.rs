//! From words to a [`Config`], or to one sentence that says what is wrong.

use super::auth_token;
use super::browsers;
use super::corruption;
use super::discovery;
use super::flags::{ConfigError, Given};
use super::logging;
use super::tls::{self, Listening};
use super::urls::{self, CheckedUrl};
use super::{AutoCompaction, ClusterState, Config, REQUEST_BYTES_MAX, parse_duration};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const CLIENT_URL: &str = "http://localhost:2379";
const PEER_URL: &str = "http://localhost:2380";
/// Our timers are shorter than etcd's (100 and 1000): nothing on the way of a heartbeat waits for
/// a disk. A user who gives one of them gets the other in the same proportion.
const HEARTBEAT_MS: u64 = 50;
const ETCD_HEARTBEAT_MS: u64 = 100;
const ELECTION_MS: u64 = 300;
/// etcd refuses longer elections.
const ELECTION_MS_MAX: u64 = 50_000;
/// etcd refuses a shorter election than this many heartbeats.
const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;
const SNAPSHOT_COUNT: u64 = 10_000;
/// etcd's default quota, 2 GiB.
const QUOTA_BYTES: u64 = 2 << 30;
/// A tenth of it is the time between two looks at the revision.
const RETENTION_MIN: Duration = Duration::from_millis(100);
/// The time of a revision is noted once a second.
const UNDO_RETENTION_MIN: Duration = Duration::from_secs(1);
const REQUEST_BYTES: u64 = 1_572_864;
const TXN_OPS: u64 = 128;
/// etcd's.
const WARNING_APPLY: Duration = Duration::from_millis(100);
const WARNING_UNARY_REQUEST: Duration = Duration::from_millis(300);
const WATCH_PROGRESS: Duration = Duration::from_secs(600);
/// etcd takes a shorter interval for this one.
const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);
const LEARNERS: u64 = 1;
/// etcd's, also for 0.
const AUTH_TOKEN_TTL: Duration = Duration::from_secs(300);
/// Three years: more cannot be waited for.
const SECONDS_MAX: u64 = 100_000_000;
const BCRYPT_COST: u32 = 10;

/// zap's.
const LEVELS: &[&str] = &["debug", "info", "warn", "error", "dpanic", "panic", "fatal"];

pub(super) fn config(given: &mut Given) -> Result<Config, ConfigError> {
    let (client_tls, peer_tls) = tls::settings(given)?;
    let name = given.get("name").unwrap_or("default").to_owned();
    let data_dir = match given.get("data-dir") {
        Some(directory) if !directory.is_empty() => PathBuf::from(directory),
        _ => PathBuf::from(format!("{name}.etcd")),
    };
    let is_given = |flag: &str| !given.text_or(flag, "").is_empty();
    // A file has etcd's default for it.
    if is_given("listen-client-urls") && !is_given("advertise-client-urls") && !given.is_from_file {
        return Err(ConfigError::new(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ));
    }
    let url_list = |flag, default| urls::list(flag, given.text_or(flag, default));
    let listen = |flag, default| urls::listen_list(flag, given.text_or(flag, default));
    let listen_client = listen("listen-client-urls", CLIENT_URL)?;
    let listen_peer = listen("listen-peer-urls", PEER_URL)?;
    let listen_more = |flag| match is_given(flag) {
        true => listen(flag, ""),
        false => Ok(Vec::new()),
    };
    let listen_client_http = listen_more("listen-client-http-urls")?;
    let listen_metrics = listen_more("listen-metrics-urls")?;
    let advertise_client = url_list("advertise-client-urls", CLIENT_URL)?;
    let mut advertise_peer = url_list("initial-advertise-peer-urls", PEER_URL)?;
    let initial_cluster = match given.get("initial-cluster") {
        Some(text) if !text.trim().is_empty() => {
            let cluster = parse_cluster(text)?;
            // From now on this member's URLs are written as in the cluster.
            advertise_peer = check_cluster(&cluster, &name, &advertise_peer)?;
            cluster
        }
        _ => vec![(name.clone(), advertise_peer.clone())],
    };
    let listening = Listening {
        client: &listen_client,
        client_http: &listen_client_http,
        metrics: &listen_metrics,
        peer: &listen_peer,
        advertised: &advertise_client,
    };
    listening.check(&client_tls, &peer_tls, given)?;
    let (heartbeat_ms, election_ms) = timers(given)?;
    let log_outputs = logging::outputs(given);
    Ok(Config {
        name,
        data_dir,
        listen_client: listen_client.iter().map(CheckedUrl::address).collect(),
        listen_peer: listen_peer.iter().map(CheckedUrl::address).collect(),
        listen_client_http: listen_client_http.iter().map(CheckedUrl::address).collect(),
        listen_metrics: listen_metrics.iter().map(CheckedUrl::address).collect(),
        client_tls,
        peer_tls,
        advertise_client_urls: texts(&advertise_client),
        advertise_peer_urls: texts(&advertise_peer),
        initial_cluster: initial_cluster
            .into_iter()
            .map(|(name, urls)| (name, texts(&urls)))
            .collect(),
        discovery: discovery::discovery(given)?,
        initial_cluster_state: cluster_state(given.get("initial-cluster-state"))?,
        looks_for_cluster: false,
        stateful_set: None,
        initial_cluster_token: given
            .get("initial-cluster-token")
            .unwrap_or("etcd-cluster")
            .into(),
        heartbeat_interval: Duration::from_millis(heartbeat_ms),
        election_timeout: Duration::from_millis(election_ms),
        // etcd takes 0 for its default.
        snapshot_count: match number(given, "snapshot-count")? {
            None | Some(0) => SNAPSHOT_COUNT,
            Some(count) => count,
        },
        quota_bytes: quota(given)?,
        auto_compaction: auto_compaction(given)?,
        undo_retention: undo_retention(given)?,
        strict_reconfig_check: given.is_on("strict-reconfig-check", true),
        max_learners: size(given, "max-learners", LEARNERS)?,
        max_request_bytes: request_bytes(given)?,
        max_concurrent_streams: match size(given, "max-concurrent-streams", u32::MAX.into())? {
            max if max >= u32::MAX as usize => None,
            max => u32::try_from(max).ok(),
        },
        max_txn_ops: size(given, "max-txn-ops", TXN_OPS)?,
        watch_progress_interval: watch_progress(given)?,
        initial_corrupt_check: corruption::initial(given)?,
        corrupt_check_time: corruption::check_time(given)?,
        extensive_metrics: extensive_metrics(given.get("metrics"))?,
        auth_token: auth_token::auth_token(given)?,
        auth_token_ttl: match number(given, "auth-token-ttl")? {
            None | Some(0) => AUTH_TOKEN_TTL,
            Some(seconds) => Duration::from_secs(seconds.min(SECONDS_MAX)),
        },
        bcrypt_cost: bcrypt_cost(given)?,
        ui: browsers::ui(given)?,
        cors: browsers::cors(given)?,
        host_whitelist: browsers::host_whitelist(given),
        audit_log: logging::audit(given),
        log_format: logging::format(given)?,
        log_rotation: logging::rotation(given, &log_outputs)?,
        log_outputs,
        log_level: log_level(given.get("log-level").unwrap_or(""))?,
        warning_apply_duration: duration(given, "warning-apply-duration")?.unwrap_or(WARNING_APPLY),
        warning_unary_request_duration: duration(given, "warning-unary-request-duration")?
            .unwrap_or(WARNING_UNARY_REQUEST),
        force_new_cluster: given.is_on("force-new-cluster", false),
        take_over_etcd: given.is_on("take-over-etcd", false),
        etcd_wal_dir: etcd_wal_dir(given)?,
        root_password: None,
        peer_dial: parse_peer_dial(given.get("peer-dial").unwrap_or(""))?,
        sync_journal: given
            .get("sync-journal")
            .filter(|path| !path.is_empty())
            .map(PathBuf::from),
    })
}

/// Only for whom it is moved in from: Quorate's own log has no folder of its own.
fn etcd_wal_dir(given: &Given) -> Result<Option<PathBuf>, ConfigError> {
    match given.text_or("wal-dir", "") {
        "" => Ok(None),
        dir if given.is_on("take-over-etcd", false) => Ok(Some(PathBuf::from(dir))),
        _ => Err(ConfigError::new(
            "--wal-dir is not supported: the log is always stored in --data-dir",
        )),
    }
}

/// As etcd: what bcrypt does not know is its default.
fn bcrypt_cost(given: &Given) -> Result<u32, ConfigError> {
    let cost = number(given, "bcrypt-cost")?.unwrap_or(BCRYPT_COST.into());
    let known = u32::try_from(cost)
        .ok()
        .filter(|cost| (4..=31).contains(cost));
    Ok(known.unwrap_or(BCRYPT_COST))
}

fn texts(urls: &[CheckedUrl]) -> Vec<String> {
    urls.iter().map(CheckedUrl::text).collect()
}

fn cluster_state(text: Option<&str>) -> Result<ClusterState, ConfigError> {
    match text {
        None | Some("new") => Ok(ClusterState::New),
        Some("existing") => Ok(ClusterState::Existing),
        Some(other) => Err(ConfigError::new(format!(
            "invalid value {other:?} for --initial-cluster-state: expected \"new\" or \"existing\""
        ))),
    }
}

fn extensive_metrics(text: Option<&str>) -> Result<bool, ConfigError> {
    match text {
        None | Some("basic") => Ok(false),
        Some("extensive") => Ok(true),
        Some(other) => Err(ConfigError::new(format!(
            "invalid value {other:?} for --metrics: expected \"basic\" or \"extensive\""
        ))),
    }
}

/// Heartbeat and election in milliseconds.
fn timers(given: &Given) -> Result<(u64, u64), ConfigError> {
    let positive = |flag: &str| match number(given, flag)? {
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
            // etcd's ratio, up to etcd's interval.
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

fn number(given: &Given, flag: &str) -> Result<Option<u64>, ConfigError> {
    let Some(text) = given.get(flag) else {
        return Ok(None);
    };
    text.trim().parse().map(Some).map_err(|_| {
        ConfigError::new(format!(
            "invalid value {text:?} for --{flag}: not a whole number"
        ))
    })
}

/// A duration as Go writes them.
pub(super) fn duration(given: &Given, flag: &str) -> Result<Option<Duration>, ConfigError> {
    let Some(text) = given.get(flag) else {
        return Ok(None);
    };
    parse_duration(text.trim()).map(Some).map_err(|reason| {
        ConfigError::new(format!("invalid value {text:?} for --{flag}: {reason}"))
    })
}

/// As etcd: 0 is the default.
fn watch_progress(given: &Given) -> Result<Duration, ConfigError> {
    let interval = duration(given, "watch-progress-notify-interval")?;
    Ok(match interval.filter(|interval| !interval.is_zero()) {
        None => WATCH_PROGRESS,
        Some(interval) => interval.max(WATCH_PROGRESS_MIN),
    })
}

/// As zap: in any case, and nothing is `info`.
fn log_level(text: &str) -> Result<String, ConfigError> {
    let level = text.trim().to_ascii_lowercase();
    match level.as_str() {
        "" => Ok("info".to_owned()),
        known if LEVELS.contains(&known) => Ok(level),
        _ => Err(ConfigError::new(format!("unrecognized level: {text:?}"))),
    }
}

/// As etcd: 0 is the default, a negative one is none.
fn quota(given: &Given) -> Result<Option<u64>, ConfigError> {
    let flag = "quota-backend-bytes";
    let text = given.get(flag).unwrap_or("0");
    let bytes: i64 = text.trim().parse().map_err(|_| {
        ConfigError::new(format!(
            "invalid value {text:?} for --{flag}: not a whole number"
        ))
    })?;
    Ok(match u64::try_from(bytes) {
        Ok(0) => Some(QUOTA_BYTES),
        Ok(bytes) => Some(bytes),
        Err(_) => None,
    })
}

/// As etcd: a bare number is hours in one mode and revisions in the other, 0 turns it off. Not as
/// etcd: a negative retention, at which it compacts without end, and a time where revisions are
/// counted, which it takes for as many revisions as nanoseconds, are refused.
fn auto_compaction(given: &Given) -> Result<AutoCompaction, ConfigError> {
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
    let text = given.get("auto-compaction-retention").unwrap_or("0");
    let wrong =
        |reason: String| ConfigError::new(format!("error parsing CompactionRetention: {reason}"));
    let mode = match (text.parse::<u32>(), is_periodic) {
        (Ok(0), _) => AutoCompaction::Off,
        (Ok(hours), true) => AutoCompaction::Periodic(Duration::from_secs(3600) * hours),
        (Ok(revisions), false) => AutoCompaction::Revisions(revisions.into()),
        (Err(_), true) => AutoCompaction::Periodic(parse_duration(text).map_err(wrong)?),
        (Err(_), false) => return Err(wrong(format!("{text:?} is not a number of revisions"))),
    };
    match mode {
        // "0s" is 0 too.
        AutoCompaction::Periodic(retention) if retention.is_zero() => Ok(AutoCompaction::Off),
        AutoCompaction::Periodic(retention) if retention < RETENTION_MIN => {
            Err(wrong(format!("{text:?} is shorter than {RETENTION_MIN:?}")))
        }
        mode => Ok(mode),
    }
}

/// 0 ends what another leader began.
fn undo_retention(given: &Given) -> Result<Option<Duration>, ConfigError> {
    let flag = "undo-retention";
    match duration(given, flag)? {
        Some(retention) if !retention.is_zero() && retention < UNDO_RETENTION_MIN => {
            Err(ConfigError::new(format!(
                "invalid value {:?} for --{flag}: shorter than {UNDO_RETENTION_MIN:?}",
                given.get(flag).unwrap_or_default()
            )))
        }
        retention => Ok(retention),
    }
}

/// A larger request than members can hand to each other would stop the log for ever.
fn request_bytes(given: &Given) -> Result<usize, ConfigError> {
    let bytes = size(given, "max-request-bytes", REQUEST_BYTES)?;
    if bytes > REQUEST_BYTES_MAX {
        return Err(ConfigError::new(format!(
            "--max-request-bytes={bytes} is too large: members can forward requests of at most \
             {REQUEST_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

/// A size that must be at least one and fit four bytes, as lengths on the wire do.
fn size(given: &Given, flag: &str, default: u64) -> Result<usize, ConfigError> {
    let value = number(given, flag)?.unwrap_or(default);
    u32::try_from(value)
        .ok()
        .filter(|value| *value > 0)
        .and_then(|value| usize::try_from(value).ok())
        .ok_or_else(|| ConfigError::new(format!("--{flag}={value} is out of range")))
}

type Cluster = Vec<(String, Vec<CheckedUrl>)>;

/// `name=URL,name=URL,…`; a name may come several times.
fn parse_cluster(text: &str) -> Result<Cluster, ConfigError> {
    let wrong = |reason: String| {
        ConfigError::new(format!(
            "invalid value {text:?} for --initial-cluster: {reason}"
        ))
    };
    let mut cluster: Cluster = Vec::new();
    for part in urls::parts(text) {
        let (name, url) = part
            .split_once('=')
            .filter(|(name, url)| !name.is_empty() && !url.is_empty())
            .ok_or_else(|| wrong(format!("{part:?} is not name=URL")))?;
        let urls = urls::list("initial-cluster", url)?;
        match cluster.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => known.extend(urls),
            None => cluster.push((name.to_owned(), urls)),
        }
    }
    if cluster.is_empty() {
        return Err(wrong("it lists no members".to_owned()));
    }
    let mut seen: Vec<&CheckedUrl> = cluster.iter().flat_map(|(_, urls)| urls).collect();
    seen.sort();
    if seen.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(ConfigError::new(format!(
            "initial cluster {text} has duplicate url"
        )));
    }
    for (_, urls) in &mut cluster {
        urls.sort();
    }
    Ok(cluster)
}

/// This member must be in it, under the peer URLs that it advertises; they may be spelled in two ways,
/// as a name here and an address there. Answers them as the cluster has them.
fn check_cluster(
    cluster: &Cluster,
    name: &str,
    advertised: &[CheckedUrl],
) -> Result<Vec<CheckedUrl>, ConfigError> {
    let Some((_, listed)) = cluster.iter().find(|(known, _)| known == name) else {
        return Err(ConfigError::new(format!(
            "couldn't find local name {name:?} in the initial cluster configuration"
        )));
    };
    let of = |urls: &[CheckedUrl]| texts(urls).join(",");
    let named = |urls: &[&CheckedUrl]| {
        urls.iter()
            .map(|url| format!("{name}={}", url.text()))
            .collect::<Vec<_>>()
            .join(",")
    };
    let missing = missing_from(advertised, listed);
    if !missing.is_empty() {
        return Err(ConfigError::new(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
            named(&missing),
            of(advertised)
        )));
    }
    let surplus = missing_from(listed, advertised);
    if !surplus.is_empty() {
        return Err(ConfigError::new(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={name}={}",
            named(&surplus),
            of(listed)
        )));
    }
    Ok(listed.clone())
}

/// Those that lead to none of the known places.
fn missing_from<'u>(known: &[CheckedUrl], urls: &'u [CheckedUrl]) -> Vec<&'u CheckedUrl> {
    urls.iter()
        .filter(|url| !known.contains(url) && !known.iter().any(|known| url.leads_to(known)))
        .collect()
}

/// `URL=host:port,…`: dial there instead. For tests, and for proxies on the way to a peer.
fn parse_peer_dial(text: &str) -> Result<BTreeMap<String, String>, ConfigError> {
    urls::parts(text)
        .map(|part| {
            let wrong = || {
                ConfigError::new(format!(
                    "invalid value {text:?} for --peer-dial: {part:?} is not URL=host:port"
                ))
            };
            let (url, address) = part.rsplit_once('=').ok_or_else(wrong)?;
            let url = urls::list("peer-dial", url)?.pop().ok_or_else(wrong)?;
            if address
                .rsplit_once(':')
                .is_none_or(|(_, port)| port.parse::<u16>().is_err())
            {
                return Err(wrong());
            }
            Ok((url.text(), address.to_owned()))
        })
        .collect()
}
