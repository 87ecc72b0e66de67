//! The server side of TLS: a port's certificate, and which clients it accepts.

use super::admitted::{Admitted, Holder, Usage, Visit};
use super::caller_address::AddressCheck;
use super::certificate::Certificate;
use super::client::host_of;
use super::files::{Expiries, Files};
use super::handshake::{Refusal, run_handshake, server_name};
use super::live::Live;
use super::protocol;
use super::session::TlsSession;
use super::trust::{ClientVerifier, Rules, Trust};
use crate::config::TlsSettings;
use crate::env::{Stream, Worker};
use anyhow::Context;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{Connection, HandshakeKind, ServerConfig, ServerConnection};
use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Duration;
use tokio::time::Instant;

/// The interval before the same rejection of the same host is logged again, and the number of rejections to remember.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);
const LOGGED_MAX: usize = 256;

/// Who connects to a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    Clients,
    Peers,
}

impl Callers {
    fn endpoint(self) -> &'static str {
        match self {
            Self::Clients => "client",
            Self::Peers => "peer",
        }
    }
}

/// A port's TLS configuration. Cheap to clone. The files are checked for changes before each connection.
#[derive(Clone)]
pub struct ServerTls(Arc<Shared>);

struct Shared {
    callers: Callers,
    settings: TlsSettings,
    port: Arc<Live<Port>>,
    /// Workers for the CPU-heavy parts of handshakes. The last worker finishes the handshakes that the other workers
    /// start. If thousands of clients connect at once, the earliest handshakes then finish early, instead of all
    /// finishing late.
    workers: Vec<Worker>,
    turn: AtomicUsize,
    address_check: AddressCheck,
    admitted: Admitted,
    /// When each combination of host and error was last logged.
    logged: Mutex<HashMap<String, Instant>>,
}

/// The configuration that is built from the files.
struct Port {
    config: Arc<ServerConfig>,
    /// `None` if client certificates aren't requested.
    verifier: Option<Arc<ClientVerifier>>,
    /// See [`ServerTls::old_authorities`].
    old_authorities: Vec<Vec<u8>>,
    own_issuer: Vec<u8>,
}

impl ServerTls {
    /// Doesn't read the files yet. One worker is enough, but with two or more, handshakes that have already started are
    /// finished first under load.
    pub fn new(settings: TlsSettings, callers: Callers, workers: Vec<Worker>) -> Self {
        let what = match callers {
            Callers::Clients => "the certificates for the client port",
            Callers::Peers => "the certificates for the peer port",
        };
        let read = settings.clone();
        let make = move |files: &Files| Port::make(&read, callers, files);
        Self(Arc::new(Shared {
            callers,
            port: Arc::new(Live::new(what, paths(&settings), make)),
            settings,
            workers,
            turn: AtomicUsize::new(0),
            address_check: AddressCheck::default(),
            admitted: Admitted::default(),
            logged: Mutex::default(),
        }))
    }

    /// The workers that start and finish the next handshake.
    fn workers(&self) -> io::Result<(&Worker, &Worker)> {
        let none = || io::Error::other("no TLS thread is available");
        let (finishing, beginning) = self.0.workers.split_last().ok_or_else(none)?;
        let turn = self.0.turn.fetch_add(1, Ordering::Relaxed);
        let turn = turn.checked_rem(beginning.len()).unwrap_or(0);
        Ok((beginning.get(turn).unwrap_or(finishing), finishing))
    }

    /// When the certificates in use expire. This can read the disk.
    pub fn expiries(&self) -> Expiries {
        self.0.port.expiries()
    }

    /// Why the files that are now on disk wouldn't work after a restart. This can read the disk.
    pub fn error_on_disk(&self, unix_ms: u64) -> Option<String> {
        self.0.port.error_on_disk(unix_ms)
    }

    /// The subjects, in DER, of the CAs that are still trusted although there is a newer one.
    pub fn old_authorities(&self) -> Vec<Vec<u8>> {
        self.0
            .port
            .latest()
            .map(|it| it.old_authorities.clone())
            .unwrap_or_default()
    }

    /// The subject of the CA that has issued this port's certificate, in DER.
    pub fn own_issuer(&self) -> Vec<u8> {
        self.0
            .port
            .latest()
            .map(|it| it.own_issuer.clone())
            .unwrap_or_default()
    }

    /// The clients that are connected with a certificate, or were within about a day. Those whose certificate has since
    /// been revoked are left out.
    pub fn holders(&self) -> Vec<(Holder, Usage)> {
        let verifier = self.0.port.latest().and_then(|it| it.verifier.clone());
        let mut holders = self.0.admitted.recent();
        holders.retain(|(it, _)| {
            verifier
                .as_ref()
                .is_none_or(|verifier| !verifier.has_revoked(&it.issuer, &it.serial))
        });
        holders
    }

