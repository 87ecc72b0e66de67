//! The client side of TLS, for connections between members and from the command-line tools.

use super::admission::Admission;
use super::certificate::Purpose;
use super::credentials::{Credentials, Reliance};
use super::files::Expiries;
use super::handshake::run_handshake;
use super::hello::SplitHellos;
use super::live_trust::LiveTrust;
use super::protocol;
use super::record::RevocationRecord;
use super::session::TlsSession;
use super::settings::{Allowed, CertificateFiles, TlsProtocol, TlsSettings};
use super::trust::Trust;
use super::verifiers::{Rules, ServerVerifier};
use crate::env::network::{BoxFuture, Listener, Network, without_security};
use crate::env::{Stream, Worker};
use parking_lot::Mutex;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, Connection};
use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// How many different server certificates are remembered.
const SEEN_MAX: usize = 4096;

/// The CAs that a client trusts, and the certificate that it presents. By default, the system's CAs and no certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientTlsSettings {
    /// The CAs that verify servers. `None` uses the system's CAs.
    pub trusted_ca_file: Option<PathBuf>,
    pub certificate: Option<CertificateFiles>,
    /// `--insecure-skip-tls-verify`: accept any server certificate.
    pub skips_verification: bool,
    /// The name that the server's certificate must have, instead of the dialed host (`--discovery-srv`).
    pub server_name: Option<String>,
    pub crl_file: Option<PathBuf>,
    pub allowed: Allowed,
    pub protocol: TlsProtocol,
}

impl ClientTlsSettings {
    /// The settings for a member's outgoing connections. For example, it dials its peers with settings derived from
    /// those of its own peer port.
    pub fn of_member(settings: &TlsSettings) -> Self {
        let own = settings.client_certificate.as_ref();
        Self {
            trusted_ca_file: settings.trusted_ca_file.clone(),
            certificate: own.or(settings.certificate.as_ref()).cloned(),
            // As in etcd, skip verification because self-signed certificates prove nothing.
            skips_verification: settings.makes_own,
            server_name: None,
            crl_file: settings.crl_file.clone(),
            allowed: settings.allowed.clone(),
            protocol: settings.protocol.clone(),
        }
    }

    fn trust(&self) -> LiveTrust {
        let (authorities, lists) = (self.trusted_ca_file.clone(), self.crl_file.clone());
        LiveTrust::new(authorities, lists, None, RevocationRecord::default())
    }

    fn configure(
        &self,
        alpn: &[u8],
        own: Option<Arc<SingleCertAndKey>>,
        trust: Option<Arc<Trust>>,
    ) -> anyhow::Result<ClientConfig> {
        let provider = protocol::provider(&self.protocol);
        let verifier = ServerVerifier::new(trust, Rules::of(&self.allowed)?, &provider);
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&protocol::versions(&self.protocol))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match own {
            None => config.with_no_client_auth(),
            Some(own) => config.with_client_cert_resolver(own),
        };
        config.alpn_protocols = vec![alpn.to_vec()];
        Ok(config)
    }
}

/// A client's TLS configuration. Cheap to clone. The files are checked for changes before each connection.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<Credentials<ClientConfig>>,
    server_name: Option<String>,
    seen: Arc<Mutex<Seen>>,
    hellos: Arc<SplitHellos>,
    /// Runs the CPU-heavy parts of handshakes.
    worker: Worker,
}

/// The certificates that servers have presented.
#[derive(Default)]
struct Seen {
    hashes: HashSet<u64>,
    addresses: HashSet<u64>,
    renewals: u64,
}

impl Seen {
    fn note(&mut self, address: &str, certificate: &[u8]) {
        if self.hashes.len().max(self.addresses.len()) >= SEEN_MAX {
            self.hashes.clear();
            self.addresses.clear();
        }
        let is_known_address = !self.addresses.insert(xxh3_64(address.as_bytes()));
        let is_new = self
            .hashes
            .insert(xxh3_64(&[address.as_bytes(), certificate].concat()));
        self.renewals += u64::from(is_known_address && is_new);
    }
}

impl ClientTls {
    /// Doesn't read the files yet.
    pub fn new(settings: ClientTlsSettings, worker: Worker) -> Self {
        Self::trusting(settings.trust(), settings, worker)
    }

    /// Like [`Self::new`], for a client that shares its trust with a port.
    pub fn trusting(trust: LiveTrust, settings: ClientTlsSettings, worker: Worker) -> Self {
        Self::offering(protocol::HTTP_2, trust, settings, worker)
    }

    /// Like [`Self::new`], for a client that speaks HTTP/1.1 instead of gRPC.
    pub fn for_http1(settings: ClientTlsSettings, worker: Worker) -> Self {
        Self::offering(protocol::HTTP_1, settings.trust(), settings, worker)
    }

