//! The side that is connected to: a port's certificate, and whom it lets in.

use super::caller_address::AddressCheck;
use super::certificate::Certificate;
use super::files::Files;
use super::handshake::{Refusal, shake_hands};
use super::live::Live;
use super::protocol;
use super::session::TlsSession;
use super::trust::{ClientVerifier, Rules, Trust};
use crate::config::TlsSettings;
use crate::env::{Stream, Worker};
use anyhow::Context;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{Connection, HandshakeKind, ServerConfig, ServerConnection};
use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The same refusal of the same host is told again after so long, and that is known of so many.
const REMINDER: Duration = Duration::from_secs(10);
const TOLD_MAX: usize = 256;

/// Who connects to a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    Clients,
    Peers,
}

/// What a port needs to speak TLS. Cheap to clone. The files are looked at before each connection.
#[derive(Clone)]
pub struct ServerTls(Arc<Shared>);

struct Shared {
    callers: Callers,
    settings: TlsSettings,
    port: Arc<Live<Port>>,
    /// For what takes a processor long. The last one finishes what the others begin: if thousands connect at once, those
    /// who came first are served while the others wait, and not all of them late.
    workers: Vec<Worker>,
    turn: AtomicUsize,
    address_check: AddressCheck,
    /// When what was told of whom.
    told: Mutex<HashMap<String, Instant>>,
}

/// What the files come to.
struct Port {
    config: Arc<ServerConfig>,
    /// None where nobody is asked for a certificate.
    verifier: Option<Arc<ClientVerifier>>,
}

impl ServerTls {
    /// Reads nothing yet. One worker is enough, and two keep their promise when many connect at once.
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
            told: Mutex::default(),
        }))
    }

    /// Who begins the next handshake, and who finishes it.
    fn workers(&self) -> io::Result<(&Worker, &Worker)> {
        let none = || io::Error::other("no TLS thread is available");
        let (finishing, beginning) = self.0.workers.split_last().ok_or_else(none)?;
        let turn = self.0.turn.fetch_add(1, Ordering::Relaxed);
        let turn = turn.checked_rem(beginning.len()).unwrap_or(0);
        Ok((beginning.get(turn).unwrap_or(finishing), finishing))
    }

    /// # Errors
    /// The files cannot be used, and why.
    pub fn check(&self) -> anyhow::Result<()> {
        self.0.port.current().map(|_| ())
    }

    /// Agrees with whoever has connected; `first` is what was read of the connection. None: it is not let in, and the log
    /// says why.
    pub(super) async fn accept(&self, mut stream: Stream, first: Vec<u8>) -> Option<Stream> {
        let remote = stream.peer().to_owned();
        match self.agree(&mut stream, first).await {
            Ok(session) => Some(stream.secured(Box::new(session))),
            Err(refusal) => {
                self.tell(&remote, &refusal);
                None
            }
        }
    }

    async fn agree(&self, stream: &mut Stream, first: Vec<u8>) -> Result<TlsSession, Refusal> {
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
        let connection = shake_hands(stream, first, begin, workers).await?;
        let shown = connection.peer_certificates().unwrap_or_default().to_vec();
        let Some(certificate) = shown.first() else {
            return Ok(TlsSession::new(connection));
        };
        let server_name = server_name(&connection);
        let refuse = |error| Refusal { error, server_name };
        if connection.handshake_kind() == Some(HandshakeKind::Resumed) {
            // Who resumes shows nothing: what was shown before is judged by what counts now.
            let (live, shown) = (port.clone(), shown.clone());
            let judge = move || live.current().is_ok_and(|port| port.admits(&shown, since));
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
        let is_user = self.0.callers == Callers::Clients && self.0.settings.client_cert_auth;
        let name = certificate
            .common_name
            .filter(|name| is_user && !name.is_empty());
        let admission = Admission {
            port: port.clone(),
            version,
            shown,
            since,
        };
        Ok(TlsSession::new(connection).of(name, admission))
    }

    /// Looks at the files, for those who are connected: see [`Admission`].
    pub(super) fn look(&self) {
        if let Ok((_, worker)) = self.workers() {
            let port = self.0.port.clone();
            worker.post(move || drop(port.current()));
        }
    }

    fn tell(&self, remote: &str, refusal: &Refusal) {
        let endpoint = match self.0.callers {
            Callers::Clients => "client",
            Callers::Peers => "peer",
        };
        let (error, name) = (&refusal.error, refusal.server_name.as_deref().unwrap_or(""));
        let hung_up = matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::BrokenPipe
        );
        match hung_up || !self.is_news(remote, error) {
            true => tracing::debug!(
                "remote-addr" = remote, "server-name" = name, %error, "rejected connection on {endpoint} endpoint"
            ),
            false => tracing::warn!(
                "remote-addr" = remote, "server-name" = name, %error, "rejected connection on {endpoint} endpoint"
            ),
        }
    }

    /// Who is refused comes again at once, and for ever.
    fn is_news(&self, remote: &str, error: &io::Error) -> bool {
        let host = remote.rsplit_once(':').map_or(remote, |(host, _)| host);
        let (what, now) = (format!("{host} {error}"), Instant::now());
        let mut told = self.0.told.lock();
        if told
            .get(&what)
            .is_some_and(|before| now - *before < REMINDER)
        {
            return false;
        }
        if told.len() >= TOLD_MAX {
            told.clear();
        }
        told.insert(what, now);
        true
    }

    /// Closes a connection that speaks no TLS, without a byte, and says what would help.
    pub(super) fn refuse_plain(&self, stream: &Stream) {
        let error = io::Error::other(
            "tls: first record does not look like a TLS handshake (this port only serves https)",
        );
        self.tell(stream.peer(), &error.into());
    }
}

