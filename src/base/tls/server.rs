//! The server side of TLS: a port's certificate, and which clients it accepts.

use super::admission::Admission;
use super::admitted::{Admitted, Holder, Usage};
use super::caller_address::AddressCheck;
use super::certificate::{Certificate, Purpose};
use super::client::host_of;
use super::credentials::{Credentials, Reliance};
use super::files::Expiries;
use super::handshake::{Refusal, run_handshake, server_name};
use super::live_trust::LiveTrust;
use super::protocol;
use super::record::RevocationRecord;
use super::session::TlsSession;
use super::settings::TlsSettings;
use super::trust::Trust;
use super::verifiers::{ClientVerifier, Rules};
use crate::env::{Stream, Worker};
use anyhow::Context;
use parking_lot::Mutex;
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{Connection, ServerConfig, ServerConnection};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The interval before the same rejection of the same host is logged again, and the number of rejections to remember.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);
const LOGGED_MAX: usize = 256;

/// Stands in for a file name among the [`Expiries`].
const CLIENTS_INTERMEDIATE: &str = "An intermediate CA that clients present";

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
    port: Arc<Credentials<ServerConfig>>,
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

/// The connections from one host with one certificate.
pub struct Caller {
    /// Empty if the certificate has none.
    pub common_name: String,
    pub host: String,
    pub reliance: Reliance,
    pub usage: Usage,
}

impl ServerTls {
    /// Doesn't read the files yet. One worker is enough, but with two or more, handshakes that have already started are
    /// finished first under load.
    pub fn new(settings: TlsSettings, callers: Callers, workers: Vec<Worker>) -> Self {
        let trust = LiveTrust::of_port(&settings, RevocationRecord::default());
        Self::trusting(trust, settings, callers, workers)
    }

    /// Like [`Self::new`], for a port that shares its trust, or saves its revocations.
    pub fn trusting(
        trust: LiveTrust,
        settings: TlsSettings,
        callers: Callers,
        workers: Vec<Worker>,
    ) -> Self {
        let what = match callers {
            Callers::Clients => "the certificates for the client port",
            Callers::Peers => "the certificates for the peer port",
        };
        let read = settings.clone();
        let port = Credentials::new(
            what,
            (settings.certificate.clone(), Purpose::Server),
            settings.checks_callers().then_some(trust),
            move |own, trust| configure(&read, callers, own, trust),
        );
        Self(Arc::new(Shared {
            callers,
            port: Arc::new(port),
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

    /// When the certificates in use expire, including the CAs on which recent clients depend. This can read the disk.
    pub fn expiries(&self, unix_ms: u64) -> Expiries {
        // Peers report their own certificates.
        let mut holders = self.0.admitted.recent();
        holders.retain(|_| self.0.callers == Callers::Clients);
        // A closed connection counts only until the same client connects again, perhaps with a renewed certificate.
        holders.sort_unstable_by_key(|(_, usage)| Reverse(usage.last_opened));
        let mut seen = HashSet::new();
        let in_use = holders
            .iter()
            .filter(|(it, usage)| seen.insert((&it.common_name, &it.host)) || usage.open > 0);
        let chains = Vec::from_iter(in_use.map(|(it, _)| it.chain.as_ref()));
        let now = unix_ms / 1000;
        let mut expiries = self.0.port.expiries(&chains, now);
        let intermediates = chains.iter().flat_map(|it| it.links.iter().skip(1));
        let first = intermediates
            .map(|it| *it.period.end())
            .filter(|it| *it >= now)
            .min();
        expiries.extend(first.map(|it| (CLIENTS_INTERMEDIATE.to_owned(), it)));
        expiries
    }

    /// Why the files that are now on disk wouldn't work after a restart. This can read the disk.
    pub fn error_on_disk(&self, unix_ms: u64) -> Option<String> {
        self.0.port.error_on_disk(unix_ms)
    }

    /// Changes whenever changed files have been loaded.
    pub fn version(&self) -> u64 {
        self.0.port.version()
    }

    /// `None` if the port asks for no certificates.
    pub fn trust(&self) -> Option<&LiveTrust> {
        self.0.port.trust.as_ref()
    }

    /// `None` unless this port's own certificate leads to its CA file.
    pub fn own_reliance(&self) -> Option<Reliance> {
        self.0.port.own_reliance()
    }

    /// The clients that are connected with a certificate, or were within about a day. Those whose certificate has since
    /// been revoked are left out.
    pub fn callers(&self) -> Vec<Caller> {
        let Some(trust) = self.trust().and_then(LiveTrust::latest) else {
            return Vec::new();
        };
        let holders = self.0.admitted.recent().into_iter();
        let holders = holders.filter(|(it, _)| !trust.has_revoked(&it.chain));
        let caller = |(holder, usage): (Holder, Usage)| Caller {
            reliance: Reliance::new(&holder.chain, &trust),
            common_name: holder.common_name,
            host: holder.host,
            usage,
        };
        holders.map(caller).collect()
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
        let (port, since) = (self.0.port.clone(), UnixTime::now());
        let begin = move || {
            let config = port
                .current()
                .map_err(|error| io::Error::other(format!("{error:#}")))?;
            let connection = ServerConnection::new(config).map_err(io::Error::other)?;
            Ok(Connection::Server(connection))
        };
        let connection = run_handshake(stream, first, begin, workers, true).await?;
        let presented = connection.peer_certificates().unwrap_or_default();
        let (Some(certificate), Some(trust)) = (presented.first(), self.trust()) else {
            return Ok(TlsSession::new(connection));
        };
        let server_name = server_name(&connection);
        let refuse = |error| Refusal { error, server_name };
        let end = (self.0.callers.endpoint(), host_of(stream.peer()));
        let (admission, chain) = match Admission::new(trust, presented, Purpose::Client, since, end)
        {
            Ok(admitted) => admitted,
            Err(error) => return Err(refuse(error)),
        };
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
            chain,
            common_name: certificate.common_name.clone().unwrap_or_default(),
            host: host_of(stream.peer()).to_owned(),
        });
        let is_user = self.0.callers == Callers::Clients && self.0.settings.client_cert_auth;
        let name = certificate
            .common_name
            .filter(|name| is_user && !name.is_empty());
        Ok(TlsSession::new(connection).of(name, admission.holding(visit)))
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

fn configure(
    settings: &TlsSettings,
    callers: Callers,
    own: Option<Arc<SingleCertAndKey>>,
    trust: Option<Arc<Trust>>,
) -> anyhow::Result<ServerConfig> {
    let own = own.context("there is no certificate for this port")?;
    let rules = Rules::of(&settings.allowed)?;
    let config = ServerConfig::builder_with_provider(protocol::provider(&settings.protocol))
        .with_protocol_versions(&protocol::versions(&settings.protocol))?;
    let config = config.with_client_cert_verifier(match trust {
        Some(trust) => Arc::new(ClientVerifier::new(trust, rules)),
        None => WebPkiClientVerifier::no_client_auth(),
    });
    let mut config = config.with_cert_resolver(own);
    config.alpn_protocols = vec![protocol::HTTP_2.to_vec(), protocol::HTTP_1.to_vec()];
    if callers == Callers::Peers {
        // Send no session tickets. A snapshot's sender never reads from its socket, and closing a socket with unread
        // data resets the connection, so an unread ticket would make the receiver lose the end of the snapshot.
        config.send_tls13_tickets = 0;
    }
    Ok(config)
}