    fn offering(
        alpn: &'static [u8],
        trust: LiveTrust,
        settings: ClientTlsSettings,
        worker: Worker,
    ) -> Self {
        let server_name = settings.server_name.clone();
        let config = Credentials::new(
            "the certificates for outgoing connections",
            (settings.certificate.clone(), Purpose::Client),
            (!settings.skips_verification).then_some(trust),
            move |own, trust| settings.configure(alpn, own, trust),
        );
        Self {
            config: Arc::new(config),
            server_name,
            seen: Arc::default(),
            hellos: Arc::default(),
            worker,
        }
    }

    /// When the certificates in use expire. This can read the disk.
    pub fn expiries(&self, unix_ms: u64) -> Expiries {
        self.config.expiries(&[], unix_ms / 1000)
    }

    /// `None` unless this client's own certificate leads to its CA file.
    pub fn own_reliance(&self) -> Option<Reliance> {
        self.config.own_reliance()
    }

    /// `None` if servers aren't verified.
    pub fn trust(&self) -> Option<&LiveTrust> {
        self.config.trust.as_ref()
    }

    /// How often a server has presented another certificate than before.
    pub fn renewals_seen(&self) -> u64 {
        self.seen.lock().renewals
    }

    /// Why the files that are now on disk wouldn't work after a restart. This can read the disk.
    pub fn error_on_disk(&self, unix_ms: u64) -> Option<String> {
        self.config.error_on_disk(unix_ms)
    }

    /// Changes whenever changed files have been loaded.
    pub fn version(&self) -> u64 {
        self.config.version()
    }

    /// Checks that the certificate files are usable.
    pub fn check(&self) -> anyhow::Result<()> {
        self.config.current().map(|_| ())
    }

    /// Wraps a network so that it uses TLS for addresses that start with `tls://`.
    pub fn over(&self, network: Arc<dyn Network>) -> Arc<dyn Network> {
        Arc::new(SecureNetwork {
            network,
            tls: self.clone(),
        })
    }

    /// Performs the handshake on a stream that is connected to `address`, which is `host:port` or `unix:` and a path.
    pub async fn secure(&self, mut stream: Stream, address: &str) -> io::Result<Stream> {
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => host_of(address).to_owned(),
        };
        let unusable = |_| io::Error::other(format!("{name:?} is not a valid TLS server name"));
        let name = ServerName::try_from(name.clone()).map_err(unusable)?;
        let (config, since) = (self.config.clone(), UnixTime::now());
        let begin = move || {
            let config = config
                .current()
                .map_err(|error| io::Error::other(format!("{error:#}")))?;
            let connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
            Ok(Connection::Client(connection))
        };
        let (mut attempt, workers) = (self.hellos.begin(address), (&self.worker, &self.worker));
        let agreed = run_handshake(&mut stream, Vec::new(), begin, workers, attempt.is_split).await;
        attempt.has_succeeded = agreed.is_ok();
        let connection = agreed.map_err(|refusal| refusal.error)?;
        let Some(trust) = self.trust() else {
            return Ok(stream.secured(Box::new(TlsSession::new(connection))));
        };
        let presented = connection.peer_certificates().unwrap_or_default();
        let end = ("outgoing", address);
        let (admission, _) = Admission::new(trust, presented, Purpose::Server, since, end)?;
        if let Some(leaf) = presented.first() {
            self.seen.lock().note(address, leaf);
        }
        let admission = admission.holding(trust.follow(&self.worker));
        Ok(stream.secured(Box::new(TlsSession::new(connection).of(None, admission))))
    }
}

/// The name that a certificate must have for this address. For a Unix socket, that is the file name.
pub(super) fn host_of(address: &str) -> &str {
    let authority = match address.strip_prefix("unix:") {
        Some(path) => Path::new(path)
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or(path),
        None => address,
    };
    let host = authority
        .rsplit_once(':')
        .map_or(authority, |(host, _)| host);
    // An IPv6 zone is no part of the address in a certificate.
    host.strip_prefix('[')
        .and_then(|it| it.split(['%', ']']).next())
        .unwrap_or(host)
}

struct SecureNetwork {
    network: Arc<dyn Network>,
    tls: ClientTls,
}

impl Network for SecureNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        match without_security(address) {
            None => self.network.connect(address),
            Some(place) => Box::pin(async move {
                let stream = self.network.connect(place).await?;
                self.tls.secure(stream, place).await
            }),
        }
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.network.listen(address)
    }

    fn verify<'a>(&'a self, stream: Stream, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        match self.can_verify() {
            true => Box::pin(self.tls.secure(stream, address)),
            false => self.network.verify(stream, address),
        }
    }

    fn allow_guess(&self, address: &str) {
        self.network
            .allow_guess(without_security(address).unwrap_or(address));
    }

    fn can_verify(&self) -> bool {
        self.tls.trust().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expected_server_name_is_the_host_or_the_socket_file_name() {
        for (address, host) in [
            ("a.b:1", "a.b"),
            ("[::1]:2380", "::1"),
            ("unix:/run/etcd.sock", "etcd.sock"),
            ("unix:localhost:1", "localhost"),
        ] {
            assert_eq!(host_of(address), host);
        }
    }
}