    /// Checks that the certificate files are usable.
    pub fn check(&self) -> anyhow::Result<()> {
        self.0.port.current().map(|_| ())
    }

    /// Performs the handshake with a new connection. `first` holds the bytes that were already read. Logs the reason
    /// and returns `None` if the connection is rejected.
    pub(super) async fn accept(&self, mut stream: Stream, first: Vec<u8>) -> Option<Stream> {
        let remote = stream.peer().to_owned();
        match self.negotiate(&mut stream, first).await {
            Ok(session) => Some(stream.secured(Box::new(session))),
            Err(refusal) => {
                self.log_rejection(&remote, &refusal);
                None
            }
        }
    }

    async fn negotiate(&self, stream: &mut Stream, first: Vec<u8>) -> Result<TlsSession, Refusal> {
        let workers = self.workers()?;
        let port = &self.0.port;
        let (version, since) = (port.version(), UnixTime::now());
        let live = port.clone();
        let begin = move || {
            let port = live
                .current()
                .map_err(|error| io::Error::other(format!("{error:#}")))?;
            let connection =
                ServerConnection::new(port.config.clone()).map_err(io::Error::other)?;
            Ok(Connection::Server(connection))
        };
        let connection = run_handshake(stream, first, begin, workers, true).await?;
        let presented = connection.peer_certificates().unwrap_or_default().to_vec();
        let Some(certificate) = presented.first() else {
            return Ok(TlsSession::new(connection));
        };
        let server_name = server_name(&connection);
        let refuse = |error| Refusal { error, server_name };
        if connection.handshake_kind() == Some(HandshakeKind::Resumed) {
            // A resumed session presents no certificate, so check the original one against the current trust settings.
            let (live, presented) = (port.clone(), presented.clone());
            let judge = move || {
                live.current()
                    .is_ok_and(|port| port.admits(&presented, since))
            };
            if !workers.1.run(judge).await.unwrap_or(false) {
                return Err(refuse(io::Error::other(
                    "TLS session not resumed: its certificate is no longer trusted",
                )));
            }
        }
        let certificate = match Certificate::read(certificate) {
            Ok(certificate) => certificate,
            Err(error) => return Err(refuse(io::Error::other(error))),
        };
        if self.0.callers == Callers::Peers
            && !self.0.settings.skips_address_check
            && let Err(error) = self
                .0
                .address_check
                .check(stream.peer(), &certificate)
                .await
        {
            return Err(refuse(io::Error::other(error)));
        }
        let visit = self.0.admitted.enter(Holder {
            issuer: certificate.issuer,
            serial: certificate.serial,
            common_name: certificate.common_name.clone().unwrap_or_default(),
            host: host_of(stream.peer()).to_owned(),
        });
        let is_user = self.0.callers == Callers::Clients && self.0.settings.client_cert_auth;
        let name = certificate
            .common_name
            .filter(|name| is_user && !name.is_empty());
        let mut admission = Admission {
            port: port.clone(),
            callers: self.0.callers,
            visit,
            reader: port.listen(),
            version,
            presented,
            since,
        };
        let check_trust = Box::new(move |waker: &Waker| admission.check_still_trusted(waker));
        Ok(TlsSession::new(connection).of(name, check_trust))
    }

    /// Reloads the certificate files in the background if they have changed. `Admission` then verifies existing
    /// connections against the new files.
    pub(super) fn reload(&self) {
        if let Ok((_, worker)) = self.workers() {
            let port = self.0.port.clone();
            worker.post(move || drop(port.current()));
        }
    }

    fn log_rejection(&self, remote: &str, refusal: &Refusal) {
        let endpoint = self.0.callers.endpoint();
        let (error, name) = (&refusal.error, refusal.server_name.as_deref().unwrap_or(""));
        let hung_up = matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::BrokenPipe
        );
        match hung_up || !self.should_warn(remote, error) {
            true => tracing::debug!(
                "remote-addr" = remote, "server-name" = name, %error, "rejected connection on {endpoint} endpoint"
            ),
            false => tracing::warn!(
                "remote-addr" = remote, "server-name" = name, %error, "rejected connection on {endpoint} endpoint"
            ),
        }
    }

    /// Returns `false` if the same rejection of this host was logged recently. Rejected clients retry immediately and
    /// indefinitely, which would flood the log.
    fn should_warn(&self, remote: &str, error: &io::Error) -> bool {
        let host = remote.rsplit_once(':').map_or(remote, |(host, _)| host);
        let (what, now) = (format!("{host} {error}"), Instant::now());
        let mut logged = self.0.logged.lock();
        if logged
            .get(&what)
            .is_some_and(|before| now - *before < REMINDER_INTERVAL)
        {
            return false;
        }
        if logged.len() >= LOGGED_MAX {
            logged.clear();
        }
        logged.insert(what, now);
        true
    }

    /// Logs why a plaintext connection is rejected. The connection is closed without a response.
    pub(super) fn refuse_plain(&self, stream: &Stream) {
        let error = io::Error::other(
            "tls: first record does not look like a TLS handshake (this port only serves https)",
        );
        self.log_rejection(stream.peer(), &error.into());
    }
}

