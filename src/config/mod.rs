//! Floor 0: what a member is told at its start.
//!
//! etcd's flags, environment variables, defaults and rules, so that whatever starts an etcd starts
//! a Quorate.
//!
//! | file | what |
//! |---|---|
//! | [`flag_table`] | every flag, and what it means here |
//! | [`flags`] [`environment`] [`settings_file`] | what is said on the command line, in variables, or in `--config-file` |
//! | [`given`] | all of that, as text by flag |
//! | [`checked`] [`error`] | from text to a [`Config`], or to one clear sentence |
//! | [`addresses`] | the same for the URLs and the initial cluster |
//! | [`archive`] [`auth_token`] [`browsers`] [`corruption`] [`discovery`] [`logging`] [`tls`] | the same for their flags |
//! | [`described`] | the flags as man pages and completions want them |
//! | [`urls`] [`go_duration`] [`go_number`] | what etcd accepts for a URL, a duration and a number |
//! | [`paths`] [`unknown_variables`] | stray characters in paths; mistyped names of variables |
//!
//! Nothing here touches the disk but for that file and to see whether an odd path exists, nor the network but to resolve a name: where two URLs that
//! are not written alike must be compared.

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
mod logging;
mod paths;
mod settings_file;
mod tls;
mod unknown_variables;
mod urls;

pub use crate::env::log_file::LogRotation;
pub use archive::{Archive, ArchiveSettings, BucketKind, BucketUrl};
pub use auth_token::{AuthToken, SignedTokens};
pub use browsers::UiMode;
pub(crate) use described::serve_command;
pub use discovery::{Discovery, DiscoveryUser, DnsDiscovery, TokenDiscovery};
pub(crate) use environment::inside_quotes;
pub use error::ConfigError;
pub(crate) use flag_table::parse_bool;
pub(crate) use flags::read_for_member;
pub use flags::{CommandLine, Start, read};
pub(crate) use go_duration::{duration_text, parse_duration};
pub use logging::{LogFormat, LogOutput};
pub(crate) use settings_file::{variable_of_field, variables_of_file};
pub use tls::{Allowed, CertificateFiles, TlsProtocol, TlsSettings, TlsVersions};
pub use urls::check_peer_urls;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The etcd version that we claim where clients ask: they switch features by it.
pub const ETCD_VERSION: &str = "3.7.1";

/// The API, cluster and storage versions that go with it.
pub const ETCD_API_VERSION: &str = "3.7";
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";
pub const ETCD_STORAGE_VERSION: &str = "3.7.0";

/// The body of `/version`, on the client port and the peer port.
pub(crate) fn version_json() -> String {
    format!(
        r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{ETCD_CLUSTER_VERSION}","storage":"{ETCD_STORAGE_VERSION}"}}"#
    )
}

/// Our own.
pub const QUORATE_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The largest `--max-request-bytes`. Our commands take up to two and a quarter times the bytes of
/// the client's message (a transaction of the shortest ranges does), and an entry must fit a message
/// between members together with the batch that it ended.
pub const REQUEST_BYTES_MAX: usize = 24 << 20;

