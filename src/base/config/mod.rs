//! A member's settings, read from flags, environment variables and a configuration file.
//!
//! The flags, variables, defaults and rules are etcd's, so any script that starts etcd can start Quorate.
//!
//! | file | what |
//! |---|---|
//! | [`flag_table`] | every flag, and what it means here |
//! | [`flags`] [`environment`] [`settings_file`] | read the command line, the variables and `--config-file` |
//! | [`given`] | the collected values, as text for each flag |
//! | [`checked`] [`error`] | validate the text, and produce a [`Config`] or a one-sentence error |
//! | [`addresses`] | validates the URLs and the initial cluster |
//! | [`archive`] [`auth_token`] [`browsers`] [`corruption`] [`discovery`] [`joining`] [`logging`] [`tls`] | validate their own flags |
//! | [`intended_dir`] | finds the data directory in invalid settings |
//! | [`described`] | describes the flags for man pages and completions |
//! | [`urls`] [`go_duration`] [`go_number`] | etcd's syntax for URLs, durations and numbers |
//! | [`units`] | parses sizes and durations for flags that take only a number in etcd |
//! | [`paths`] [`unknown_variables`] | detect stray characters in paths, and mistyped variable names |
//! | [`security`] | stops a start that would ignore a security setting |
//!
//! This module uses the disk only to read the configuration file and root's password, and to check whether a suspicious path exists. It uses
//! the network only to resolve names, when it must compare two URLs that are spelled differently.

mod addresses;
mod archive;
mod auth_token;
mod browsers;
mod checked;
mod corruption;
mod described;
mod discovery;
mod environment;
mod error;
mod flag_table;
mod flags;
mod given;
mod go_duration;
mod go_number;
mod intended_dir;
mod joining;
mod logging;
mod paths;
mod security;
mod settings_file;
mod tls;
mod units;
mod unknown_variables;
mod urls;

pub use crate::env::log_file::LogRotation;
pub use crate::tls::{Allowed, CertificateFiles, TlsProtocol, TlsSettings, TlsVersions};
pub use addresses::PEER_URL;
pub use archive::{Archive, ArchiveSettings, BucketKind, BucketUrl};
pub use auth_token::{AuthToken, SignedTokens};
pub use browsers::UiMode;
#[doc(hidden)]
pub use described::serve_command;
pub use discovery::{Discovery, DiscoveryUser, DnsDiscovery, TokenDiscovery};
#[doc(hidden)]
pub use environment::inside_quotes;
pub use error::ConfigError;
#[doc(hidden)]
pub use flag_table::parse_bool;
#[doc(hidden)]
pub use flags::read_for_member;
pub use flags::{CommandLine, Start, read};
#[doc(hidden)]
pub use go_duration::{duration_text, parse_duration};
#[doc(hidden)]
pub use intended_dir::intended_data_dir;
pub use joining::AllowJoin;
pub use logging::{LogFormat, LogOutput};
#[doc(hidden)]
pub use settings_file::{variable_of_field, variables_of_file};
#[doc(hidden)]
pub use units::parse_size;
pub use urls::{check_peer_urls, has_possible_host};

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The etcd version that we report to clients, which use it to enable features.
pub const ETCD_VERSION: &str = "3.7.5";

/// The API, cluster and storage versions that go with it.
pub const ETCD_API_VERSION: &str = "3.7";
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";
pub const ETCD_STORAGE_VERSION: &str = "3.7.0";

/// The body of `/version`, on the client port and the peer port.
#[doc(hidden)]
pub fn version_json() -> String {
    format!(
        r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{ETCD_CLUSTER_VERSION}","storage":"{ETCD_STORAGE_VERSION}"}}"#
    )
}

/// Quorate's own version.
pub const QUORATE_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The largest `--max-request-bytes`. An encoded command can be 2.25 times the size of the client's message (for a
/// transaction of minimal ranges), and must fit in one peer message together with the rest of its batch.
pub const REQUEST_BYTES_MAX: usize = 24 << 20;

