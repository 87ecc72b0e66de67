//! What only a member can find out about itself: its restarts, connections and certificates.

use super::runs::{self, Run};
use super::start_files::StartFiles;
use super::{handshakes, revocations, settings};
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::config::Config;
use quorate_base::connections::{Connections, Usage};
use quorate_base::env::{Env, Network, Worker, network_dns};
use quorate_base::tls::{ClientTls, Expiries, LiveTrust, OwnCertificate, ServerTls};
use quorate_base::types::NodeId;
use quorate_node::{Node, Observation};
use quorate_proto::peer::{
    Condition, ConnectionHolder, ConnectionUsage, ExpiringCertificate, FailedHandshake,
    RevocationReport,
};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

const EXPIRY_WARNING_MS: u64 = 30 * 86_400_000;
const FILES_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// The time between handshakes that all succeed, while no member's certificates change.
const HANDSHAKE_INTERVAL: Duration = Duration::from_secs(60);
/// Limits the handshakes that any number of clients can cause.
const HANDSHAKE_GAP_MIN: Duration = Duration::from_millis(200);
/// How long a diagnosis waits for new handshakes.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(1);

/// What a member's process knows about itself.
#[derive(Clone, Default)]
pub struct Process {
    pub connections: Connections,
    /// Its last runs, including this one. Empty for a member that is embedded in another program.
    pub runs: Vec<Run>,
}

/// What a restart would run into.
#[derive(Default)]
struct Rehearsal {
    begun: Option<Instant>,
    certificate_errors: Vec<String>,
    failed_handshakes: Vec<FailedHandshake>,
}

/// The TLS configurations that a member uses.
#[derive(Clone)]
pub struct Certificates {
    /// Those that the member generates, and therefore renews.
    pub own: Vec<OwnCertificate>,
    pub for_clients: Option<ServerTls>,
    pub for_peers: Option<(ServerTls, ClientTls)>,
}

impl Certificates {
    fn errors(&self, unix_ms: u64) -> Vec<String> {
        let of_peers = self.for_peers.as_ref().and_then(|(port, calls)| {
            port.error_on_disk(unix_ms)
                .or_else(|| calls.error_on_disk(unix_ms))
        });
        let of_clients = self
            .for_clients
            .as_ref()
            .and_then(|it| it.error_on_disk(unix_ms));
        of_peers.into_iter().chain(of_clients).collect()
    }

    /// The trust of the `client` and of the `peer` port, if that asks for certificates.
    pub fn trusts(&self) -> impl Iterator<Item = (&'static str, &LiveTrust)> {
        let ports = [
            ("client", self.for_clients.as_ref()),
            ("peer", self.for_peers.as_ref().map(|it| &it.0)),
        ];
        ports
            .into_iter()
            .filter_map(|(name, port)| Some((name, port?.trust()?)))
    }

    fn read(&self, unix_ms: u64) -> Vec<ExpiringCertificate> {
        let of_clients = self.for_clients.iter().flat_map(|it| it.expiries(unix_ms));
        let of_peers = self
            .for_peers
            .iter()
            .flat_map(|(port, calls)| [port.expiries(unix_ms), calls.expiries(unix_ms)]);
        let mut earliest = Expiries::new();
        for (file, seconds) in of_peers.flatten() {
            let known = earliest.entry(file).or_insert(seconds);
            *known = seconds.min(*known);
        }
        let all = earliest
            .into_iter()
            .map(|it| (it, true))
            .chain(of_clients.map(|it| (it, false)));
        all.map(|((file, seconds), is_for_peers)| ExpiringCertificate {
            file,
            expires_ms: seconds.saturating_mul(1000),
            is_for_peers,
        })
        .collect()
    }
}

/// A member's start time and the version of its peer certificates, if it reports that.
type Version = Option<(u64, u64)>;

