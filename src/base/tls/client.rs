//! The client side of TLS, for connections between members and from the command-line tools.

use super::files::{Expiries, Files};
use super::handshake::run_handshake;
use super::hello::SplitHellos;
use super::live::Live;
use super::protocol;
use super::session::TlsSession;
use super::trust::{Rules, ServerVerifier, Trust};
use crate::config::{Allowed, CertificateFiles, TlsProtocol, TlsSettings};
use crate::env::network::{BoxFuture, Listener, Network, without_security};
use crate::env::{Stream, Worker};
use anyhow::Context;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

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

    fn paths(&self) -> Vec<PathBuf> {
        let pair = self.certificate.iter();
        let pair = pair.flat_map(|files| [files.cert.clone(), files.key.clone()]);
        let others = [&self.trusted_ca_file, &self.crl_file];
        pair.chain(others.into_iter().flatten().cloned()).collect()
    }

    fn make(&self, files: &Files, alpn: &[u8]) -> anyhow::Result<ClientConfig> {
        let provider = protocol::provider(&self.protocol);
        let trust = match &self.trusted_ca_file {
            _ if self.skips_verification => None,
            Some(file) => Some(Trust::of_file(files, file, &provider)?),
            None => Some(Trust::of_this_machine(&provider)?),
        };
        let trust = match (trust, &self.crl_file) {
            (Some(trust), Some(file)) => {
                let trust = trust.without(&files.revocation_lists(file)?);
                Some(trust.with_context(|| format!("cannot use {}", file.display()))?)
            }
            (trust, _) => trust,
        };
        let verifier = ServerVerifier::new(trust, Rules::of(&self.allowed)?, &provider);
        let config = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&protocol::versions(&self.protocol))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.certificate {
            None => config.with_no_client_auth(),
            Some(pair) => {
                config.with_client_cert_resolver(protocol::presented(files, pair, &provider)?)
            }
        };
        config.alpn_protocols = vec![alpn.to_vec()];
        Ok(config)
    }
}

/// A client's TLS configuration. Cheap to clone. The files are checked for changes before each connection.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<Live<ClientConfig>>,
    server_name: Option<String>,
    verifies: bool,
    hellos: Arc<SplitHellos>,
    /// Runs the CPU-heavy parts of handshakes.
    worker: Worker,
}

impl ClientTls {
    /// Doesn't read the files yet.
    pub fn new(settings: ClientTlsSettings, worker: Worker) -> Self {
        Self::offering(protocol::HTTP_2, settings, worker)
    }

    /// Like [`Self::new`], for a client that speaks HTTP/1.1 instead of gRPC.
    pub fn for_http1(settings: ClientTlsSettings, worker: Worker) -> Self {
        Self::offering(protocol::HTTP_1, settings, worker)
    }

    fn offering(alpn: &'static [u8], settings: ClientTlsSettings, worker: Worker) -> Self {
        let (paths, server_name) = (settings.paths(), settings.server_name.clone());
        let verifies = !settings.skips_verification;
        let what = "the certificates for outgoing connections";
        let config = Live::new(what, paths, move |files| settings.make(files, alpn));
        Self {
            config: Arc::new(config),
            server_name,
            verifies,
            hellos: Arc::default(),
            worker,
        }
    }

    /// When the certificates in use expire. This can read the disk.
    pub fn expiries(&self) -> Expiries {
        self.config.expiries()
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
        let config = self.config.clone();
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
        Ok(stream.secured(Box::new(TlsSession::new(connection))))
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
        self.tls.verifies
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
