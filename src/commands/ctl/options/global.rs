//! The flags that every command takes, and their environment variables.

use crate::go;
use clap::Args;
use quorate_base::config::{inside_quotes, parse_size};
use quorate_client as client;
use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::time::Duration;

const ENDPOINT: &str = "127.0.0.1:2379";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args, Clone, Debug)]
pub struct Global {
    /// gRPC endpoints
    #[arg(long, global = true, default_value = ENDPOINT)]
    #[arg(value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Also use the members that join later, and stop using those that are removed
    #[arg(long, global = true)]
    pub(crate) follow_members: bool,
    /// Set the output format
    #[arg(short = 'w', long, global = true, default_value = "simple")]
    pub(crate) write_out: String,
    /// Print byte strings as hex encoded strings
    #[arg(long, global = true)]
    pub(crate) hex: bool,
    /// Dial timeout for client connections
    #[arg(long, global = true, default_value = "2s")]
    #[arg(value_parser = go::parse_duration)]
    pub(crate) dial_timeout: Duration,
    /// Timeout for short running command (excluding dial timeout; 5s by default)
    #[arg(long, global = true, value_parser = go::parse_duration)]
    pub command_timeout: Option<Duration>,
    /// Largest request to send, in bytes or as a size such as 4MiB (0 means no limit)
    #[arg(long, global = true, default_value = "0", value_parser = parse_size)]
    pub(crate) max_request_bytes: usize,
    /// Largest response to accept, in bytes or as a size such as 4MiB (0 means no limit)
    #[arg(long, global = true, default_value = "0", value_parser = parse_size)]
    pub(crate) max_recv_bytes: usize,
    /// Disable transport security for client connections; =false requires TLS for every endpoint
    #[arg(long, global = true, default_value = "true")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(action = clap::ArgAction::Set, value_parser = go::parse_bool)]
    pub(crate) insecure_transport: bool,
    /// Skip server certificate verification (insecure: any server is trusted)
    #[arg(long, global = true)]
    pub(crate) insecure_skip_tls_verify: bool,
    /// Verify certificates of TLS-enabled secure servers using this CA bundle
    #[arg(long, global = true)]
    pub cacert: Option<String>,
    /// Identify secure client using this TLS certificate file
    #[arg(long, global = true)]
    pub cert: Option<String>,
    /// Identify secure client using this TLS key file
    #[arg(long, global = true)]
    pub key: Option<String>,
    /// Accepted for compatibility with etcdctl
    #[arg(long, global = true, default_value = "2s", value_parser = go::parse_duration, hide = true)]
    pub(crate) keepalive_time: Duration,
    /// Accepted for compatibility with etcdctl
    #[arg(long, global = true, default_value = "6s", value_parser = go::parse_duration, hide = true)]
    pub(crate) keepalive_timeout: Duration,
    /// Accepted for compatibility with etcdctl
    #[arg(long, global = true, hide = true)]
    pub(crate) debug: bool,
    /// username[:password] for authentication (prompt if password is not supplied)
    #[arg(long, global = true, default_value = "", hide_default_value = true)]
    pub(crate) user: String,
    /// Password for authentication (--user must then be just the name)
    #[arg(long, global = true, default_value = "", hide_default_value = true)]
    pub(crate) password: String,
    /// JWT token used for authentication, instead of --user and --password
    #[arg(long, global = true, default_value = "", hide_default_value = true)]
    pub(crate) auth_jwt_token: String,
    /// Domain name to query for SRV records describing cluster endpoints
    #[arg(
        short = 'd',
        long,
        global = true,
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) discovery_srv: String,
    /// Service name to query when using DNS discovery
    #[arg(long, global = true, default_value = "", hide_default_value = true)]
    pub(crate) discovery_srv_name: String,
    /// Accept insecure SRV records; =false also requires certificates to be valid for the domain
    #[arg(long, global = true, default_value = "true")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(action = clap::ArgAction::Set, value_parser = go::parse_bool)]
    pub(crate) insecure_discovery: bool,
    /// Name server for SRV lookups, as IP:PORT, instead of the system's
    #[arg(long, global = true, hide = true)]
    pub(crate) nameserver: Option<SocketAddr>,
}