/// How much memory a member plans with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLimit {
    /// The limit of the process's cgroup, if it has one.
    Cgroup,
    Bytes(u64),
    None,
}

/// A checked configuration: every URL parsed, every default filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// The addresses to listen on: `host:port`, or `unix:` and a path, prefixed with `tls://` for TLS. An address that
    /// is listed both ways accepts both kinds of connection.
    pub listen_client: Vec<String>,
    /// Client addresses that serve only HTTP and JSON, not gRPC.
    pub listen_client_http: Vec<String>,
    pub listen_peer: Vec<String>,
    /// Addresses that serve only metrics and health checks.
    pub listen_metrics: Vec<String>,
    /// TLS for the client and metrics ports.
    pub client_tls: TlsSettings,
    pub peer_tls: TlsSettings,
    /// The URLs that clients should use: `http://host:port`.
    pub advertise_client_urls: Vec<String>,
    pub advertise_peer_urls: Vec<String>,
    /// Name and peer URLs of every initial member. It includes this one, unless this member already has data.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// How to find the initial members if `initial_cluster` doesn't list them.
    pub discovery: Option<Discovery>,
    pub initial_cluster_state: ClusterState,
    /// The peer URLs at which a member without data asks to join a running cluster. If there are any, it doesn't use
    /// the three fields above.
    pub join: Vec<String>,
    pub allow_join: AllowJoin,
    /// How long a replica can be silent before a leader that admits newcomers removes it. Zero means forever.
    pub remove_after: Duration,
    /// Whether a member without data first checks if the cluster is already running, and joins it if so. Members that
    /// are all started from the same template can't know in advance whether it is. No flag sets this.
    pub looks_for_cluster: bool,
    /// The `StatefulSet` that determines the initial members and the cluster's size. Only a container's environment
    /// sets this, not a flag.
    pub stateful_set: Option<StatefulSet>,
    pub initial_cluster_token: String,
    /// Whether this member continues alone with its own data, to recover after a majority is permanently lost.
    pub force_new_cluster: bool,
    /// Whether this member replaces the etcd member whose data is in `data_dir`.
    pub take_over_etcd: bool,
    /// That etcd member's WAL directory, if it isn't in `data_dir`.
    pub etcd_wal_dir: Option<PathBuf>,
    pub heartbeat_interval: Duration,
    /// The upper bound of the randomized election timeout. The lower bound is half of it.
    pub election_timeout: Duration,
    /// Log entries between snapshots.
    pub snapshot_count: u64,
    /// The data size at which writes are rejected. `None` means no quota.
    pub quota_bytes: Option<u64>,
    pub memory_limit: MemoryLimit,
    pub leader_priority: i32,
    /// How long a voter must be down before a replica takes its vote. Zero means never.
    pub replace_after: Duration,
    pub auto_compaction: AutoCompaction,
    /// How long compacted history is retained for undo. It takes effect when this member is the leader. `None` means
    /// that the flag isn't set.
    pub undo_retention: Option<Duration>,
    pub archive: Archive,
    /// The file with the keys that encrypt the archive, in the format of the `age` tool. `None` means that this member
    /// has no key.
    pub archive_key_file: Option<PathBuf>,
    /// Whether the members restore the archive on their own if all of them start without data.
    pub archive_auto_restore: bool,
    /// Whether an empty cluster is founded although the archive has data or isn't writable. It has no effect if the
    /// archive shows that it was left set after an earlier start.
    pub archive_start_empty: bool,
    /// Whether a cluster is founded without any look at the archive. No flag sets this. The simulation does, because
    /// its bucket would delay the start.
    pub founds_unchecked: bool,
    /// Whether a member without data restores a snapshot file. Only a container's environment sets this, not a flag.
    pub starts_from_snapshot: bool,
    /// A member that finds newer data elsewhere waits, and prints a code that identifies that data. These are the codes
    /// of the data that the operator has chosen to give up.
    pub keep_own_data: Vec<String>,
    /// Whether membership changes that would lose the quorum are rejected.
    pub strict_reconfig_check: bool,
    pub max_learners: usize,
    pub max_request_bytes: usize,
    /// The maximum number of open calls per client connection. `None` means no limit.
    pub max_concurrent_streams: Option<u32>,
    /// The keepalive pings for gRPC clients. `None` means that clients are never pinged.
    pub grpc_keepalive: Option<Keepalive>,
    pub max_txn_ops: usize,
    /// How often an idle watcher gets a progress notification, if it has requested them.
    pub watch_progress_interval: Duration,
    /// Whether the member compares its data with the others' before starting.
    pub initial_corrupt_check: bool,
    /// How often the leader compares all rows on all members. `None` means never.
    pub corrupt_check_time: Option<Duration>,
    /// How often the member verifies all its files. `None` means never.
    pub scrub_interval: Option<Duration>,
    /// `--metrics extensive`: also measure the duration of each call.
    pub extensive_metrics: bool,
    /// The thresholds for logging a slow command or read, and a slow client call.
    pub warning_apply_duration: Duration,
    pub warning_unary_request_duration: Duration,
    pub auth_token: AuthToken,
    /// How long an unused token stays valid.
    pub auth_token_ttl: Duration,
    /// The bcrypt cost for hashing new passwords.
    pub bcrypt_cost: u32,
    /// Whether the JSON gateway is served at `/v3`.
    pub grpc_gateway: bool,
    /// The page at `/ui`.
    pub ui: UiMode,
    /// The origins that CORS allows, as `http://host:port`, or `*` for all. Empty allows none.
    pub cors: Vec<String>,
    /// The host names that are accepted over plain HTTP. Empty allows all.
    pub host_whitelist: Vec<String>,
    /// If set, the user `root` is created and authentication is enabled before the first client is admitted. Without
    /// peer certificates, it is also a newcomer's proof that it is allowed to join.
    pub root_password: Option<Secret>,
    pub log_level: String,
    pub log_format: LogFormat,
    /// Each output gets every line.
    pub log_outputs: Vec<LogOutput>,
    /// The destination of the audit log.
    pub audit_log: Option<LogOutput>,
    /// How the file in `log_outputs` is rotated.
    pub log_rotation: Option<LogRotation>,
    /// Where to dial a peer instead of its advertised URL (`http://host:port` -> `host:port`).
    pub peer_dial: BTreeMap<String, String>,
}