/// The certificate chain with which a connection was accepted. After a CA or revocation list changes, it is verified
/// again, even if the connection is idle.
struct Admission {
    port: Arc<Live<Port>>,
    callers: Callers,
    visit: Visit,
    reader: Arc<AtomicWaker>,
    /// The version of the configuration that last verified the chain.
    version: u64,
    presented: Vec<CertificateDer<'static>>,
    /// When the connection was accepted. The chain is always verified as of this time, so a certificate that expires
    /// later doesn't close the connection.
    since: UnixTime,
}

impl Admission {
    /// Fails with `PermissionDenied` if the connection's certificate is no longer trusted.
    fn check_still_trusted(&mut self, waker: &Waker) -> io::Result<()> {
        self.reader.register(waker);
        let version = self.port.version();
        if version == self.version {
            return Ok(());
        }
        let port = self.port.latest();
        if port.is_some_and(|port| !port.admits(&self.presented, self.since)) {
            let Holder {
                common_name, host, ..
            } = &self.visit.holder;
            tracing::warn!(
                endpoint = self.callers.endpoint(),
                "remote-addr" = host,
                "common-name" = common_name,
                "closed connection whose certificate is no longer trusted"
            );
            let why = "the certificate is no longer trusted";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        self.version = version;
        Ok(())
    }
}

fn paths(settings: &TlsSettings) -> Vec<PathBuf> {
    let pair = settings.certificate.iter();
    let pair = pair.flat_map(|files| [files.cert.clone(), files.key.clone()]);
    let others = [&settings.trusted_ca_file, &settings.crl_file];
    pair.chain(others.into_iter().flatten().cloned()).collect()
}

impl Port {
    fn make(settings: &TlsSettings, callers: Callers, files: &Files) -> anyhow::Result<Self> {
        let provider = protocol::provider(&settings.protocol);
        let pair = settings.certificate.as_ref();
        let pair = pair.context("there is no certificate for this port")?;
        let presented = protocol::presented(files, pair, &provider)?;
        let trust = match &settings.trusted_ca_file {
            Some(file) => Some(Trust::of_file(files, file, &provider)?),
            None if settings.client_cert_auth => Some(Trust::of_this_machine(&provider)?),
            None => None,
        };
        let trust = match (trust, &settings.crl_file) {
            (Some(trust), Some(file)) => {
                let trust = trust.without(&files.revocation_lists(file)?);
                Some(trust.with_context(|| format!("cannot use {}", file.display()))?)
            }
            (trust, _) => trust,
        };
        let own = files
            .certificates(&pair.cert)?
            .first()
            .and_then(|it| Certificate::read(it).ok());
        let old_authorities = trust.as_ref().map(Trust::old_authorities);
        let rules = Rules::of(&settings.allowed)?;
        let verifier = trust.map(|trust| Arc::new(ClientVerifier::new(trust, rules)));
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&protocol::versions(&settings.protocol))?;
        let config = match &verifier {
            Some(verifier) => config.with_client_cert_verifier(verifier.clone()),
            None => config.with_client_cert_verifier(WebPkiClientVerifier::no_client_auth()),
        };
        let mut config = config.with_cert_resolver(presented);
        config.alpn_protocols = vec![protocol::HTTP_2.to_vec(), protocol::HTTP_1.to_vec()];
        if callers == Callers::Peers {
            // Send no session tickets. A snapshot's sender never reads from its socket, and closing a socket with
            // unread data resets the connection, so an unread ticket would make the receiver lose the end of the
            // snapshot.
            config.send_tls13_tickets = 0;
        }
        Ok(Self {
            config: Arc::new(config),
            verifier,
            old_authorities: old_authorities.unwrap_or_default(),
            own_issuer: own.map(|it| it.issuer).unwrap_or_default(),
        })
    }

    /// Whether this configuration accepts the chain as of the time `at`.
    fn admits(&self, presented: &[CertificateDer<'_>], at: UnixTime) -> bool {
        let verifier = self.verifier.as_ref();
        verifier.is_none_or(|verifier| verifier.admits(presented, at).is_ok())
    }
}
