//! What the flags say of TLS: whose certificates a member shows, and whose it accepts.
//!
//! Clients and peers have the same flags, with `peer-` in front for the latter; versions and ciphers are for both. Only
//! what the words themselves say is checked here: the files are read by `tls`.

use super::error::ConfigError;
use super::given::Given;
use super::urls::{CheckedUrl, parts};
use crate::env::network::without_security;
use std::path::PathBuf;

/// One port's side of it, and what this member shows where it calls others of that kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    pub certificate: Option<CertificateFiles>,
    /// Shown instead where the member is the client.
    pub client_certificate: Option<CertificateFiles>,
    pub trusted_ca_file: Option<PathBuf>,
    pub crl_file: Option<PathBuf>,
    /// Whether a certificate is asked for even without a CA file, and its common name is a user's.
    pub client_cert_auth: bool,
    pub allowed: Allowed,
    /// Whether the member makes itself a certificate where it is given none.
    pub makes_own: bool,
    /// How many years that one is valid.
    pub own_valid_years: u32,
    /// Whether a peer's address need not be one of its certificate's.
    pub skips_address_check: bool,
    pub protocol: TlsProtocol,
}

/// In PEM: a chain, the member's own first, and its key without a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl CertificateFiles {
    /// What two flags say together: both files, or none.
    ///
    /// # Errors
    /// One of them is missing, in etcd's words.
    pub fn of_flags(cert: Option<PathBuf>, key: Option<PathBuf>) -> Result<Option<Self>, String> {
        match (cert, key) {
            (Some(cert), Some(key)) => Ok(Some(Self { cert, key })),
            (None, None) => Ok(None),
            (cert, key) => {
                let [cert, key] = [cert, key].map(|file| file.unwrap_or_default());
                Err(format!(
                    "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                    key.display(),
                    cert.display()
                ))
            }
        }
    }
}

/// Whose certificates are accepted of those that the CA signed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    #[default]
    Everybody,
    CommonNames(Vec<String>),
    HostNames(Vec<String>),
}

/// `--tls-min-version`, `--tls-max-version`, `--cipher-suites`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsProtocol {
    pub versions: TlsVersions,
    /// Names as Go has them, for TLS 1.2; empty for all. Those that Quorate lacks are not among them.
    pub cipher_suites: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersions {
    #[default]
    Both,
    Only12,
    Only13,
}

/// For clients and for peers.
pub(super) fn settings(given: &mut Given) -> Result<(TlsSettings, TlsSettings), ConfigError> {
    let protocol = protocol(given)?;
    let client = side(given, "", &protocol)?;
    let peer = side(given, "peer-", &protocol)?;
    if client.client_certificate.is_some() {
        given.note(
            "--client-cert-file has no effect: members never connect to a client port".to_owned(),
        );
    }
    Ok((client, peer))
}

fn side(given: &Given, side: &str, protocol: &TlsProtocol) -> Result<TlsSettings, ConfigError> {
    let file = |flag: &str| given.path(&format!("{side}{flag}"));
    let names = |flag: &str| {
        let text = given.text_or(flag, "");
        parts(text).map(str::to_owned).collect::<Vec<_>>()
    };
    let certificate = CertificateFiles::of_flags(file("cert-file"), file("key-file"));
    let certificate = certificate.map_err(ConfigError::new)?;
    let client_certificate = match (file("client-cert-file"), file("client-key-file")) {
        (Some(cert), Some(key)) => Some(CertificateFiles { cert, key }),
        (None, None) => None,
        (cert, key) => {
            let [cert, key] = [cert, key].map(|file| file.unwrap_or_default());
            return Err(ConfigError::new(format!(
                "ClientKeyFile and ClientCertFile must both be present or both absent: key: {}, \
                 cert: {}]",
                key.display(),
                cert.display()
            )));
        }
    };
    let (whose, crl_flag) = match side {
        "" => ("client-", "client-crl-file"),
        _ => (side, "peer-crl-file"),
    };
    let common_names = names(&format!("{whose}cert-allowed-cn"));
    let host_names = names(&format!("{whose}cert-allowed-hostname"));
    let allowed = match (common_names.is_empty(), host_names.is_empty()) {
        (true, true) => Allowed::Everybody,
        (false, true) => Allowed::CommonNames(common_names),
        (true, false) => Allowed::HostNames(host_names),
        (false, false) => {
            return Err(ConfigError::new(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={common_names:?}, \
                 hostnames={host_names:?})"
            )));
        }
    };
    let is_on = |flag: &str| given.is_on(&format!("{side}{flag}"), false);
    let makes_own = is_on("auto-tls") && certificate.is_none();
    let settings = TlsSettings {
        certificate,
        client_certificate,
        trusted_ca_file: file("trusted-ca-file"),
        crl_file: given.path(crl_flag),
        client_cert_auth: is_on("client-cert-auth"),
        allowed,
        makes_own,
        own_valid_years: own_valid_years(given, makes_own)?,
        skips_address_check: given.is_on("peer-skip-client-san-verification", false),
        protocol: protocol.clone(),
    };
    settings.check_own(side)?;
    Ok(settings)
}

