//! Every flag of etcd 3.4 to 3.7, and what it means in Quorate.
//!
//! Each flag has one row, whose [`Kind`] determines how it is handled. A flag that is missing here makes startup fail,
//! so that users don't assume that it took effect.

use super::error::ConfigError;
use super::go_number::parse_integer;
use super::parse_duration;
use super::units::Unit;

/// The type of a flag's value. As in etcd, every value is parsed first, so a malformed one is rejected even if its flag
/// has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Text,
    /// A comma-separated list.
    List,
    /// A boolean. It takes a value only after `=`.
    Switch,
    /// A non-negative integer.
    Count,
    Integer,
    Duration,
    /// A switch from etcd 2, whose value is ignored.
    Anything,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Has the same effect as in etcd.
    Works,
    /// Has no effect, for the given reason. Any value is accepted, and one that isn't the default is logged.
    Idle(&'static str),
    /// An older name for the given flag.
    Older(&'static str),
}

pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) form: Form,
    pub(super) kind: Kind,
    pub(super) default: &'static str,
    /// The text for `--help`. A flag without one is hidden.
    pub(super) help: &'static str,
    /// The environment variable, if it isn't `ETCD_` followed by the name.
    variable: Option<&'static str>,
    /// The unit of a numeric flag that also accepts a size or a duration, such as `8GB` or `5s`.
    pub(super) unit: Option<Unit>,
}

const fn works(name: &'static str, form: Form, default: &'static str, help: &'static str) -> Flag {
    Flag {
        name,
        form,
        kind: Kind::Works,
        default,
        help,
        variable: None,
        unit: None,
    }
}

const fn idle(name: &'static str, form: Form, default: &'static str, why: &'static str) -> Flag {
    Flag {
        kind: Kind::Idle(why),
        ..works(name, form, default, "")
    }
}

const fn older(name: &'static str, form: Form, now: &'static str) -> Flag {
    Flag {
        kind: Kind::Older(now),
        ..works(name, form, "", "")
    }
}

/// A flag that only Quorate has.
const fn own(name: &'static str, variable: &'static str) -> Flag {
    Flag {
        variable: Some(variable),
        ..works(name, Form::Text, "", "")
    }
}

const BBOLT: &str = "Quorate does not use bbolt";
const CLEANS: &str = "files are removed as soon as they are no longer needed";
const COMPACTS: &str = "compaction is paced automatically";
const COMPARES: &str = "members always compare their hashes";
const TIMERS: &str = "peer connections have their own timeouts";
const TRACING: &str = "distributed tracing is not implemented";
const LEASES: &str = "leases always keep their remaining TTL";
const DISCOVERY_KEEPALIVE: &str = "idle connections get a keepalive ping after 10 s";
pub(super) const LOCAL_ADDRESS: &str = "the system chooses the local address of peer connections";
const ETCD_2: &str = "etcd 3 ignores it too";