/// When a silent client is pinged, and how long it has to answer before its connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    pub interval: Duration,
    pub timeout: Duration,
}

/// etcd's defaults. They are long enough that a paused client keeps its connection, and TCP keepalive detects a dead
/// client much sooner anyway.
impl Default for Keepalive {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(2 * 3600),
            timeout: Duration::from_secs(20),
        }
    }
}

/// The Kubernetes `StatefulSet` that this member's pod belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatefulSet {
    /// Each pod's name is this name plus its ordinal.
    pub name: String,
    /// This member's ordinal.
    pub ordinal: u32,
    /// The Kubernetes API server, as `host:port`.
    pub api_server: String,
    /// The directory with the pod's token, its namespace and the API server's CA.
    pub service_account: PathBuf,
}

/// Text that never appears in logs.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret")
    }
}

/// The history that the leader compacts automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    /// Compacts revisions that were superseded longer ago than this.
    Periodic(Duration),
    /// Keeps only this many revisions.
    Revisions(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

impl Config {
    /// How long a request can wait for its response: 5 s plus two election timeouts, as in etcd.
    pub fn request_timeout(&self) -> Duration {
        request_timeout(self.election_timeout)
    }
}

/// [`Config::request_timeout`], for callers that only have the election timeout.
pub fn request_timeout(election_timeout: Duration) -> Duration {
    Duration::from_secs(5) + 2 * election_timeout
}

#[cfg(test)]
mod reference_tests;
#[cfg(test)]
mod tests;
