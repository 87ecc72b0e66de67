//! Which certificates one end presents, and which it accepts.

use std::path::PathBuf;

/// The TLS settings for one port, and for this member's outgoing connections to that kind of port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    pub certificate: Option<CertificateFiles>,
    /// Presented instead of `certificate` when this member is the client.
    pub client_certificate: Option<CertificateFiles>,
    pub trusted_ca_file: Option<PathBuf>,
    pub crl_file: Option<PathBuf>,
    /// Whether a client certificate is required even without a CA file. If set, the certificate's common name is also
    /// used as the user name.
    pub client_cert_auth: bool,
    pub allowed: Allowed,
    /// Whether the member generates a self-signed certificate because none was given.
    pub makes_own: bool,
    /// The validity of the generated certificate, in years.
    pub own_valid_years: u32,
    /// Whether a peer can connect from an address that isn't in its certificate.
    pub skips_address_check: bool,
    pub protocol: TlsProtocol,
}

impl TlsSettings {
    /// Whether this port requires a certificate from its callers.
    pub fn checks_callers(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }

    /// Whether this port has a certificate to present.
    pub fn has_certificate(&self) -> bool {
        self.certificate.is_some() || self.makes_own
    }
}

/// Two PEM files: a chain that starts with the member's own certificate, and its unencrypted key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl CertificateFiles {
    /// Combines two flags, which must name both files or neither. If only one is given, the error has etcd's wording.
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

/// Which of the certificates that the CA has signed are accepted.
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
    /// The TLS 1.2 suites, by their Go names. Empty allows all. Suites that Quorate doesn't support are left out.
    pub cipher_suites: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersions {
    #[default]
    Both,
    Only12,
    Only13,
}