pub(super) struct SelfCheck {
    settings: Vec<String>,
    /// `None` if there are no files to check. They are read on the worker, because their disk can hang.
    worker: Option<Worker>,
    /// Saves revocations. It is separate, so that a hung data disk doesn't stop the checks of the certificate files.
    saver: Option<Worker>,
    pub(super) tls: Certificates,
    start_files: Arc<StartFiles>,
    certificates: Mutex<Vec<ExpiringCertificate>>,
    /// `None` unless members verify each other's certificates.
    peer_network: Option<Arc<dyn Network>>,
    rehearsal: watch::Sender<Rehearsal>,
    wants_rehearsal: Notify,
    versions: Mutex<Vec<(NodeId, Version)>>,
    process: Process,
}

impl SelfCheck {
    pub(super) fn new(
        tls: Certificates,
        process: Process,
        config: &Config,
        env: &Env,
    ) -> io::Result<Self> {
        let has_tls = tls.for_clients.is_some() || tls.for_peers.is_some() || !tls.own.is_empty();
        let start_files = Arc::new(StartFiles::new(config, env));
        let worker =
            (has_tls || !start_files.is_empty()).then(|| env.threads.worker("certificates"));
        // Even a port without a list can get entries, from the other members.
        let has_records = tls.trusts().next().is_some();
        Ok(Self {
            saver: has_records
                .then(|| env.threads.worker("revocations"))
                .transpose()?,
            settings: settings::compared(config),
            peer_network: tls
                .for_peers
                .as_ref()
                .map(|(_, calls)| calls.over(env.network.clone())),
            rehearsal: watch::Sender::default(),
            wants_rehearsal: Notify::new(),
            versions: Mutex::default(),
            process,
            certificates: Mutex::new(tls.read(env.clock.unix_ms())),
            worker: worker.transpose()?,
            tls,
            start_files,
        })
    }

    pub(super) fn certificates(&self) -> Vec<ExpiringCertificate> {
        self.certificates.lock().clone()
    }

    pub(super) fn condition(&self, unix_ms: u64) -> Condition {
        let mut certificates = self.certificates();
        let is_own = |file: &str| {
            self.tls
                .own
                .iter()
                .any(|it| it.files.cert == Path::new(file))
        };
        certificates.retain(|it| {
            it.expires_ms.saturating_sub(unix_ms) < EXPIRY_WARNING_MS && !is_own(&it.file)
        });
        let rehearsal = self.rehearsal.borrow();
        let ports = self
            .tls
            .trusts()
            .filter_map(|(port, trust)| revocations::message(port, trust));
        Condition {
            revocations: Some(RevocationReport {
                ports: ports.collect(),
            }),
            certificate_errors: rehearsal.certificate_errors.clone(),
            failed_handshakes: rehearsal.failed_handshakes.clone(),
            connections: self.process.connections.shortage().map(usage_message),
            restarts: runs::restarts(&self.process.runs, unix_ms),
            certificates,
            settings: self.settings.clone(),
            peer_certificates: self.peer_version(),
            silent_name_servers: network_dns::silent_servers(),
            ..Condition::default()
        }
    }

    fn peer_version(&self) -> Option<u64> {
        let (port, calls) = self.tls.for_peers.as_ref()?;
        Some(port.version() + calls.version())
    }

    /// Tries new handshakes if a member has started, or has loaded other certificates.
    pub(super) fn note_certificates(&self, seen: &[Observation]) {
        let version = |it: &Observation| {
            let report = it.response.as_ref()?;
            Some((
                report.started_ms,
                report.condition.as_ref()?.peer_certificates?,
            ))
        };
        let versions = Vec::from_iter(seen.iter().map(|it| (it.member, version(it))));
        let mut known = self.versions.lock();
        if self.peer_network.is_some() && *known != versions {
            *known = versions;
            self.wants_rehearsal.notify_one();
        }
    }

    /// Checks the certificates again, so that a script that has just replaced them sees the effect.
    pub(super) async fn refresh(&self) {
        if self.worker.is_some() {
            let (now, mut results) = (Instant::now(), self.rehearsal.subscribe());
            self.wants_rehearsal.notify_one();
            timeout(HANDSHAKE_WAIT, results.wait_for(|it| it.begun >= Some(now)))
                .await
                .ok();
        }
    }

