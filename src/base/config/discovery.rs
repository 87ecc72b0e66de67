//! The flags for DNS and token discovery, with which the initial members find each other if no flag lists them.

use super::error::ConfigError;
use super::given::Given;
use super::urls::parts;
use crate::tls::CertificateFiles;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    Dns(DnsDiscovery),
    Token(Box<TokenDiscovery>),
}

/// `--discovery-srv`: each initial member has an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsDiscovery {
    pub domain: String,
    /// Distinguishes several clusters in one domain. Can be empty.
    pub service_name: String,
    /// A name server to use instead of the system's.
    pub nameserver: Option<SocketAddr>,
}

/// `--discovery-token`: the initial members register with an existing etcd cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenDiscovery {
    pub token: String,
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    /// Whether endpoints without a scheme use TLS.
    pub is_secure: bool,
    /// The CAs that verify the endpoints. `None` uses the system's CAs.
    pub trusted_ca_file: Option<PathBuf>,
    /// The client certificate to present to the endpoints.
    pub certificate: Option<CertificateFiles>,
    /// Whether to accept any server certificate.
    pub skips_verification: bool,
    pub user: Option<DiscoveryUser>,
}

/// This member's credentials for the discovery cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct DiscoveryUser {
    pub name: String,
    pub password: String,
}

/// Shows only the name, to keep the password out of logs.
impl fmt::Debug for DiscoveryUser {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "DiscoveryUser({:?})", self.name)
    }
}

/// etcd's default.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the discovery flags. A restarting member doesn't use discovery, so mistakes in these flags only cause a
/// warning then.
pub(super) fn discovery(
    given: &mut Given,
    is_restart: bool,
) -> Result<Option<Discovery>, ConfigError> {
    if given.text_or("discovery-srv", "").is_empty()
        && !given.text_or("discovery-srv-name", "").is_empty()
    {
        given.note("--discovery-srv-name has no effect without --discovery-srv".to_owned());
    }
    match for_first_start(given) {
        Err(error) if is_restart => {
            given.note(format!(
                "ignoring the discovery settings because this member already has data: {error}"
            ));
            Ok(None)
        }
        discovery => discovery,
    }
}

/// As in etcd, only one method of finding the initial members can be configured, and all of its required flags must be
/// set.
fn for_first_start(given: &Given) -> Result<Option<Discovery>, ConfigError> {
    let text = |flag: &str| given.get(flag).unwrap_or("").trim().to_owned();
    let (domain, service_name) = (text("discovery-srv"), text("discovery-srv-name"));
    let token = text("discovery-token");
    let endpoints = text("discovery-endpoints");
    let endpoints: Vec<_> = parts(&endpoints).map(str::to_owned).collect();
    if token.is_empty() != endpoints.is_empty() {
        return Err(ConfigError::new(
            "both --discovery-token and --discovery-endpoints must be set",
        ));
    }
    // Reject the flag, because if it were ignored, each member would start a cluster of its own.
    if !text("discovery").is_empty() {
        return Err(ConfigError::new(format!(
            "{} is not supported: etcd has also removed v2 discovery",
            given.spelling("discovery")
        )));
    }
    let ways = [
        !text("initial-cluster").is_empty(),
        !domain.is_empty(),
        !token.is_empty(),
    ];
    if ways.into_iter().filter(|is_set| *is_set).count() > 1 {
        return Err(ConfigError::new(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        ));
    }
    if !domain.is_empty() {
        return Ok(Some(Discovery::Dns(DnsDiscovery {
            domain,
            service_name,
            nameserver: nameserver(&text("nameserver"))?,
        })));
    }
    if token.is_empty() {
        return Ok(None);
    }
    let file = |flag: &str| given.path(flag);
    let certificate = CertificateFiles::of_flags(file("discovery-cert"), file("discovery-key"));
    let certificate = certificate.map_err(ConfigError::new)?;
    let trusted_ca_file = file("discovery-cacert");
    let skips_verification = given.is_on("discovery-insecure-skip-tls-verify", false);
    // As in etcd's client, any TLS flag implies TLS.
    let is_secure = !given.is_on("discovery-insecure-transport", true)
        || skips_verification
        || certificate.is_some()
        || trusted_ca_file.is_some();
    let settings = TokenDiscovery {
        token,
        endpoints,
        dial_timeout: given
            .duration("discovery-dial-timeout")?
            .unwrap_or(DIAL_TIMEOUT),
        request_timeout: given
            .duration("discovery-request-timeout")?
            .unwrap_or(REQUEST_TIMEOUT),
        is_secure,
        trusted_ca_file,
        certificate,
        skips_verification,
        user: user(given)?,
    };
    Ok(Some(Discovery::Token(Box::new(settings))))
}

/// Also accepts `name:password`, like the client commands. A missing name or password is an error here, whereas etcd
/// continues unauthenticated.
fn user(given: &Given) -> Result<Option<DiscoveryUser>, ConfigError> {
    let name = given.text_or("discovery-user", "");
    let password = given.text_or("discovery-password", "");
    let (name, password) = match (name, password) {
        ("", "") => return Ok(None),
        ("", _) => {
            return Err(ConfigError::new(
                "--discovery-password requires --discovery-user",
            ));
        }
        (user, "") => user.split_once(':').ok_or_else(|| {
            ConfigError::new(
                "--discovery-user requires a password: use name:password or --discovery-password",
            )
        })?,
        both => both,
    };
    Ok(Some(DiscoveryUser {
        name: name.to_owned(),
        password: password.to_owned(),
    }))
}

fn nameserver(text: &str) -> Result<Option<SocketAddr>, ConfigError> {
    if text.is_empty() {
        return Ok(None);
    }
    let address = text.parse().map(Some);
    address.map_err(|_| ConfigError::invalid("nameserver", text, "expected IP:port"))
}