impl Global {
    /// The timeout of a call, including all retries.
    pub(crate) fn timeout(&self) -> Duration {
        self.command_timeout.unwrap_or(COMMAND_TIMEOUT)
    }

    pub fn has_default_endpoint(&self) -> bool {
        self.endpoints == [ENDPOINT]
    }

    /// The error message for the first invalid endpoint, if there is one.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.endpoints.iter().find_map(|endpoint| {
            let why = client::address(endpoint).err()?;
            Some(format!("invalid endpoint {endpoint:?}: {why}"))
        })
    }

    /// Trims whitespace and drops empty endpoints. If none are left, uses the default.
    pub(crate) fn tidy_endpoints(&mut self) {
        for endpoint in &mut self.endpoints {
            *endpoint = endpoint.trim().to_owned();
        }
        self.endpoints.retain(|endpoint| !endpoint.is_empty());
        if self.endpoints.is_empty() {
            self.endpoints.push(ENDPOINT.to_owned());
        }
    }
}

/// The global flags; each `--a-b` is also `ETCDCTL_A_B`.
const VARIABLES: &[&str] = &[
    "endpoints",
    "write-out",
    "hex",
    "dial-timeout",
    "command-timeout",
    "debug",
    "insecure-transport",
    "insecure-discovery",
    "insecure-skip-tls-verify",
    "keepalive-time",
    "keepalive-timeout",
    "max-request-bytes",
    "max-recv-bytes",
    "cacert",
    "cert",
    "key",
    "user",
    "password",
    "auth-jwt-token",
    "discovery-srv",
    "discovery-srv-name",
];

/// Prepends flags from the `ETCDCTL_*` variables to the command line. An explicit flag overrides its variable. As in
/// etcdctl, an empty variable counts as unset.
pub fn with_environment(
    arguments: &[OsString],
    variable: impl Fn(&str) -> Option<OsString>,
) -> Vec<OsString> {
    // An explicit `--endpoints` also overrides the variable for discovery, which would otherwise replace those
    // endpoints.
    let is_overridden = |flag: &str| {
        is_explicit(arguments, flag)
            || (flag == "discovery-srv" && is_explicit(arguments, "endpoints"))
    };
    let mut all = vec![OsString::from("quorate")];
    for flag in VARIABLES {
        let name = format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"));
        let value = variable(&name).map(|value| normalize(flag, value));
        let value = value.filter(|value| !value.is_empty());
        // Skip the variable if the flag is given, because the values of a repeatable flag would accumulate.
        if let Some(value) = value
            && !is_overridden(flag)
        {
            let mut word = OsString::from(format!("--{flag}="));
            word.push(OsStr::new(&value));
            all.push(word);
        }
    }
    all.extend(arguments.iter().cloned());
    all
}

/// Whether `--flag` is on the command line.
pub(crate) fn is_explicit(arguments: &[OsString], flag: &str) -> bool {
    let flag = format!("--{flag}");
    let words = arguments.iter().take_while(|word| *word != "--");
    words.filter_map(|word| word.to_str()).any(|word| {
        word.strip_prefix(&flag)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('='))
    })
}

/// Accepts what people write in an env file: quotes around a value, and seconds without a unit.
fn normalize(flag: &str, value: OsString) -> OsString {
    // Quotes can be part of a password.
    let Some(text) = value.to_str().filter(|_| flag != "password") else {
        return value;
    };
    let text = inside_quotes(text).unwrap_or(text);
    let is_duration = flag.ends_with("-timeout") || flag.ends_with("-time");
    match is_duration && text.trim().parse::<f64>().is_ok() {
        true => format!("{}s", text.trim()).into(),
        false => text.into(),
    }
}