/// Why somebody was let in. When a CA or a list of revoked certificates has changed, it is judged anew, at the next sign of
/// life: the pings of a silent connection are one too.
pub(super) struct Admission {
    port: Arc<Live<Port>>,
    /// The one that judged last.
    version: u64,
    shown: Vec<CertificateDer<'static>>,
    /// A certificate that expires ends nothing.
    since: UnixTime,
}

impl Admission {
    /// # Errors
    /// It would not be let in now.
    pub(super) fn still_counts(&mut self) -> io::Result<()> {
        let version = self.port.version();
        if version == self.version {
            return Ok(());
        }
        let port = self.port.latest();
        if port.is_some_and(|port| !port.admits(&self.shown, self.since)) {
            tracing::warn!("closed connection whose certificate is no longer trusted");
            let why = "the certificate is no longer trusted";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        self.version = version;
        Ok(())
    }
}

pub(super) fn server_name(connection: &Connection) -> Option<String> {
    match connection {
        Connection::Server(connection) => connection.server_name().map(str::to_owned),
        Connection::Client(_) => None,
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
        let shown = protocol::shown(files, pair, &provider)?;
        let trust = match &settings.trusted_ca_file {
            Some(file) => Some(Trust::of(files.certificates(file)?, &provider)?),
            None if settings.client_cert_auth => Some(Trust::of_this_machine(&provider)?),
            None => None,
        };
        let trust = match (trust, &settings.crl_file) {
            (Some(trust), Some(file)) => Some(trust.without(&files.revocation_lists(file)?)?),
            (trust, _) => trust,
        };
        let rules = Rules::of(&settings.allowed)?;
        let verifier = trust.map(|trust| Arc::new(ClientVerifier::new(trust, rules)));
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&protocol::versions(&settings.protocol))?;
        let config = match &verifier {
            Some(verifier) => config.with_client_cert_verifier(verifier.clone()),
            None => config.with_client_cert_verifier(WebPkiClientVerifier::no_client_auth()),
        };
        let mut config = config.with_cert_resolver(shown);
        config.alpn_protocols = vec![protocol::HTTP_2.to_vec(), protocol::HTTP_1.to_vec()];
        if callers == Callers::Peers {
            // Who sends a snapshot reads nothing, and a connection that is closed with something unread is cut: the end
            // of the snapshot would be lost for a ticket that nobody wants.
            config.send_tls13_tickets = 0;
        }
        Ok(Self {
            config: Arc::new(config),
            verifier,
        })
    }

    /// Whether it would let in who showed this then.
    fn admits(&self, shown: &[CertificateDer<'_>], at: UnixTime) -> bool {
        let verifier = self.verifier.as_ref();
        verifier.is_none_or(|verifier| verifier.admits(shown, at).is_ok())
    }
}