/// All flags, in the order in which `--help` lists them, which matches etcd's.
#[rustfmt::skip]
pub(super) const FLAGS: &[Flag] = {
use Form::{Anything, Count, Duration, Integer, List, Switch, Text};
&[
    // The member.
    works("name", Text, "default", "human-readable name of this member"),
    works("data-dir", Text, "${name}.etcd", "path to this member's data directory"),
    works("wal-dir", Text, "", "with --take-over-etcd: path to etcd's WAL directory"),
    works("snapshot-count", Count, "10000", "number of log entries between snapshots"),
    works("heartbeat-interval", Count, "50", "milliseconds between heartbeats").counting(Unit::Milliseconds),
    works("election-timeout", Count, "300", "minimum milliseconds without a leader before an election starts").counting(Unit::Milliseconds),
    idle("initial-election-tick-advance", Switch, "true", "the first election uses the same timeout as any other"),
    works("listen-client-urls", List, "http://localhost:2379", "URLs to listen on for clients"),
    works("listen-peer-urls", List, "http://localhost:2380", "URLs to listen on for peers"),
    works("listen-client-http-urls", List, "", "additional client URLs that serve only HTTP"),
    works("listen-metrics-urls", List, "", "additional URLs that serve /metrics and /health"),
    idle("max-snapshots", Count, "5", CLEANS),
    idle("max-wals", Count, "5", CLEANS),
    idle("memory-mlock", Switch, "false", "memory is never locked"),
    works("quota-backend-bytes", Integer, "0", "data size at which writes are rejected, such as 8GiB; 0 means 2 GiB, -1 no quota").counting(Unit::Bytes),
    idle("backend-bbolt-freelist-type", Text, "map", BBOLT),
    idle("backend-batch-interval", Duration, "0s", BBOLT),
    idle("backend-batch-limit", Integer, "0", BBOLT),
    works("max-txn-ops", Count, "128", "maximum number of operations in a transaction"),
    works("max-request-bytes", Count, "1572864", "maximum request size in bytes, up to 24 MiB").counting(Unit::Bytes),
    works("max-concurrent-streams", Count, "4294967295", "maximum number of concurrent streams per client connection"),
    idle("grpc-keepalive-min-time", Duration, "5s", "clients can send keepalive pings as often as they like"),
    works("grpc-keepalive-interval", Duration, "2h", "time after which a silent client is pinged; 0 disables"),
    works("grpc-keepalive-timeout", Duration, "20s", "time to wait for the answer to a ping before closing the connection; 0 disables"),
    idle("socket-reuse-port", Switch, "false", "ports are never shared between processes"),
    idle("socket-reuse-address", Switch, "false", "an address in TIME_WAIT can always be reused"),
    works("enable-grpc-gateway", Switch, "true", "serve the JSON gateway at /v3, which the web page needs too"),
    idle("raft-read-timeout", Duration, "5s", TIMERS),
    idle("raft-write-timeout", Duration, "5s", TIMERS),
    works("feature-gates", List, "", "etcd feature gates, such as InitialCorruptCheck=true"),
    works("config-file", Text, "", "read settings from this YAML file instead of etcd's flags and variables; Quorate's own still apply"),
    // The cluster.
    works("initial-advertise-peer-urls", List, "http://localhost:2380", "peer URLs to advertise to the other members"),
    works("initial-cluster", List, "${name}=${initial-advertise-peer-urls}", "name=URL of each initial member"),
    works("initial-cluster-state", Text, "new", "'new', or 'existing' to join a running cluster"),
    works("initial-cluster-token", Text, "etcd-cluster", "token that distinguishes clusters with the same URLs"),
    works("advertise-client-urls", List, "http://localhost:2379", "client URLs to advertise"),
    // Listed only so that it can be rejected at a first start.
    works("discovery", Text, "", ""),
    idle("discovery-proxy", Text, "", "etcd has also removed v2 discovery"),
    idle("discovery-fallback", Text, "exit", "Quorate has no proxy mode"),
    works("discovery-token", Text, "", "token shared by the initial members to find each other at --discovery-endpoints"),
    works("discovery-endpoints", List, "", "endpoints of the etcd cluster used for discovery"),
    works("discovery-srv", Text, "", "domain whose SRV records list the initial members"),
    works("discovery-srv-name", Text, "", "suffix that distinguishes clusters in the --discovery-srv domain"),
    works("discovery-dial-timeout", Duration, "2s", "timeout for connecting to --discovery-endpoints"),
    works("discovery-request-timeout", Duration, "5s", "timeout for requests to --discovery-endpoints"),
    idle("discovery-keepalive-time", Duration, "2s", DISCOVERY_KEEPALIVE),
    idle("discovery-keepalive-timeout", Duration, "6s", DISCOVERY_KEEPALIVE),
    works("discovery-insecure-transport", Switch, "true", "set to false to use TLS for discovery endpoints without a scheme"),
    works("discovery-insecure-skip-tls-verify", Switch, "false", "do not verify the discovery service's certificate (for tests)"),
    works("discovery-cert", Text, "", "client certificate for the discovery service"),
    works("discovery-key", Text, "", "private key for --discovery-cert"),
    works("discovery-cacert", Text, "", "CAs that verify the discovery service; empty uses the system's CAs"),
    works("discovery-user", Text, "", "name[:password] for the discovery service"),
    works("discovery-password", Text, "", "password, if not in --discovery-user; prefer ETCD_DISCOVERY_PASSWORD"),
    works("strict-reconfig-check", Switch, "true", "reject membership changes that would cause quorum loss"),
    works("max-learners", Count, "1", "maximum number of learners"),
    idle("pre-vote", Switch, "true", "pre-vote is always enabled"),
    works("auto-compaction-mode", Text, "periodic", "'periodic' retains history by age, 'revision' by number of revisions"),
    works("auto-compaction-retention", Text, "0", "history to retain: '1h', '10m', or a number of hours or revisions; 0 disables"),
    idle("v2-deprecation", Text, "write-only", "there is no v2 store"),
    // Security.
    works("cert-file", Text, "", "TLS certificate for the client port, in PEM format"),
    works("key-file", Text, "", "private key for --cert-file"),
    works("client-cert-auth", Switch, "false", "require client certificates; the common name is the user name"),
    works("client-cert-file", Text, "", "certificate to use instead of --cert-file when this member acts as a client"),
    works("client-key-file", Text, "", "private key for --client-cert-file"),
    works("client-crl-file", Text, "", "revocation list for client certificates"),
    // etcd has this only in its configuration file.
    works("client-cert-allowed-cn", List, "", "accept only client certificates with one of these common names"),
    works("client-cert-allowed-hostname", List, "", "accept only client certificates valid for one of these hosts"),
    works("trusted-ca-file", Text, "", "CAs that verify client certificates; if set, every client needs a certificate"),
    works("auto-tls", Switch, "false", "generate a self-signed certificate for the client port if none is given"),
    works("peer-cert-file", Text, "", "TLS certificate for peer connections, in PEM format"),
    works("peer-key-file", Text, "", "private key for --peer-cert-file"),
    works("peer-client-cert-auth", Switch, "false", "require peer certificates"),
    works("peer-client-cert-file", Text, "", "certificate to use instead of --peer-cert-file when connecting to peers"),
    works("peer-client-key-file", Text, "", "private key for --peer-client-cert-file"),
    works("peer-crl-file", Text, "", "revocation list for peer certificates"),
    works("peer-cert-allowed-cn", List, "", "accept only peer certificates with one of these common names"),
    works("peer-cert-allowed-hostname", List, "", "accept only peer certificates valid for one of these hosts"),
    works("peer-trusted-ca-file", Text, "", "CAs that verify peer certificates"),
    works("peer-auto-tls", Switch, "false", "generate a self-signed peer certificate if none is given; peers are not verified"),
    works("peer-skip-client-san-verification", Switch, "false", "accept peers from addresses that are not in their certificate"),
    works("self-signed-cert-validity", Count, "1", "validity of generated certificates, in years").counting(Unit::Years),
    works("cipher-suites", List, "", "TLS 1.2 cipher suites, by their Go names; empty allows all"),
    works("tls-min-version", Text, "TLS1.2", "minimum TLS version: TLS1.2 or TLS1.3"),
    works("tls-max-version", Text, "", "maximum TLS version: TLS1.2 or TLS1.3; empty allows the newest"),
    works("cors", List, "", "other web origins that can call the client port, as http://host:port; * allows all"),
    works("host-whitelist", List, "*", "host names accepted in requests without TLS; * or empty allows all"),
    works("auth-token", Text, "simple", "'simple', or 'jwt,sign-method=…,priv-key=…,pub-key=…,ttl=…'"),
    works("auth-token-ttl", Count, "300", "seconds until an unused token expires").counting(Unit::Seconds),
    works("bcrypt-cost", Count, "10", "bcrypt cost for hashing new passwords, from 4 to 31"),
    // Logging, metrics and tracing.
    idle("enable-pprof", Switch, "false", "there is no Go runtime to profile"),
    works("metrics", Text, "basic", "'basic', or 'extensive' to add request duration histograms"),
    idle("logger", Text, "zap", "logs always use zap's format"),
    works("log-outputs", List, "default", "comma-separated list of stderr, stdout or file paths"),
    works("log-level", Text, "info", "debug, info, warn, error, panic or fatal"),
    works("log-format", Text, "json", "'json', or 'console' for human-readable output"),
    works("enable-log-rotation", Switch, "false", "rotate the log file when it reaches its maximum size"),
    works("log-rotation-config-json", Text, r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#, "maximum size (MB), age (days) and number of log files; 0 means no limit"),
    works("warning-apply-duration", Duration, "100ms", "log a warning when a change takes longer than this to apply"),
    works("warning-unary-request-duration", Duration, "300ms", "log a warning when a request takes longer than this"),
    idle("enable-distributed-tracing", Switch, "false", TRACING),
    idle("distributed-tracing-address", Text, "localhost:4317", TRACING),
    idle("distributed-tracing-service-name", Text, "etcd", TRACING),
    idle("distributed-tracing-instance-id", Text, "", TRACING),
    idle("distributed-tracing-sampling-rate", Integer, "0", TRACING),
    // Features.
    works("watch-progress-notify-interval", Duration, "10m", "interval between progress notifications to idle watchers that request them"),
    works("initial-corrupt-check", Switch, "false", "compare the data on disk with the other members before starting"),
    works("corrupt-check-time", Duration, "0s", "interval at which the leader compares all data on all members; 0 disables"),
    idle("compact-hash-check-time", Duration, "1m", COMPARES),
    idle("compaction-batch-limit", Integer, "1000", COMPACTS),
    idle("compaction-sleep-interval", Duration, "0s", COMPACTS),
    idle("bootstrap-defrag-threshold-megabytes", Count, "0", "space is reclaimed without defragmentation").counting(Unit::Megabytes),
    idle("downgrade-check-time", Duration, "5s", "downgrades need no monitoring"),
    idle("snapshot-catchup-entries", Count, "5000", "up to 5000 entries or 64 MiB are kept"),
    works("force-new-cluster", Switch, "false", "restart as a one-member cluster with this data, after permanently losing the other members"),
    idle("unsafe-no-fsync", Switch, "false", "acknowledged writes are always synced to disk"),
    // Names from etcd 3.4 to 3.6.
    older("experimental-initial-corrupt-check", Switch, "initial-corrupt-check"),
    older("experimental-corrupt-check-time", Duration, "corrupt-check-time"),
    older("experimental-watch-progress-notify-interval", Duration, "watch-progress-notify-interval"),
    older("experimental-warning-apply-duration", Duration, "warning-apply-duration"),
    older("experimental-warning-unary-request-duration", Duration, "warning-unary-request-duration"),
    older("experimental-max-learners", Count, "max-learners"),
    older("experimental-enable-distributed-tracing", Switch, "enable-distributed-tracing"),
    older("experimental-distributed-tracing-address", Text, "distributed-tracing-address"),
    older("experimental-distributed-tracing-service-name", Text, "distributed-tracing-service-name"),
    older("experimental-distributed-tracing-instance-id", Text, "distributed-tracing-instance-id"),
    older("experimental-distributed-tracing-sampling-rate", Integer, "distributed-tracing-sampling-rate"),
    older("experimental-backend-bbolt-freelist-type", Text, "backend-bbolt-freelist-type"),
    older("experimental-bootstrap-defrag-threshold-megabytes", Count, "bootstrap-defrag-threshold-megabytes").counting(Unit::Megabytes),
    idle("experimental-compact-hash-check-enabled", Switch, "false", COMPARES),
    older("experimental-compact-hash-check-time", Duration, "compact-hash-check-time"),
    older("experimental-compaction-batch-limit", Integer, "compaction-batch-limit"),
    older("experimental-compaction-sleep-interval", Duration, "compaction-sleep-interval"),
    older("experimental-downgrade-check-time", Duration, "downgrade-check-time"),
    idle("experimental-enable-lease-checkpoint", Switch, "false", LEASES),
    idle("experimental-enable-lease-checkpoint-persist", Switch, "false", LEASES),
    idle("experimental-enable-v2v3", Text, "", "there is no v2 API"),
    older("experimental-memory-mlock", Switch, "memory-mlock"),
    older("experimental-peer-skip-client-san-verification", Switch, "peer-skip-client-san-verification"),
    idle("experimental-set-member-localaddr", Switch, "false", LOCAL_ADDRESS),
    older("experimental-snapshot-catchup-entries", Count, "snapshot-catchup-entries"),
    idle("experimental-stop-grpc-service-on-defrag", Switch, "false", "defragmentation does not block requests"),
    idle("experimental-txn-mode-write-with-shared-buffer", Switch, "true", BBOLT),
    idle("experimental-wait-cluster-ready-timeout", Duration, "5s", "clients are served as soon as the cluster is ready"),
    // Flags that etcd accepts for compatibility with etcd 2.
    idle("cluster-active-size", Anything, "", ETCD_2),
    idle("cluster-remove-delay", Anything, "", ETCD_2),
    idle("cluster-sync-interval", Anything, "", ETCD_2),
    idle("config", Anything, "", ETCD_2),
    idle("force", Anything, "", ETCD_2),
    idle("max-result-buffer", Anything, "", ETCD_2),
    idle("max-retry-attempts", Anything, "", ETCD_2),
    idle("peer-heartbeat-interval", Anything, "", ETCD_2),
    idle("peer-election-timeout", Anything, "", ETCD_2),
    idle("retry-interval", Anything, "", ETCD_2),
    idle("snapshot", Anything, "", ETCD_2),
    idle("v", Anything, "", ETCD_2),
    idle("vv", Anything, "", ETCD_2),
    // Quorate's own.
    Flag { help: "file, or stderr, for the audit log: one JSON line per request, with its user", ..own("audit-log", "QUORATE_AUDIT_LOG") },
    Flag { default: "read", help: "web page at /ui: 'read', 'write' to allow changes, or 'off'", ..own("ui", "QUORATE_UI") },
    Flag { form: Duration, default: "0s", help: "how long to retain compacted history for 'quorate revert'; 0 disables", ..own("undo-retention", "QUORATE_UNDO_RETENTION") },
    Flag { form: Duration, default: "24h", help: "how often this member reads all its files to find and repair damage; 0 disables", ..own("scrub-interval", "QUORATE_SCRUB_INTERVAL") },
    Flag { form: Integer, default: "0", help: "memory that caches, queues and responses must fit in, such as 512MiB; 0 means the cgroup's limit, -1 no limit", ..own("memory-limit-bytes", "QUORATE_MEMORY_LIMIT_BYTES") }.counting(Unit::Bytes),
    Flag { form: Integer, default: "0", help: "the leader hands over to a healthy member with a higher number; can be negative", ..own("leader-priority", "QUORATE_LEADER_PRIORITY") },
    Flag { form: Duration, default: "1m", help: "how long a voter must be down before a replica takes its vote; 0 disables", ..own("replace-after", "QUORATE_REPLACE_AFTER") },
    Flag { help: "copy every write to s3://BUCKET/PREFIX, gs://, az:// or file:///; 'none' ends the archive", ..own("archive", "QUORATE_ARCHIVE") },
    Flag { form: Duration, default: "1s", help: "how often the leader sends new writes to the archive", ..own("archive-interval", "QUORATE_ARCHIVE_INTERVAL") },
    Flag { form: Duration, default: "30d", help: "how far back the archive can restore; 0 never deletes", ..own("archive-keep", "QUORATE_ARCHIVE_KEEP") },
    Flag { form: Switch, default: "false", help: "get the bucket's credentials from the cloud's instance metadata service", ..own("archive-machine-role", "QUORATE_ARCHIVE_MACHINE_ROLE") },
    Flag { help: "encrypt the archive with the keys in this file, from 'age-keygen'", ..own("archive-key-file", "QUORATE_ARCHIVE_KEY_FILE") },
    Flag { form: Switch, default: "false", help: "restore the archive if every voting member starts without data", ..own("archive-auto-restore", "QUORATE_ARCHIVE_AUTO_RESTORE") },
    Flag { form: Switch, default: "false", help: "found an empty cluster although the archive has data or cannot be written to; works once", ..own("archive-start-empty", "QUORATE_ARCHIVE_START_EMPTY") },
    Flag { help: "start although a restored cluster or the archive has newer data; takes the codes that the waiting member prints", ..own("keep-own-data", "QUORATE_KEEP_OWN_DATA") },
    Flag { form: Switch, default: "false", help: "replace the etcd member whose data is in --data-dir, keeping all its data", ..own("take-over-etcd", "QUORATE_TAKE_OVER_ETCD") },
    Flag { form: List, help: "peer URLs of a running cluster, which this member joins as a replica if it has no data", ..own("join", "QUORATE_JOIN") },
    Flag { form: Switch, default: "false", help: "admit members that use --join, if they have a peer certificate or know root's password", ..own("allow-join", "QUORATE_ALLOW_JOIN") },
    Flag { form: Duration, default: "24h", help: "with --allow-join: how long a replica can be silent before it is removed; 0 disables", ..own("remove-after", "QUORATE_REMOVE_AFTER") },
    Flag { help: "file with root's password: turns on authentication at the first start, and lets members without peer certificates join", ..own("root-password-file", "QUORATE_ROOT_PASSWORD_FILE") },
    Flag { form: Switch, default: "false", ..own("allow-unproven-join", "QUORATE_ALLOW_UNPROVEN_JOIN") },
    own("peer-dial", "QUORATE_PEER_DIAL"),
    own("nameserver", "QUORATE_NAMESERVER"),
]
};

/// The fields of `--config-file` that are inside a section, and their flags.
#[rustfmt::skip]
pub(super) const SECTIONS: &[(&str, &str)] = &[
    ("client-transport-security.cert-file", "cert-file"),
    ("client-transport-security.key-file", "key-file"),
    ("client-transport-security.client-cert-file", "client-cert-file"),
    ("client-transport-security.client-key-file", "client-key-file"),
    ("client-transport-security.client-cert-auth", "client-cert-auth"),
    ("client-transport-security.trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security.auto-tls", "auto-tls"),
    ("client-transport-security.allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security.allowed-hostname", "client-cert-allowed-hostname"),
    ("client-transport-security.skip-client-san-verification", "peer-skip-client-san-verification"),
    ("peer-transport-security.cert-file", "peer-cert-file"),
    ("peer-transport-security.key-file", "peer-key-file"),
    ("peer-transport-security.client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security.client-key-file", "peer-client-key-file"),
    ("peer-transport-security.client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security.auto-tls", "peer-auto-tls"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security.skip-client-san-verification", "peer-skip-client-san-verification"),
    ("socket-options.reuse-port", "socket-reuse-port"),
    ("socket-options.reuse-address", "socket-reuse-address"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    ("discovery-config.client.secure.insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
];

pub(super) fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

impl Flag {
    const fn counting(mut self, unit: Unit) -> Self {
        self.unit = Some(unit);
        self
    }

    pub(super) fn variable(&self) -> String {
        self.variable
            .map_or_else(|| self.etcd_variable(), str::to_owned)
    }

    /// The flag's variable in etcd's naming scheme: `ETCD_A_B` for `--a-b`. It also works for Quorate's own flags, but
    /// their `QUORATE_` variables take precedence.
    pub(super) fn etcd_variable(&self) -> String {
        format!("ETCD_{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// Whether this flag is specific to Quorate. A configuration file doesn't override such flags or their variables.
    pub(super) fn is_own(&self) -> bool {
        self.variable.is_some()
    }

    /// Whether the flag takes a value only after `=` on the command line.
    pub(super) fn is_switch(&self) -> bool {
        matches!(self.form, Form::Switch | Form::Anything)
    }

    fn is_default(&self, value: &str) -> bool {
        match self.form {
            Form::Duration => parse_duration(value) == parse_duration(self.default),
            _ => value == self.default,
        }
    }

    /// Interprets a value. `spelling` is the name that the user wrote: `--name` or `ETCD_NAME`.
    pub(super) fn accept(&self, spelling: &str, value: String) -> Result<Accepted, ConfigError> {
        // `checked` parses the other values itself, and gives more detailed errors.
        let is_checked_here = self.form == Form::Switch || self.kind != Kind::Works;
        let with_unit = || Some(self.unit?.count(&value)?.to_string());
        let value = match self.form.read(&value).or_else(with_unit) {
            Some(read) if is_checked_here || matches!(self.form, Form::Count | Form::Integer) => {
                read
            }
            None if is_checked_here => return Err(self.form.mismatch(spelling, &value)),
            _ => value,
        };
        let note = |why| Accepted::Note(format!("{spelling} has no effect: {why}"));
        match self.kind {
            Kind::Works => Ok(Accepted::Setting(self.name, value)),
            Kind::Idle(_) if self.is_default(&value) => Ok(Accepted::Nothing),
            Kind::Idle(why) => Ok(note(why)),
            Kind::Older(now) => match find(now) {
                Some(flag) => flag.accept(spelling, value),
                None => Ok(Accepted::Nothing),
            },
        }
    }
}

/// The result of interpreting a flag's value.
pub(super) enum Accepted {
    Setting(&'static str, String),
    /// A warning for the log.
    Note(String),
    Nothing,
}

impl Form {
    /// The normalized value, or `None` if it doesn't have this form.
    fn read(self, value: &str) -> Option<String> {
        let trimmed = value.trim();
        match self {
            Self::Text | Self::List | Self::Anything => Some(trimmed.to_owned()),
            Self::Switch => Some(parse_bool(trimmed)?.to_string()),
            Self::Count => Some(u64::try_from(parse_integer(trimmed)?).ok()?.to_string()),
            Self::Integer => Some(i64::try_from(parse_integer(trimmed)?).ok()?.to_string()),
            Self::Duration => {
                let unsigned = trimmed.strip_prefix('-').unwrap_or(trimmed);
                parse_duration(unsigned).is_ok().then(|| trimmed.to_owned())
            }
        }
    }

    /// The error for a malformed value, in Go's wording where possible.
    fn mismatch(self, spelling: &str, value: &str) -> ConfigError {
        let spelling = spelling.strip_prefix('-').unwrap_or(spelling);
        let what = match self {
            Self::Switch => {
                let sentence =
                    format!("invalid boolean value {value:?} for {spelling}: parse error");
                return ConfigError::usage(sentence);
            }
            Self::Count => "a non-negative whole number",
            Self::Integer => "a whole number",
            Self::Duration => "a duration such as 300ms or 1m30s",
            Self::Text | Self::List | Self::Anything => "text",
        };
        ConfigError::usage(format!(
            "invalid value {value:?} for {spelling}: not {what}"
        ))
    }
}

/// Parses a command-line switch. It is on if it has no value.
pub(super) fn switch(spelling: &str, value: Option<&str>) -> Result<bool, ConfigError> {
    let value = value.unwrap_or("true");
    parse_bool(value).ok_or_else(|| Form::Switch.mismatch(spelling, value))
}

/// Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}