/// A checked configuration: every URL parsed, every default filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// Where to listen: `host:port`, or `unix:` and a path; with `tls:` in front for TLS. An address that is there in both
    /// ways takes both.
    pub listen_client: Vec<String>,
    /// Where clients get HTTP and its JSON, and no gRPC.
    pub listen_client_http: Vec<String>,
    pub listen_peer: Vec<String>,
    /// Where metrics and health are served without anything else.
    pub listen_metrics: Vec<String>,
    /// What protects the ports of clients and scrapers, and that of peers.
    pub client_tls: TlsSettings,
    pub peer_tls: TlsSettings,
    /// As given, for other people: `http://host:port`.
    pub advertise_client_urls: Vec<String>,
    pub advertise_peer_urls: Vec<String>,
    /// Name and peer URLs of every initial member. It includes this one, unless this member already has data.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// How the members are found that the initial cluster does not list.
    pub discovery: Option<Discovery>,
    pub initial_cluster_state: ClusterState,
    /// Whether a member without data first asks the others if the cluster runs already, and then joins it. No flag sets it:
    /// where members are started from one template, none of them can know.
    pub looks_for_cluster: bool,
    /// The cluster follows the size of this set, and the initial cluster is made of it. No flag sets it: only containers have it
    /// in their environment.
    pub stateful_set: Option<StatefulSet>,
    pub initial_cluster_token: String,
    /// Whether this member goes on alone with what it has: the way out when most members are gone for good.
    pub force_new_cluster: bool,
    /// Whether this member takes the place of the etcd whose data are in `data_dir`.
    pub take_over_etcd: bool,
    /// Where the log of that etcd is, if it is not in `data_dir`.
    pub etcd_wal_dir: Option<PathBuf>,
    pub heartbeat_interval: Duration,
    /// The longest; the shortest is half of it.
    pub election_timeout: Duration,
    /// Log entries between snapshots.
    pub snapshot_count: u64,
    /// Bytes of data at which writes are refused; `None` is no quota.
    pub quota_bytes: Option<u64>,
    pub auto_compaction: AutoCompaction,
    /// How long it is kept for undo what clients can no longer read, by the word of this member when it leads. `None`: it was
    /// not told.
    pub undo_retention: Option<Duration>,
    pub archive: Archive,
    /// Whether changes of the membership that would cost the quorum are refused.
    pub strict_reconfig_check: bool,
    pub max_learners: usize,
    pub max_request_bytes: usize,
    /// Calls that may be open on a client's connection; `None`: as many as it likes.
    pub max_concurrent_streams: Option<u32>,
    /// `None`: clients are never pinged.
    pub grpc_keepalive: Option<Keepalive>,
    pub max_txn_ops: usize,
    /// How often a watcher that asks for it hears of progress while nothing happens.
    pub watch_progress_interval: Duration,
    /// Whether a member that starts compares what it holds with the others first.
    pub initial_corrupt_check: bool,
    /// How often the leader compares every row of every member; `None` is never.
    pub corrupt_check_time: Option<Duration>,
    /// `--metrics extensive`: how long each call takes is measured too.
    pub extensive_metrics: bool,
    /// What takes longer is named in the log: one command or read, and one call of a client.
    pub warning_apply_duration: Duration,
    pub warning_unary_request_duration: Duration,
    pub auth_token: AuthToken,
    /// How long a token lives without being used.
    pub auth_token_ttl: Duration,
    /// How slow the hashes of new passwords are.
    pub bcrypt_cost: u32,
    /// Whether the JSON gateway is served at `/v3`.
    pub grpc_gateway: bool,
    /// The page at `/ui`.
    pub ui: UiMode,
    /// The origins whose pages may call this member, as `http://host:port`; none for every origin.
    pub cors: Vec<String>,
    /// The names under which it may be asked over plain HTTP; none for every name.
    pub host_whitelist: Vec<String>,
    /// With one, the cluster has a user `root` and asks who calls before it lets in the first client. No flag sets it: only
    /// containers have it in their environment.
    pub root_password: Option<Secret>,
    pub log_level: String,
    pub log_format: LogFormat,
    /// Each gets every line.
    pub log_outputs: Vec<LogOutput>,
    /// Where it is written who did what.
    pub audit_log: Option<LogOutput>,
    /// Of the file among the outputs.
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

/// etcd's. A paused client keeps its connection, and TCP keepalive finds a dead one much sooner.
impl Default for Keepalive {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(2 * 3600),
            timeout: Duration::from_secs(20),
        }
    }
}

/// The StatefulSet of Kubernetes that a member is a pod of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatefulSet {
    /// Its pods are called by it and by their ordinals.
    pub name: String,
    /// This member's.
    pub ordinal: u32,
    /// Where Kubernetes answers questions: `host:port`.
    pub api_server: String,
    /// Where Kubernetes puts a pod's token, its namespace, and the CA of its API.
    pub service_account: PathBuf,
}

/// Text that gets into no log.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret")
    }
}

/// What the leader compacts without being asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    /// What was superseded longer ago than this.
    Periodic(Duration),
    /// All but so many revisions.
    Revisions(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

impl Config {
    /// How long a request may wait for its answer: etcd's 5 s and two elections.
    pub fn request_timeout(&self) -> Duration {
        request_timeout(self.election_timeout)
    }
}

/// [`Config::request_timeout`], for those who know the timers only.
pub fn request_timeout(election_timeout: Duration) -> Duration {
    Duration::from_secs(5) + 2 * election_timeout
}

#[cfg(test)]
mod tests;
