//! The TLS flags: which certificates a member presents, and which it accepts.
//!
//! The client and peer ports have the same flags, prefixed with `peer-` for peers. Versions and ciphers apply to both.
//! Only the flag values are checked here. The `tls` module reads the files.

use super::error::ConfigError;
use super::given::Given;
use super::urls::{CheckedUrl, parts};
use crate::env::network::without_security;
use crate::tls::{Allowed, CertificateFiles, TlsProtocol, TlsSettings, TlsVersions};

/// Returns the settings for clients and for peers.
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
    let (role, crl_flag) = match side {
        "" => ("client-", "client-crl-file"),
        _ => (side, "peer-crl-file"),
    };
    let common_names = names(&format!("{role}cert-allowed-cn"));
    let host_names = names(&format!("{role}cert-allowed-hostname"));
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
    /// Rejects restrictions that would have no effect, such as `--client-cert-auth` with `--auto-tls`. etcd accepts
    /// that combination, and silently disables the restriction.
    fn check_own(&self, side: &str) -> Result<(), ConfigError> {
        let asks = self.checks_callers();
        if self.makes_own && asks {
            return Err(ConfigError::new(format!(
                "--{side}auto-tls generates a self-signed certificate and cannot be combined \
                 with --{side}client-cert-auth or --{side}trusted-ca-file: provide a certificate \
                 with --{side}cert-file and --{side}key-file"
            )));
        }
        if let Some(flag) = self.filter_flag(side).filter(|_| !asks) {
            return Err(ConfigError::new(format!(
                "{flag} has no effect unless certificates are required: add \
                 --{side}trusted-ca-file or --{side}client-cert-auth"
            )));
        }
        Ok(())
    }

    /// A flag that rejects some valid certificates, if one is set.
    fn filter_flag(&self, side: &str) -> Option<String> {
        let role = if side.is_empty() { "client-" } else { side };
        if self.crl_file.is_some() {
            return Some(format!("--{role}crl-file"));
        }
        let chooses = self.allowed != Allowed::Everybody;
        chooses.then(|| format!("--{role}cert-allowed-cn or --{role}cert-allowed-hostname"))
    }

    /// A flag that restricts who can connect, if one is set. The peer CA file doesn't count, because it may be set only
    /// for this member's outgoing connections.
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
}

/// The URLs on which a member listens.
pub(super) struct Listening<'u> {
    pub(super) client: &'u [CheckedUrl],
    /// Client URLs that serve only HTTP.
    pub(super) client_http: &'u [CheckedUrl],
    pub(super) metrics: &'u [CheckedUrl],
    pub(super) peer: &'u [CheckedUrl],
    /// The advertised client URLs.
    pub(super) advertised: &'u [CheckedUrl],
}

impl Listening<'_> {
    /// Checks that the URLs and certificates are consistent, so that one flag can't silently leave a port unprotected.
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
        // A certificate without an https URL isn't an error, because the peer certificate is also presented on outgoing
        // connections, to peers that might already use TLS.
        let ports = [
            (
                client,
                "",
                "client",
                clients.or_else(|| secure(self.metrics)),
            ),
            (peer, "peer-", "peer", secure(self.peer)),
        ];
        for (settings, side, role, url) in ports {
            if let Some(flag) = settings.guard(side).filter(|_| url.is_none()) {
                return Err(ConfigError::new(format!(
                    "{flag} would protect nothing: no URL in --listen-{role}-urls uses https"
                )));
            }
            if settings.makes_own && url.is_none() {
                given.note(format!(
                    "--{side}auto-tls protects nothing: no URL in --listen-{role}-urls uses https"
                ));
            }
            if settings.certificate.is_some() && given.is_on(&format!("{side}auto-tls"), false) {
                given.note(format!("ignoring {role} auto TLS since certs given"));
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
    // As in etcd, a validity of 0 years is rejected only if a certificate has to be generated.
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
    /// A supported suite, by its full name.
    Known(&'static str),
    /// Go supports it, but it lacks forward secrecy or authenticated encryption.
    Weak,
}

/// The supported TLS 1.2 suites. The TLS 1.3 suites are accepted in the same list, but are always enabled.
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
    // Go's older names for the ChaCha20 suites omit the hash.
    let is_named = |known: &&&str| {
        **known == name
            || (name.ends_with("_POLY1305") && known.strip_suffix("_SHA256") == Some(name))
    };
    if let Some(known) = SUITES.iter().find(is_named) {
        return Some(Suite::Known(known));
    }
    WEAK_SUITES.contains(&name).then_some(Suite::Weak)
}