impl TlsSettings {
    /// etcd's automatic certificates switch off, without a word, what else protects the port.
    fn check_own(&self, side: &str) -> Result<(), ConfigError> {
        let asks = self.client_cert_auth || self.trusted_ca_file.is_some();
        if self.makes_own && asks {
            return Err(ConfigError::new(format!(
                "--{side}auto-tls generates a self-signed certificate and cannot be combined \
                 with --{side}client-cert-auth or --{side}trusted-ca-file: provide a certificate \
                 with --{side}cert-file and --{side}key-file"
            )));
        }
        if let Some(flag) = self.choice(side).filter(|_| !asks) {
            return Err(ConfigError::new(format!(
                "{flag} has no effect unless certificates are required: add \
                 --{side}trusted-ca-file or --{side}client-cert-auth"
            )));
        }
        Ok(())
    }

    /// A flag that refuses some of those who have a certificate, if there is one.
    fn choice(&self, side: &str) -> Option<String> {
        let whose = if side.is_empty() { "client-" } else { side };
        if self.crl_file.is_some() {
            return Some(format!("--{whose}crl-file"));
        }
        let chooses = self.allowed != Allowed::Everybody;
        chooses.then(|| format!("--{whose}cert-allowed-cn or --{whose}cert-allowed-hostname"))
    }

    /// A flag that restricts who can connect, if there is one. The peers' CA also has a use when this member connects.
    fn guard(&self, side: &str) -> Option<String> {
        let guards = [
            (self.client_cert_auth, "client-cert-auth"),
            (
                side.is_empty() && self.trusted_ca_file.is_some(),
                "trusted-ca-file",
            ),
        ];
        let set = guards.into_iter().find(|(is_set, _)| *is_set);
        set.map(|(_, flag)| format!("--{side}{flag}"))
    }

    /// Whether there is something to show to those who connect.
    pub fn has_certificate(&self) -> bool {
        self.certificate.is_some() || self.makes_own
    }
}

/// The URLs on which a member listens.
pub(super) struct Listening<'u> {
    pub(super) client: &'u [CheckedUrl],
    /// HTTP alone.
    pub(super) client_http: &'u [CheckedUrl],
    pub(super) metrics: &'u [CheckedUrl],
    pub(super) peer: &'u [CheckedUrl],
    /// What clients are told.
    pub(super) advertised: &'u [CheckedUrl],
}

