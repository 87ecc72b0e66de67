//! What only a member can find out about itself: whether its process is being paused, and when its certificates expire.

use super::settings;
use parking_lot::Mutex;
use quorate_base::config::Config;
use quorate_base::env::{Env, Worker, network_dns};
use quorate_base::tls::{ClientTls, Expiries, ServerTls};
use quorate_proto::peer::{Condition, ExpiringCertificate};
use std::collections::VecDeque;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const EXPIRY_WARNING_MS: u64 = 30 * 86_400_000;
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(1);
/// The process counts as paused if a sleep of this length takes more than twice as long.
const PAUSE_STEP: Duration = Duration::from_millis(100);
const PAUSES_KEPT: Duration = Duration::from_secs(30);

/// The TLS configurations that a member uses.
#[derive(Clone)]
pub struct Certificates {
    pub for_clients: Option<ServerTls>,
    pub for_peers: Option<(ServerTls, ClientTls)>,
}

impl Certificates {
    fn read(&self) -> Vec<ExpiringCertificate> {
        let of_clients = self.for_clients.iter().flat_map(ServerTls::expiries);
        let of_peers = self
            .for_peers
            .iter()
            .flat_map(|(port, calls)| [port.expiries(), calls.expiries()]);
        let of_peers = Expiries::from_iter(of_peers.flatten()).into_iter();
        let all = of_peers
            .map(|it| (it, true))
            .chain(of_clients.map(|it| (it, false)));
        all.map(|((file, seconds), is_for_peers)| ExpiringCertificate {
            file: file.display().to_string(),
            expires_ms: seconds.saturating_mul(1000),
            is_for_peers,
        })
        .collect()
    }
}

pub(super) struct SelfCheck {
    settings: Vec<String>,
    /// `None` without TLS. The files are read on the worker, because their disk can hang.
    tls: Option<(Certificates, Worker)>,
    certificates: Mutex<Vec<ExpiringCertificate>>,
    /// When each recent pause ended, and its length.
    pauses: Mutex<VecDeque<(Instant, Duration)>>,
}

impl SelfCheck {
    pub(super) fn new(tls: Certificates, config: &Config, env: &Env) -> io::Result<Self> {
        let has_tls = tls.for_clients.is_some() || tls.for_peers.is_some();
        let worker = has_tls.then(|| env.threads.worker("certificates"));
        Ok(Self {
            settings: settings::compared(config),
            certificates: Mutex::new(tls.read()),
            tls: worker.transpose()?.map(|worker| (tls, worker)),
            pauses: Mutex::default(),
        })
    }

    pub(super) fn certificates(&self) -> Vec<ExpiringCertificate> {
        self.certificates.lock().clone()
    }

    pub(super) fn condition(&self, unix_ms: u64) -> Condition {
        let mut certificates = self.certificates();
        certificates.retain(|it| it.expires_ms.saturating_sub(unix_ms) < EXPIRY_WARNING_MS);
        let paused: Duration = self.pauses.lock().iter().map(|(_, length)| length).sum();
        Condition {
            paused_ms: u64::try_from(paused.as_millis()).unwrap_or(u64::MAX),
            certificates,
            settings: self.settings.clone(),
            silent_name_servers: network_dns::silent_servers(),
            ..Condition::default()
        }
    }

    pub(super) async fn follow_certificates(&self) {
        while let Some((tls, worker)) = &self.tls {
            sleep(CERTIFICATE_INTERVAL).await;
            let tls = tls.clone();
            if let Ok(certificates) = worker.run(move || tls.read()).await {
                *self.certificates.lock() = certificates;
            }
        }
    }

    pub(super) async fn follow_pauses(&self) {
        let mut before = Instant::now();
        loop {
            sleep(PAUSE_STEP).await;
            let now = Instant::now();
            let late = (now - std::mem::replace(&mut before, now)).saturating_sub(PAUSE_STEP);
            let mut pauses = self.pauses.lock();
            pauses.retain(|(at, _)| now - *at < PAUSES_KEPT);
            if late > PAUSE_STEP {
                pauses.push_back((now, late));
            }
        }
    }
}
