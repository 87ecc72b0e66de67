//! The side that connects: members to each other, and the commands to a member.

use super::files::Files;
use super::handshake::shake_hands;
use super::live::Live;
use super::protocol;
use super::session::TlsSession;
use super::trust::{Rules, ServerVerifier, Trust};
use crate::config::{Allowed, CertificateFiles, TlsProtocol, TlsSettings};
use crate::env::network::{BoxFuture, Listener, Network, without_security};
use crate::env::{Stream, Worker};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Whom a client trusts, and what it shows. By default whom this machine trusts, and nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientTlsSettings {
    /// CAs of the servers; none for those that this machine trusts.
    pub trusted_ca_file: Option<PathBuf>,
    pub certificate: Option<CertificateFiles>,
    /// `--insecure-skip-tls-verify`: whoever answers is believed.
    pub skips_verification: bool,
    /// What the server's certificate must be for, instead of the host that is dialled (`--discovery-srv`).
    pub server_name: Option<String>,
    pub crl_file: Option<PathBuf>,
    pub allowed: Allowed,
    pub protocol: TlsProtocol,
}

impl ClientTlsSettings {
    /// What a member shows to those whom it calls, by the settings of the port on which they call it.
    pub fn of_member(settings: &TlsSettings) -> Self {
        let own = settings.client_certificate.as_ref();
        Self {
            trusted_ca_file: settings.trusted_ca_file.clone(),
            certificate: own.or(settings.certificate.as_ref()).cloned(),
            // As in etcd: certificates that the members made themselves prove nothing.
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
            Some(file) => Some(Trust::of(files.certificates(file)?, &provider)?),
            None => Some(Trust::of_this_machine(&provider)?),
        };
        let trust = match (trust, &self.crl_file) {
            (Some(trust), Some(file)) => Some(trust.without(&files.revocation_lists(file)?)?),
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
                config.with_client_cert_resolver(protocol::shown(files, pair, &provider)?)
            }
        };
        config.alpn_protocols = vec![alpn.to_vec()];
        Ok(config)
    }
}

/// What a client needs to speak TLS. Cheap to clone. The files are looked at before each connection.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<Live<ClientConfig>>,
    server_name: Option<String>,
    /// For what takes a processor long.
    worker: Worker,
}

impl ClientTls {
    /// Reads nothing yet.
    pub fn new(settings: ClientTlsSettings, worker: Worker) -> Self {
        Self::offering(protocol::HTTP_2, settings, worker)
    }

    /// Like [`Self::new`], for a client that speaks HTTP/1.1 instead of gRPC.
    pub(crate) fn for_http1(settings: ClientTlsSettings, worker: Worker) -> Self {
        Self::offering(protocol::HTTP_1, settings, worker)
    }

    fn offering(alpn: &'static [u8], settings: ClientTlsSettings, worker: Worker) -> Self {
        let (paths, server_name) = (settings.paths(), settings.server_name.clone());
        let what = "the certificates for outgoing connections";
        let config = Live::new(what, paths, move |files| settings.make(files, alpn));
        Self {
            config: Arc::new(config),
            server_name,
            worker,
        }
    }

    /// # Errors
    /// The files cannot be used, and why.
    pub fn check(&self) -> anyhow::Result<()> {
        self.config.current().map(|_| ())
    }

    /// The same network, and those of its addresses that begin with `tls:` are reached so.
    pub fn over(&self, network: Arc<dyn Network>) -> Arc<dyn Network> {
        Arc::new(SecureNetwork {
            network,
            tls: self.clone(),
        })
    }

    /// Speaks TLS on a stream that leads to this address, `host:port` or `unix:` and a path.
    ///
    /// # Errors
    /// The network's, or why the two ends do not trust each other.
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
        let agreed =
            shake_hands(&mut stream, Vec::new(), begin, (&self.worker, &self.worker)).await;
        let connection = agreed.map_err(|refusal| refusal.error)?;
        Ok(stream.secured(Box::new(TlsSession::new(connection))))
    }
}

/// What a certificate must be for. A socket's name is that of its file.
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
    host.trim_start_matches('[').trim_end_matches(']')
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_for_a_host_or_a_socket() {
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