    pub(super) async fn follow_certificates(&self, node: &Node) {
        tokio::join!(
            self.save_revocations(),
            self.rehearse_restarts(node),
            self.renew_own()
        );
    }

    async fn save_revocations(&self) {
        if let Some(saver) = &self.saver {
            join_all(
                self.tls
                    .trusts()
                    .map(|(_, trust)| revocations::keep_saved(trust, saver)),
            )
            .await;
        }
    }

    async fn renew_own(&self) {
        while let (Some(worker), [_, ..]) = (&self.worker, &self.tls.own[..]) {
            sleep(RENEWAL_INTERVAL).await;
            let own = self.tls.own.clone();
            if let Ok(Err(error)) = worker
                .run(move || own.iter().try_for_each(OwnCertificate::renew_if_due))
                .await
            {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot renew the self-signed certificate"
                );
            }
        }
    }

    async fn rehearse_restarts(&self, node: &Node) {
        let replica = &node.replica;
        let version = || self.tls.for_peers.as_ref().map_or(0, |it| it.1.version());
        let mut failed_rounds = 0_u32;
        // When all peers last accepted a handshake, and the version of the certificates then.
        let mut passed: Option<(Instant, Option<u64>)> = None;
        while let Some(worker) = &self.worker {
            let files = self.start_files.clone();
            let (begun, tls, unix_ms) = (Instant::now(), self.tls.clone(), replica.unix_ms());
            let read = move || {
                (
                    tls.read(unix_ms),
                    [tls.errors(unix_ms), files.errors()].concat(),
                )
            };
            let Ok((certificates, certificate_errors)) = worker.run(read).await else {
                return;
            };
            *self.certificates.lock() = certificates;
            let mut peers = replica.members();
            peers.retain(|it| node.peer_meters().is_watched(it.id));
            let tested = version();
            let own = self.peer_version();
            let is_known = passed
                .is_some_and(|it| it.0.elapsed() < HANDSHAKE_INTERVAL && it.1 == own)
                && self.versions.lock().iter().all(|it| it.1.is_some());
            let (accepted, failed_handshakes) = match &self.peer_network {
                Some(network) if !is_known => {
                    let outcome = handshakes::check_all(network.as_ref(), &peers).await;
                    passed = (outcome.0.len() == peers.len()).then_some((begun, own));
                    outcome
                }
                _ => Default::default(),
            };
            // Links are also replaced once a peer has a new certificate. Otherwise revoking its old one, or removing the
            // old CA, would close them in the middle of calls.
            let renewals = self
                .tls
                .for_peers
                .as_ref()
                .map_or(0, |it| it.1.renewals_seen());
            for peer in accepted.into_iter().filter(|_| version() == tested) {
                node.peer_meters()
                    .note_accepted_certificates(peer, tested + renewals);
            }
            failed_rounds = match certificate_errors.is_empty() && failed_handshakes.is_empty() {
                true => 0,
                false => failed_rounds.saturating_add(1),
            };
            let pause = match failed_rounds {
                // Check again soon, so that an error from a half-finished certificate renewal clears before it is
                // logged.
                1..=3 => RETRY_INTERVAL,
                _ => FILES_INTERVAL,
            };
            self.rehearsal.send_replace(Rehearsal {
                begun: Some(begun),
                certificate_errors,
                failed_handshakes,
            });
            let (earliest, next) = (
                Instant::now() + HANDSHAKE_GAP_MIN,
                replica.ticker().next(pause),
            );
            if timeout_at(next, self.wants_rehearsal.notified())
                .await
                .is_ok()
            {
                passed = None;
                sleep_until(earliest).await;
            }
        }
    }
}

fn usage_message(usage: Usage) -> ConnectionUsage {
    let holders = usage
        .holders
        .into_iter()
        .map(|(host, count)| ConnectionHolder {
            host,
            connections: count as u64,
        });
    ConnectionUsage {
        open: usage.open as u64,
        limit: usage.limit as u64,
        files: usage.files as u64,
        files_max: usage.files_max as u64,
        holders: holders.collect(),
    }
}
