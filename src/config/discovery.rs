//! How founders find each other where no flag lists them: the flags of both kinds of discovery.

use super::error::ConfigError;
use super::given::Given;
use super::tls::CertificateFiles;
use super::urls::parts;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    Dns(DnsDiscovery),
    Token(Box<TokenDiscovery>),
}

/// `--discovery-srv`: each founder has an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsDiscovery {
    pub domain: String,
    /// Keeps apart several clusters of a domain; may be empty.
    pub service_name: String,
    /// Who is asked, instead of those that this machine asks.
    pub nameserver: Option<SocketAddr>,
}

/// `--discovery-token`: founders meet at an etcd that runs already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenDiscovery {
    pub token: String,
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    /// Whether an endpoint without a scheme is reached by TLS.
    pub is_secure: bool,
    /// CAs of the endpoints; none for those that this machine trusts.
    pub trusted_ca_file: Option<PathBuf>,
    /// Shown to them.
    pub certificate: Option<CertificateFiles>,
    /// Whether whoever answers is believed.
    pub skips_verification: bool,
    pub user: Option<DiscoveryUser>,
}

/// Who this member is where it meets the others.
#[derive(Clone, PartialEq, Eq)]
pub struct DiscoveryUser {
    pub name: String,
    pub password: String,
}

/// The name alone: secrets do not get into logs.
impl fmt::Debug for DiscoveryUser {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "DiscoveryUser({:?})", self.name)
    }
}

/// etcd's.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A restart discovers nothing, so it only warns about mistakes in these flags.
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

/// As in etcd, only one way to find the first members can be set, and it must be complete.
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
    // Without this, each member would start a cluster of its own.
    if !text("discovery").is_empty() {
        return Err(ConfigError::new(format!(
            "{} is not supported: etcd has also removed v2 discovery",
            given.said("discovery")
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
    // As for etcd's client: whoever says anything about TLS means it.
    let is_secure = !given.is_on("discovery-insecure-transport", true)
        || skips_verification
        || certificate.is_some()
        || trusted_ca_file.is_some();
    let meeting = TokenDiscovery {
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
    Ok(Some(Discovery::Token(Box::new(meeting))))
}

/// The password may be behind the name, as for the commands. etcd goes on as nobody where one of the two is missing.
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