impl Listening<'_> {
    /// Whether URLs and certificates fit together: no port is open because of a word in another flag.
    pub(super) fn check(
        &self,
        client: &TlsSettings,
        peer: &TlsSettings,
        given: &mut Given,
    ) -> Result<(), ConfigError> {
        if let Some(url) = self
            .client
            .iter()
            .find(|url| self.client_http.contains(url))
        {
            return Err(ConfigError::new(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {}",
                url.text()
            )));
        }
        let secure = |urls: &[CheckedUrl]| urls.iter().find(|url| url.is_secure()).cloned();
        let clients = secure(self.client).or_else(|| secure(self.client_http));
        if !client.has_certificate() {
            if let Some(url) = clients {
                return Err(ConfigError::new(format!(
                    "TLS key/cert (--cert-file, --key-file) must be provided for client url {} with HTTPS scheme",
                    url.text()
                )));
            }
            if secure(self.metrics).is_some() {
                return Err(ConfigError::new(
                    "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
                ));
            }
        }
        if let Some(url) = secure(self.peer).filter(|_| !peer.has_certificate()) {
            let address = url.address();
            return Err(ConfigError::new(format!(
                "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
                without_security(&address).unwrap_or(&address)
            )));
        }
        // Peers' certificates are also shown to those that are called, which may have TLS already.
        let ports = [
            (
                client,
                "",
                "client",
                clients.or_else(|| secure(self.metrics)),
            ),
            (peer, "peer-", "peer", secure(self.peer)),
        ];
        for (settings, side, whose, url) in ports {
            if let Some(flag) = settings.guard(side).filter(|_| url.is_none()) {
                return Err(ConfigError::new(format!(
                    "{flag} would protect nothing: no URL in --listen-{whose}-urls uses https"
                )));
            }
            if settings.makes_own && url.is_none() {
                given.note(format!(
                    "--{side}auto-tls protects nothing: no URL in --listen-{whose}-urls uses https"
                ));
            }
            if settings.certificate.is_some() && given.is_on(&format!("{side}auto-tls"), false) {
                given.note(format!("ignoring {whose} auto TLS since certs given"));
            }
        }
        let is_plain = self.client.iter().any(|url| !url.is_secure());
        if !is_plain && self.advertised.iter().any(|url| !url.is_secure()) {
            given.note(
                "--advertise-client-urls has a URL without TLS, but --listen-client-urls only \
                 accepts TLS: clients that use that URL will fail"
                    .to_owned(),
            );
        }
        if is_plain && client.has_certificate() {
            given.note(
                "scheme is http or unix while key and cert files are present; ignoring key and cert files"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

fn own_valid_years(given: &Given, is_used: bool) -> Result<u32, ConfigError> {
    let flag = "self-signed-cert-validity";
    let text = given.text_or(flag, "1").trim();
    // As in etcd, 0 is refused only if a certificate has to be generated.
    let years = text
        .parse()
        .ok()
        .filter(|years| !is_used || (1..=1000).contains(years));
    years.ok_or_else(|| ConfigError::invalid(flag, text, "expected 1 to 1000 years"))
}

fn protocol(given: &mut Given) -> Result<TlsProtocol, ConfigError> {
    let version = |flag: &str, default| {
        let text = given.text_or(flag, default).trim();
        match text {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(2)),
            "TLS1.3" => Ok(Some(3)),
            _ => Err(ConfigError::new(format!(
                "unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)"
            ))),
        }
    };
    let least = version("tls-min-version", "TLS1.2")?;
    let most = version("tls-max-version", "")?;
    let versions = match (least, most) {
        (Some(3), Some(2)) => {
            return Err(ConfigError::new(
                "min version (TLS1.3) is greater than max version (TLS1.2)",
            ));
        }
        (Some(3), _) => TlsVersions::Only13,
        (_, Some(2)) => TlsVersions::Only12,
        _ => TlsVersions::Both,
    };
    let asked: Vec<_> = parts(given.text_or("cipher-suites", ""))
        .map(str::to_owned)
        .collect();
    if !asked.is_empty() && versions == TlsVersions::Only13 {
        return Err(ConfigError::new(
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ));
    }
    let mut known = Vec::new();
    for name in &asked {
        match suite(name) {
            Some(Suite::Known(name)) => known.push(name.to_owned()),
            Some(Suite::Weak) => {
                given.note(format!(
                    "--cipher-suites: ignoring {name} because it is too weak"
                ));
            }
            None => {
                return Err(ConfigError::new(format!(
                    "unexpected TLS cipher suite {name:?}"
                )));
            }
        }
    }
    if known.is_empty() && !asked.is_empty() {
        return Err(ConfigError::new(format!(
            "all cipher suites in --cipher-suites are too weak: {}",
            asked.join(", ")
        )));
    }
    Ok(TlsProtocol {
        versions,
        cipher_suites: known,
    })
}

enum Suite {
    /// By its full name.
    Known(&'static str),
    /// Go has it; it lacks forward secrecy or authenticated encryption.
    Weak,
}

/// Those of TLS 1.2 that Quorate speaks, and of TLS 1.3, which are taken in the same list and choose themselves.
const SUITES: &[&str] = &[
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
];
const WEAK_SUITES: &[&str] = &[
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

fn suite(name: &str) -> Option<Suite> {
    // Go's older names for the last kind lack the hash.
    let is_named = |known: &&&str| {
        **known == name
            || (name.ends_with("_POLY1305") && known.strip_suffix("_SHA256") == Some(name))
    };
    if let Some(known) = SUITES.iter().find(is_named) {
        return Some(Suite::Known(known));
    }
    WEAK_SUITES.contains(&name).then_some(Suite::Weak)
}
